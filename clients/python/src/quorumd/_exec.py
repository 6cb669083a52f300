"""Revokes the leases of this process's holds after it has executed another program.

The daemon cannot see `exec`, and would renew them for a program that does not know them. Revoking
them before `exec` would be wrong: other threads still work, and `exec` can fail. So a small process
is started then. It waits until `exec` closes its connection to this process, and revokes them.

The Rust client keeps a tether open instead. That would not do here: servers such as uWSGI fork from
C without running Python's fork handlers, and each child would keep the tether open after `exec`.
"""

import _socket
import contextlib
import functools
import json
import logging
import os
import posix
import signal
import sys

from ._http import Socket

_log = logging.getLogger("quorumd")

# The revoker starts its session itself, because `posix_spawn` cannot if Python was built for an old
# glibc, as conda's is. Until then, it blocks the signals to the caller's process group. The fork
# drops those, and keeps the next program from inheriting an unknown child.
_REVOKER = """
import os, signal, sys
os.setsid()
sys.path.append(sys.argv[1])
from quorumd._own_lease import revoke_after_exec
if not os.fork():
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    revoke_after_exec()
os._exit(0)
"""


def interpreter() -> str:
    """Returns the path of Python. Under uWSGI or PyInstaller, `sys.executable` is the program."""
    if os.path.basename(sys.executable or "").startswith(("python", "pypy", "platform-python")):
        return sys.executable
    return f"{sys.base_exec_prefix}/bin/python3.{sys.version_info.minor}"


class BoundLeases:
    """The leases that one process must not leave behind, as the daemon's socket and the id."""

    def __init__(self) -> None:
        self._leases: set[tuple[str, str]] = set()
        self._revoker: Socket | None = None

    def add(self, socket: str, lease: str) -> None:
        _install_hook()
        self._leases.add((socket, lease))
        self._tell("add", socket, lease)

    def discard(self, socket: str, lease: str) -> None:
        self._leases.discard((socket, lease))
        self._tell("discard", socket, lease)

    def before_exec(self) -> None:
        if self._revoker or not self._leases:
            return
        near, far = Socket.pair()
        package = os.path.dirname(os.path.dirname(__file__))
        command = [interpreter(), "-IBSc", _REVOKER, package]
        # Signal handlers often call `exec`. There, the `subprocess` and `os` of gevent cannot wait.
        with contextlib.closing(far):
            stdin = (os.POSIX_SPAWN_DUP2, far.fileno(), 0)
            blocked = signal.valid_signals()
            pid = posix.posix_spawn(
                command[0], command, os.environ, file_actions=[stdin], setsigmask=blocked
            )
        with contextlib.suppress(ChildProcessError):  # The program reaps all its children.
            if posix.waitpid(pid, 0)[1]:
                raise OSError(f"{command[0]} has failed")
        self._revoker = near
        for socket, lease in list(self._leases):
            self._tell("add", socket, lease)

    def _tell(self, *message: str) -> None:
        if self._revoker:
            with contextlib.suppress(ConnectionError):
                self._revoker.sendall(f"{json.dumps(message)}\n".encode(), _socket.MSG_NOSIGNAL)


_by_pid: dict[int, BoundLeases] = {}
os.register_at_fork(after_in_child=_by_pid.clear)


def bound_leases() -> BoundLeases:
    return _by_pid.setdefault(os.getpid(), BoundLeases())


def left_behind() -> set[tuple[str, str]]:
    """Runs in the revoker. Returns the leases that were left when the connection closed."""
    leases: set[tuple[str, str]] = set()
    for line in sys.stdin:
        change, socket, lease = json.loads(line)
        (leases.add if change == "add" else leases.discard)((socket, lease))
    return leases


@functools.cache
def _install_hook() -> None:
    sys.addaudithook(_audit)


def _audit(event: str, _: object) -> None:
    if event == "os.exec":
        try:
            bound_leases().before_exec()
        except OSError as error:
            _log.warning("this process will keep its locks after exec: %s", error)
