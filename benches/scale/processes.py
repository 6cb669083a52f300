"""The clients that are processes of their own: two command lines and four libraries."""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Container, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from connection import Failure
from over_http import (
    LONG,
    LONG_SECONDS,
    creation,
    etcd_values,
    in_background,
    read_change,
    read_snapshot,
    values_of,
)

Process = subprocess.Popen[str]

PYTHON_PACKAGE = Path(__file__).resolve().parents[2] / "clients/python/src"
# The caller's settings must not point a command at another cluster.
ENVIRONMENT = {
    **{name: it for name, it in os.environ.items() if not name.startswith(("ETCDCTL", "QUORUMD"))},
    "PYTHONPATH": str(PYTHON_PACKAGE),
}


class Processes:
    """Starts the processes of one trial, and ends those that remain."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self._directory = directory
        self._cleanup = cleanup
        self._log = directory / "log"
        self._children: dict[int, list[int]] = {}
        self.running: list[int] = []
        """The processes that keep running."""
        self.peaks_mb: list[float] = []
        """The memory of each command that has ended."""

    def start(self, *command: object) -> Process:
        process = self._spawn(command)
        self.running.append(process.pid)
        return process

    def count_children(self, process: Process) -> None:
        """Adds the children of a running process to the figures. They must end with it."""
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
        self._children[process.pid] = list(map(int, children.split()))
        self.running += self._children[process.pid]

    def stop(self, process: Process) -> None:
        for pid in (process.pid, *self._children.pop(process.pid, [])):
            self.running.remove(pid)
        process.terminate()
        process.wait()

    def run(self, *command: object, text: str = "", statuses: Container[int] = (0,)) -> str:
        """Returns the output of a command that must succeed."""
        # The peak that wait4(2) reports would include the memory of this program, before `exec`.
        with tempfile.NamedTemporaryFile("r", dir=self._directory) as peak:
            process = self._spawn(("time", "--format=%M", f"--output={peak.name}", *command))
            output, _ = process.communicate(text, LONG_SECONDS)
            if process.returncode not in statuses:
                raise self.failure(" ".join(map(str, command)))
            self.peaks_mb.append(int(peak.read()) * 1_024 / 1e6)
        return output

    def messages(self, process: Process) -> Iterator[Any]:
        assert process.stdout
        yield from map(json.loads, process.stdout)
        raise self.failure("a client")

    def failure(self, what: str) -> Failure:
        return Failure(f"{self._log.read_text()[-300:]} ({what} has ended)")

    def _spawn(self, command: tuple[object, ...]) -> Process:
        with self._log.open("a") as log:
            process = subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                encoding="utf-8",
                env=ENVIRONMENT,
                process_group=0,
            )
        self._cleanup.callback(_end, process)
        return process


def _end(process: Process) -> None:
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Library:
    """Forwards each method to a program like `client.py`, as one line of JSON in each direction."""

    def __init__(self, processes: Processes, *command: object) -> None:
        self._process = processes.start(*command)
        self._results = processes.messages(self._process)
        # The start of the program is not measured.
        self.get("absent")

    def __getattr__(self, method: str) -> Callable[..., Any]:
        def call(*arguments: object) -> Any:
            print(json.dumps([method, *arguments]), file=self._process.stdin, flush=True)
            return next(self._results)

        return call


class Quorumctl:
    def __init__(self, processes: Processes, programs: Path, socket: str) -> None:
        self._processes = processes
        self._program = (programs / "quorumctl", "--socket", socket)
        self._watches: list[Iterator[Any]] = []
        self._waiters: list[Future[int]] = []

    def run(self, *arguments: object, text: str = "", statuses: Container[int] = (0,)) -> str:
        return self._processes.run(*self._program, *arguments, text=text, statuses=statuses)

    def start(self, *arguments: object) -> Process:
        return self._processes.start(*self._program, *arguments)

    def stop(self, process: Process) -> None:
        self._processes.stop(process)

    def _json(self, *arguments: object, text: str = "") -> Any:
        return json.loads(self.run("--output", "json", *arguments, text=text))

    def put(self, key: str, value: str) -> None:
        self.run("put", key, "-", text=value)

    def get(self, key: str) -> Any:
        return self._json("get", key)["value"]

    def delete(self, key: str) -> None:
        self.run("delete", key)

    def create_all(self, pairs: dict[str, str]) -> Any:
        return self._json("txn", text=json.dumps(creation(pairs)))["succeeded"]

    def list_keys(self, prefix: str) -> dict[str, str]:
        lines = self.run("--output", "json", "list", prefix).splitlines()
        return values_of(map(json.loads, lines))

    def delete_prefix(self, prefix: str) -> Any:
        return self._json("delete", "--prefix", prefix)["deleted"]

    def history(self, key: str, limit: int) -> list[str]:
        return [it["value"] for it in self._json("log", key, "--limit", limit)["changes"]]

    def forget(self, prefix: str) -> None:
        self.run("forget", "--prefix", prefix)

    def watch(self, prefix: str) -> dict[str, str]:
        process = self.start("--output", "json", "watch", "--prefix", prefix, "--initial")
        self._watches.append(self._processes.messages(process))
        return read_snapshot(self._watches[-1])

    def next_changes(self) -> list[list[str]]:
        return [read_change(watch) for watch in self._watches]

    def grant(self) -> Any:
        return self._json("lease", "grant", "--ttl", LONG)["lease"]

    def keep_alive(self, lease: str) -> None:
        self.run("lease", "keepalive", lease, "--once")

    def revoke(self, lease: str) -> None:
        self.run("lease", "revoke", lease, "--now", "--yes")

    def leases(self) -> list[str]:
        return [view["lease"] for view in self._json("lease", "list")["leases"]]

    def locks(self) -> list[str]:
        return [view["name"] for view in self._json("lock", "--list")["locks"]]

    def join(self, kind: str, name: str, count: int) -> None:
        commands: dict[str, list[object]] = {
            "locks": ["lock", name, "--slots", count],
            "elections": ["elect", name],
            "barriers": ["barrier", name, "--count", count],
        }
        command = [*commands[kind], "--", "printenv", "QUORUMD_TOKEN"]
        self._waiters.append(in_background(lambda: int(self.run(*command))))

    def turns(self) -> list[int]:
        return [waiter.result() for waiter in self._waiters]

    def services(self) -> list[str]:
        return [view["name"] for view in self._json("services")["services"]]

    def overview(self) -> str:
        """Returns the first state of the cluster that the page of `ui` gets."""
        process = self.start("ui")
        assert process.stdout
        link = urlsplit(process.stdout.readline().strip())

        def get(path: str, bearer: str) -> str:
            with closing(HTTPConnection(link.netloc)) as page:
                page.request("GET", path, headers={"authorization": f"Bearer {bearer}"})
                return page.getresponse().readline().decode()

        return get("/overviews", get("/key", link.fragment))

    def backup(self, path: str) -> None:
        self.run("backup", "save", path)

    def restore(self, path: str) -> None:
        self.run("backup", "restore", "--yes", path)


class Etcdctl:
    """Reaches the etcd-compatible API over gRPC."""

    def __init__(self, processes: Processes, url: str) -> None:
        self._processes = processes
        self._program = ("etcdctl", f"--endpoints={url}", "--command-timeout=1m", "-w", "json")
        self._events: Iterator[Any] = iter([])

    def _json(self, *arguments: object) -> Any:
        return json.loads(self._processes.run(*self._program, *arguments))

    def put(self, key: str, value: str) -> None:
        self._json("put", "--", key, value)

    def get(self, key: str) -> str:
        return etcd_values(self._json("get", key)["kvs"])[key]

    def delete(self, key: str) -> None:
        self._json("del", key)

    def list_keys(self, prefix: str) -> dict[str, str]:
        return etcd_values(self._json("get", "--prefix", prefix)["kvs"])

    def delete_prefix(self, prefix: str) -> Any:
        return self._json("del", "--prefix", prefix)["deleted"]

    def watch(self, prefix: str) -> dict[str, str]:
        page = self._json("get", "--prefix", prefix)
        start = f"--rev={page['header']['revision'] + 1}"
        process = self._processes.start(*self._program, "watch", "--prefix", prefix, start)
        self._events = (event for it in self._processes.messages(process) for event in it["Events"])
        return etcd_values(page["kvs"])

    def next_changes(self) -> list[list[str]]:
        return [list(etcd_values([next(self._events)["kv"]]).popitem())]

    def backup(self, path: str) -> None:
        self._processes.run(*self._program, "snapshot", "save", path)
