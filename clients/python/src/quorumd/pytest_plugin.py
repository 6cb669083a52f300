"""The fixtures `quorumd_client` and `quorumd_agent`, which pytest finds in the installed package.

The daemon is the program in the variable QUORUMD, or else `quorumd` on PATH.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from ._blocking import Client

_READY_WITHIN = 60.0


class Agent:
    """An agent, and the only voter of its cluster."""

    def __init__(self, client: Client, admin: Client, config: Path, voter_pid: int) -> None:
        self.client = client
        """A client of the agent, with the rights of its rule."""
        self.admin = admin
        """A client of the voter, with all rights."""
        self._config = config
        self._voter_pid = voter_pid

    def set_rule(self, **settings: str | int | Sequence[str]) -> None:
        """Replaces the rights and limits of the rule, as in `campaign="orders", read=["shop/*"]`.

        They apply when this returns. After an invalid rule, which raises `Problem`, the last valid
        one stays in force.
        """
        text = self._config.read_text()
        kept = text[: text.index("\n", text.index(" keys: ")) + 1]
        lines = [f"      {name}: {json.dumps(value)}\n" for name, value in settings.items()]

        # The daemon watches the file, and must not find half of it.
        new = self._config.with_suffix(".new")
        new.write_text(kept + "".join(lines))
        new.replace(self._config)
        self.admin.reload()

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Freezes the voter during the block, and then waits until the agent is ready again."""
        os.kill(self._voter_pid, signal.SIGSTOP)
        try:
            give_up = time.monotonic() + _READY_WITHIN
            while not _is_stopped(self._voter_pid):
                if time.monotonic() > give_up:
                    pytest.fail("the voter did not stop on SIGSTOP", pytrace=False)
                time.sleep(0.001)
            yield
        finally:
            os.kill(self._voter_pid, signal.SIGCONT)
        self.client.ready(retry_for=_READY_WITHIN)


@pytest.fixture
def quorumd_client(monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of an empty one-node cluster for this test. QUORUMD_SOCKET names its socket."""
    with _dev() as cluster, Client(cluster["nodes"][0]["socket"]) as client:
        monkeypatch.setenv("QUORUMD_SOCKET", client.socket)
        yield client


@pytest.fixture
def quorumd_agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    """An agent of an empty one-node cluster for this test. QUORUMD_SOCKET names its socket."""
    with _dev("--agent") as cluster:
        voter = cluster["nodes"][0]
        with Client(cluster["agent"]["socket"]) as client, Client(voter["socket"]) as admin:
            monkeypatch.setenv("QUORUMD_SOCKET", client.socket)
            yield Agent(client, admin, Path(voter["config"]), voter["pid"])


@contextlib.contextmanager
def _dev(*options: str) -> Iterator[Any]:
    """Runs `quorumd dev` during the block, and returns the contents of its `cluster.json`."""
    wanted = os.environ.get("QUORUMD") or "quorumd"
    if not (program := shutil.which(wanted)):
        pytest.fail(
            f"{wanted} was not found: install it, or set QUORUMD to its path", pytrace=False
        )
    # pytest's `tmp_path` can be too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="quorumd") as directory:
        home, log = Path(directory, "c"), Path(directory, "log")
        with log.open("w") as output:
            command = [program, "dev", "--voters=1", f"--dir={home}", *options]
            daemon = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        try:
            give_up = time.monotonic() + _READY_WITHIN
            while not (home / "cluster.json").exists():
                if daemon.poll() is not None or time.monotonic() > give_up:
                    pytest.fail(f"`quorumd dev` did not start:\n{log.read_text()}", pytrace=False)
                time.sleep(0.01)
            yield json.loads((home / "cluster.json").read_text())
        finally:
            daemon.terminate()
            daemon.wait()


def _is_stopped(pid: int) -> bool:
    """SIGSTOP reaches the threads of a process one after the other."""
    try:
        threads = Path(f"/proc/{pid}/task").iterdir()
        return all("\nState:\tT" in (thread / "status").read_text() for thread in threads)
    except (FileNotFoundError, ProcessLookupError):  # A thread has just ended.
        return False
