"""A process that runs a command, and ends all its descendants before the lease deadline.

It is a process so that it works even if the lock holder is stopped or killed. It runs as a script
that imports nothing from the package, and talks JSON lines on the socket in its first argument.
It reads the command, and then each new lease deadline. The end of its input stops the command. It
writes the outcome when the last descendant has ended.
"""

import contextlib
import ctypes
import json
import math
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

_CLOCK_BOOTTIME = 7
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_STOP_SIGNALS = {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM}
_FAULT_SIGNALS = {signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV}
# Timers stand still while the host is suspended.
_NAP_MAX = 0.25
_KILL_PAUSE = 0.01


def _now() -> float:
    return time.clock_gettime(_CLOCK_BOOTTIME)


def _prctl(option: int, value: int) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(option, ctypes.c_ulong(value), 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl failed")


def _descendants() -> Iterator[int]:
    children: dict[int, list[int]] = {}
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb") as stat:
            children.setdefault(int(stat.read().rpartition(b")")[2].split()[1]), []).append(
                int(pid)
            )
    parents = [os.getpid()]
    while parents:
        found = children.pop(parents.pop(), [])
        parents += found
        yield from found


def _signal_all(number: int) -> None:
    for pid in _descendants():
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


class Watchdog:
    def __init__(self, holder: socket.socket) -> None:
        self._holder = holder
        self._received = b""
        self._signals, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        # The command may signal its process group. Unlike SIG_IGN, a handler is not inherited.
        for number in signal.valid_signals() - _FAULT_SIGNALS - {signal.SIGKILL, signal.SIGSTOP}:
            signal.signal(number, lambda *_: None)
        self._poll = select.poll()
        self._poll.register(holder, select.POLLIN)
        self._poll.register(self._signals, select.POLLIN)
        self._order: dict[str, Any] = {}
        self._must_stop = False
        self._pid = 0
        self._outcome: dict[str, object] = {}

    def run(self) -> dict[str, object]:
        while not (self._order or self._must_stop):
            self._wait(math.inf)
        if self._must_stop or _now() >= self._stop_at():
            return {"expired": True}
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        command = subprocess.Popen(
            self._order["args"],
            env=self._order["env"],
            preexec_fn=lambda: _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),
        )
        self._pid, command.returncode = command.pid, 0  # Only `_reap` may wait for it.
        try:
            while self._reap() and not (self._outcome or self._must_stop):
                if _now() >= self._stop_at():
                    self._outcome["expired"] = True
                self._wait(self._stop_at())
        finally:
            self._stop()
        return self._outcome

    def _stop_at(self) -> float:
        return float(self._order["valid_until"] - self._order["grace"])

    def _stop(self) -> None:
        kill_at = min(_now(), self._stop_at()) + self._order["grace"] / 2
        if self._reap():
            _signal_all(signal.SIGTERM)
        while self._reap():
            if _now() >= kill_at:
                _signal_all(signal.SIGKILL)
            self._wait(max(kill_at, _now() + _KILL_PAUSE))

    def _reap(self) -> bool:
        """Returns True while a descendant lives. Orphans become children of this process."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._pid:
                    self._outcome["status"] = os.waitstatus_to_exitcode(ended[1])
        except ChildProcessError:
            return False
        return True

    def _wait(self, deadline: float) -> None:
        for source, _ in self._poll.poll(max(0, min(deadline - _now(), _NAP_MAX)) * 1000):
            if source == self._signals:
                self._must_stop |= not _STOP_SIGNALS.isdisjoint(os.read(source, 1024))
            elif data := self._holder.recv(65536):
                *lines, self._received = (self._received + data).split(b"\n")
                for line in lines:
                    self._order.update(json.loads(line))
            else:
                self._must_stop = True
                self._poll.unregister(source)


def main() -> None:
    with socket.socket(fileno=int(sys.argv[1])) as holder:
        try:
            outcome = Watchdog(holder).run()
        except OSError as error:
            outcome = {"error": [error.errno, error.strerror, error.filename]}
        with contextlib.suppress(ConnectionError):
            holder.sendall(json.dumps(outcome).encode() + b"\n")


if __name__ == "__main__":
    main()
