"""A cluster of three real daemons that all tests share, and the faults that they inflict on it.

The variable QUORUMD names the daemon's program. The default is the debug build of this repository.
With QUORUMD_SIDECAR=agent, each node has an agent, which its callers use and its faults hit.
"""

import atexit
import contextlib
import functools
import importlib.util
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar, cast

import quorumd

T = TypeVar("T")

PROGRAM = os.environ.get("QUORUMD") or Path(__file__).parents[3] / "target/debug/quorumd"
# Seconds that only a failing test waits, and the life of leases that must not expire.
PATIENCE = 60
ODD_NAMES = [
    ".",
    "..",
    "a/../b",
    "/x//",
    "-a b+c",
    "%2F?&=#",
    "\"'\\",
    "\r\n\0",
    "\ufeffä😀\u2028",
    "\udcff",
]

_HAS_AGENTS = os.environ.get("QUORUMD_SIDECAR") == "agent"
_at_exit = contextlib.ExitStack()
atexit.register(_at_exit.close)


def until(condition: Callable[[], T | None]) -> T:
    give_up = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < give_up, "the condition did not become true"
        time.sleep(0.01)
    return result


def some(value: T | None) -> T:
    assert value is not None
    return value


def needs(module: str) -> Callable[[T], T]:
    """Skips a test without this module, which `.ci/python` installs."""
    is_there = importlib.util.find_spec(module)
    return cast(Callable[[T], T], unittest.skipUnless(is_there, f"{module} is not installed"))


def differs(row: str) -> bool:
    """Is true behind an agent. `row` names the reason in "What differs" of the guide to agents."""
    return _HAS_AGENTS


def members_only(row: str) -> Callable[[T], T]:
    return cast(Callable[[T], T], unittest.skipIf(differs(row), f"members only: {row}"))


def renewing(client: quorumd.Client) -> quorumd.Client:
    """Returns a client that locks as `with_pid()` does behind an agent, even on a member."""

    async def refuse(_: object) -> None:
        return None

    client = client.with_pid()
    vars(client._twin._daemon)["unless_agent"] = refuse
    return client


def _reserve_address() -> str:
    # A socket that is bound and does not listen keeps the port for the daemon.
    port = _at_exit.enter_context(socket.socket())
    port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    port.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{port.getsockname()[1]}"


def _run(*arguments: str, stdin: str = "") -> str:
    made = subprocess.run([PROGRAM, *arguments], input=stdin, capture_output=True, text=True)
    assert made.returncode == 0, made.stderr
    return made.stdout.strip()


class Node:
    """`socket`, `client` and `process` are the sidecar's. `admin` and `daemon` are the member's."""

    def __init__(
        self, name: str, *command: str, first: "Node | None" = None, token: str = ""
    ) -> None:
        self.home = Path(tempfile.mkdtemp(prefix="q"))
        _at_exit.callback(shutil.rmtree, self.home)
        self.socket = self.home / "s"
        self.client = self.admin = quorumd.Client(self.socket, retry_for=PATIENCE)
        flags = [
            f"--name={name}",
            f"--listen={_reserve_address()}",
            f"--config-dir={self.home}",
            f"--data-dir={self.home}/data",
            f"--socket={self.socket}",
        ]
        _run(*command, *flags, stdin=token)
        self._token: Path = first._token if first else self.home / "agent.token"
        agent = self._prepare_agent(name) if _HAS_AGENTS else None
        self._arguments = ["run", f"--config={self.home}/quorumd.yaml"]
        self.start()
        if agent:
            self.socket = self.home / "agent/s"
            self.socket.parent.mkdir()
            self.client = quorumd.Client(self.socket, retry_for=PATIENCE)
            self._arguments = [*agent, f"--socket={self.socket}"]
            self.start()

    def _prepare_agent(self, name: str) -> list[str]:
        """Lets the member serve agents, and returns the arguments of its own one."""
        address, config = _reserve_address(), self.home / "quorumd.yaml"
        create = [] if self._token.exists() else [f"--members={address}", f"--config={config}"]
        key = _run("agent-token", str(self._token), *create)
        rights = dict.fromkeys(["read", "write", "lock", "campaign"], "*")
        rules = {"app": {"keys": [key], "max_rate": 50_000, **rights}}
        with config.open("a") as lines:
            print("agents:", json.dumps({"listen": address, "rules": rules}), file=lines)
        return ["agent", f"--name={name}", f"--members={address}", f"--token-file={self._token}"]

    def start(self) -> None:
        with open(self.home / "log", "a") as log:
            command = [str(PROGRAM), *self._arguments]
            self.process = _at_exit.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        _at_exit.callback(self.process.kill)
        if self.client is self.admin:
            self.daemon = self.process
        try:
            self.client.ready()
        except quorumd.Error as error:
            raise AssertionError((self.home / "log").read_text()) from error

    @contextlib.contextmanager
    def down(self, by: signal.Signals = signal.SIGKILL) -> Iterator[None]:
        self.process.send_signal(by)
        self.process.wait(PATIENCE)
        try:
            yield
        finally:
            self.start()


@contextlib.contextmanager
def stopped(process: subprocess.Popen[bytes]) -> Iterator[None]:
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@functools.cache
def cluster() -> list[Node]:
    nodes = [Node("n1", "init")]
    client = nodes[0].admin
    for name in "n2", "n3":
        token = client.create_token(role="voter").token
        nodes.append(Node(name, "join", "--voter", "--token-file=-", first=nodes[0], token=token))
    until(lambda: [(m.role, m.becomes) for m in client.members().members] == [("voter", None)] * 3)
    return nodes


class Case(unittest.TestCase):
    """`client` uses `node`, which suffers the faults. `other` uses a node that stays well."""

    def setUp(self) -> None:
        self.node = cluster()[2]
        self.client = self.node.client
        self.other = cluster()[0].client
        self.name = self.id()

    def value(self, key: str) -> bytes:
        return some(self.other.get(key)).value

    def leases(self) -> list[str]:
        """Returns the leases that were granted with `info=self.name`."""
        return [lease.lease for lease in self.other.leases().leases if lease.info == self.name]

    def program(self, source: str, first: str = "") -> subprocess.Popen[bytes]:
        """Starts a program that has `client` and `name`. The line `first` precedes the imports."""
        head = f"""
            {first}
            import asyncio, json, os, signal, sys, time, quorumd
            signal.signal(signal.SIGINT, signal.default_int_handler)
            client, name = quorumd.Client(retry_for={PATIENCE}), {self.name!r}
        """
        process = subprocess.Popen(
            [sys.executable, "-Werror", "-uc", textwrap.dedent(head) + textwrap.dedent(source)],
            env={**os.environ, "QUORUMD_SOCKET": str(self.node.socket)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process

    def said(self, process: subprocess.Popen[bytes]) -> str:
        output = some(process.stdout)
        self.assertTrue(select.select([output], [], [], PATIENCE)[0], "the program is silent")
        return output.readline().decode().strip()

    def proxy(self, cut_after: int) -> str:
        """Returns a socket to `node` whose first connection breaks after so many answered bytes."""

        def relay(near: socket.socket, left: int) -> None:
            with near, socket.socket(socket.AF_UNIX) as far, contextlib.suppress(OSError):
                far.connect(str(self.node.socket))
                while left >= 0:
                    source = select.select([near, far], [], [])[0][0]
                    if not (data := source.recv(65536)):
                        return
                    if source is near:
                        far.sendall(data)
                    else:
                        near.sendall(data[:left])
                        left -= len(data)

        limits = iter([cut_after])
        return serve(self, lambda near: relay(near, next(limits, sys.maxsize)))


def serve(test: unittest.TestCase, handle: Callable[[socket.socket], None]) -> str:
    """Returns the path of a socket that handles each connection in a thread."""
    directory, listener = tempfile.TemporaryDirectory(), socket.socket(socket.AF_UNIX)
    listener.bind(path := f"{directory.name}/s")
    listener.listen()
    test.addCleanup(directory.cleanup)
    test.addCleanup(listener.shutdown, socket.SHUT_RDWR)

    def accept() -> None:
        with listener, contextlib.suppress(OSError):
            while True:
                threading.Thread(target=handle, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return path


def document(**fields: object) -> bytes:
    body = json.dumps(fields).encode()
    return b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n" % len(body) + body


def refusal(status: int, code: str, detail: str = "") -> bytes:
    answer = document(status=status, code=code, title="", detail=detail)
    return answer.replace(b"200 OK", b"%d No" % status)
