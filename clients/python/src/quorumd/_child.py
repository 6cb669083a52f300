"""Runs a command while a lock is held, through the watchdog process (`_watchdog.py`)."""

from __future__ import annotations

import _socket
import contextlib
import fcntl
import json
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from typing import IO, TYPE_CHECKING, Any, TypedDict

from ._codec import Json, parse
from ._errors import Broken, Invalid
from ._exec import interpreter
from ._follower import EXPIRED, Standing
from ._http import Connection, Socket
from ._wait import NEVER, now, sleep_until

if TYPE_CHECKING:
    from typing_extensions import Unpack

Argument = str | bytes | os.PathLike[str]

_WATCHDOG = os.path.join(os.path.dirname(__file__), "_watchdog.py")
_EXIT_PAUSE = 0.005


class RunOptions(TypedDict, total=False):
    """The keyword arguments that `run` passes on to `subprocess.Popen`."""

    cwd: Argument | None
    stdin: IO[Any] | int | None
    stdout: IO[Any] | int | None
    stderr: IO[Any] | int | None


class Child:
    def __init__(self, standing: Standing) -> None:
        self._standing = standing
        self._socket, self._far = Socket.pair()
        self._socket.setblocking(False)
        self._connection = Connection(self._socket)
        self._watchdog: subprocess.Popen[bytes] | None = None

    async def run(
        self, args: Sequence[Argument], env: Mapping[str, str], **options: Unpack[RunOptions]
    ) -> int | None:
        """Returns the exit status, or None if the command was not started."""
        order = _order(args, env, options)
        children = self._standing.lease.children
        try:
            children.append(self)
            # If the program has closed a standard stream, the socket may have taken its number.
            with contextlib.closing(self._far) as low:
                above = fcntl.fcntl(low.fileno(), fcntl.F_DUPFD_CLOEXEC, 3)
            with contextlib.closing(Socket(fileno=above)) as far:
                # In a session of its own, Ctrl-Z and a signal to the process group do not reach it.
                self._watchdog = subprocess.Popen(
                    [interpreter(), "-IS", _WATCHDOG, str(far.fileno())],
                    pass_fds=[far.fileno()],
                    start_new_session=True,
                    **options,
                )
            outcome = await self._supervise(order)
        finally:
            await self.stop()
            children.remove(self)
            self._connection.close()
        if "error" in outcome:
            raise OSError(*outcome["error"])
        if "expired" in outcome:
            self._standing.lose(EXPIRED)
        return outcome.get("status")

    async def stop(self) -> None:
        """Returns when the command and all its descendants have ended."""
        self._request_stop()
        if not (watchdog := self._watchdog):
            return
        # `poll` takes a lock, so it would never succeed in a signal handler that interrupts it.
        flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
        with contextlib.suppress(ChildProcessError):
            while watchdog.returncode is None and not os.waitid(os.P_PID, watchdog.pid, flags):
                await sleep_until(now() + _EXIT_PAUSE)
        watchdog.poll()

    async def _supervise(self, order: Json) -> Json:
        assert self._watchdog
        if (state := self._standing.state()).loss:
            return {}
        received = b""
        try:
            order.update(grace=self._standing.grace, valid_until=state.valid_until)
            await self._connection.send(_line(order), NEVER)
            with self._standing.listening(self._pass_on_state):
                self._pass_on_state()
                while not received.endswith(b"\n"):
                    received += await self._connection.receive(NEVER)
        except Broken:
            # The watchdog was killed, and the command with it. Most descendants are in its group.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._watchdog.pid, signal.SIGKILL)
            return {"status": -signal.SIGKILL}
        return parse(received)

    def _pass_on_state(self) -> None:
        """Runs in the thread that confirms the lease, so a busy event loop does not delay it."""
        if (state := self._standing.state()).loss:
            self._request_stop()
            return
        # A watchdog that misses a deadline keeps the earlier one.
        with contextlib.suppress(BlockingIOError, ConnectionError):
            self._socket.send(_line({"valid_until": state.valid_until}), _socket.MSG_NOSIGNAL)

    def _request_stop(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(_socket.SHUT_WR)


def _order(args: Sequence[Argument], env: Mapping[str, str], options: RunOptions) -> Json:
    if isinstance(args, str | bytes) or not args:
        raise Invalid(f"{args!r} is no command: pass a list, such as ['sh', '-c', 'make all']")
    if unknown := options.keys() - RunOptions.__annotations__.keys():
        raise TypeError(f"run() got an unexpected keyword argument {min(unknown)!r}")
    if subprocess.PIPE in options.values():
        raise Invalid("nobody would use subprocess.PIPE: pass a file or a file descriptor")
    words = [os.fsdecode(word) for word in args]
    variables = {os.fsdecode(name): os.fsdecode(value) for name, value in env.items()}
    if "\0" in "".join([*words, *variables, *variables.values()]) or "=" in "".join(variables):
        raise Invalid("a command cannot contain NUL, and the name of a variable cannot contain '='")
    return {"args": words, "env": variables}


def _line(message: Json) -> bytes:
    return json.dumps(message).encode() + b"\n"
