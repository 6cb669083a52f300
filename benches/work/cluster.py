"""Runs a cluster of real daemons on loopback addresses."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from connection import TIMEOUT_SECONDS, Connection, Failure

VOTERS = 3


@dataclass
class Daemon:
    process: subprocess.Popen[bytes]
    directory: Path
    cleanup: ExitStack
    _switches: dict[Path, int] = field(default_factory=dict)

    def connect(self) -> Connection:
        """Returns a connection that stays open until the cluster stops."""
        connection = Connection(self.directory / "quorumd.sock")
        self.cleanup.callback(connection.close)
        return connection

    def node_id(self) -> str:
        with closing(Connection(self.directory / "quorumd.sock")) as connection:
            return str(connection.call("GET", "/v1/status")["incarnation"])

    def role_if_ready(self) -> str | None:
        try:
            connection = Connection(self.directory / "quorumd.sock")
        except OSError:
            return None
        try:
            status = connection.call("GET", "/v1/status")
        except (OSError, Failure):
            return None
        finally:
            connection.close()
        return str(status["role"]) if status["ready"] else None

    def threads(self) -> list[Path]:
        return list(Path(f"/proc/{self.process.pid}/task").iterdir())

    def context_switches(self) -> int:
        """Returns how often the daemon's threads have left a processor, until now or their end."""
        for thread in self.threads():
            with suppress(FileNotFoundError, ProcessLookupError):
                lines = (thread / "status").read_text().splitlines()
                counts = [int(line.split()[1]) for line in lines if "ctxt_switches:" in line]
                self._switches[thread] = sum(counts)
        return sum(self._switches.values())


@dataclass
class Cluster:
    leader: Daemon
    followers: list[Daemon]
    learners: list[Daemon]

    @property
    def daemons(self) -> list[Daemon]:
        return [self.leader, *self.followers, *self.learners]


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {TIMEOUT_SECONDS} s in vain until {what}")
        time.sleep(0.05)


@contextmanager
def start(
    program: Path, parent: Path, learners: int = 0, settings: str = "", wrapper: Sequence[str] = ()
) -> Iterator[Cluster]:
    """Starts a new cluster below `parent`. Each daemon runs in its own directory."""
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        # `quorumd dev` chooses the ports, issues the certificates and bootstraps the cluster.
        with dev(program, directory, "--learners", str(learners)):
            pass

        daemons = []
        for config in sorted(directory.glob("*/quorumd.yaml")):
            config.write_text(config.read_text() + settings)
            command = [*wrapper, str(program), "run", "--config", str(config)]
            command += ["--exit-with-parent", str(os.getpid())]
            with (config.parent / "log").open("a") as log:
                process = subprocess.Popen(command, cwd=config.parent, stdout=log, stderr=log)
            cleanup.callback(process.wait)
            cleanup.callback(process.kill)
            daemons.append(Daemon(process, config.parent, cleanup))

        def are_ready() -> bool:
            for daemon in daemons:
                if daemon.process.poll() is not None:
                    raise Failure(f"a daemon has ended:\n{(daemon.directory / 'log').read_text()}")
            return all(map(Daemon.role_if_ready, daemons))

        wait_until("all daemons are ready", are_ready)

        # The leader sends in the order of the random node ids, which changes who responds first.
        daemons.sort(key=Daemon.node_id)

        def with_role(role: str) -> list[Daemon]:
            return [daemon for daemon in daemons if daemon.role_if_ready() == role]

        yield Cluster(with_role("leader")[0], with_role("follower"), with_role("learner"))


@contextmanager
def dev(program: Path, directory: Path, *options: str) -> Iterator[None]:
    """Runs `quorumd dev` during the block. `cluster.json` in `directory` describes its daemons."""
    command = [str(program), "dev", "--dir", str(directory), "--voters", str(VOTERS), *options]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:

        def has_started() -> bool:
            if process.poll() is not None:
                raise Failure(f"`{program} dev` has ended with status {process.returncode}")
            return (directory / "cluster.json").exists()

        try:
            wait_until("`quorumd dev` has started its cluster", has_started)
            yield
        finally:
            process.terminate()
