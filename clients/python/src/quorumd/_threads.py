"""Background threads, which must run even if the program's own code never yields.

gevent and eventlet turn threads into greenlets, so that one busy greenlet would keep all leases
from being confirmed. The background therefore uses its own, unpatched copies of two modules.
"""

import _thread
import atexit
import importlib.util
import os
import select
import sys
import threading
import time
from collections.abc import Callable
from types import ModuleType
from typing import TYPE_CHECKING


def _unpatched(module: ModuleType) -> ModuleType:
    assert module.__spec__ and module.__spec__.loader
    copy = importlib.util.module_from_spec(module.__spec__)
    module.__spec__.loader.exec_module(copy)
    return copy


if TYPE_CHECKING:
    native_select, native_thread = select, _thread
else:
    native_select, native_thread = _unpatched(select), _unpatched(_thread)


def is_green() -> bool:
    """Returns True if gevent or eventlet has patched this process."""
    return select.select.__module__ != "select"


# The threads that were started, but that the kernel has not scheduled yet.
_starting: set[object] = set()
os.register_at_fork(after_in_child=_starting.clear)


class _LastExitHandler:
    """Keeps threads from beginning while the interpreter is torn down.

    Before Python 3.11.6, such a thread crashes the process (CPython issue 108987). `atexit` drops
    this object after all handlers have run, so the program's own handlers can still take locks.
    """

    has_run = False

    def __del__(self) -> None:
        _LastExitHandler.has_run = True

        # An entry stays forever if a KeyboardInterrupt has prevented the start of its thread.
        give_up = time.monotonic() + 2
        while _starting and time.monotonic() < give_up:
            native_select.select([], [], [], 0.001)


if sys.version_info < (3, 11, 6):
    atexit.register(lambda _: None, _LastExitHandler())


def start_native(function: Callable[[], object]) -> None:
    """Starts a thread of the operating system that does not keep the process from exiting."""
    thread = object()

    def run() -> None:
        _starting.discard(thread)
        function()

    _starting.add(thread)
    try:
        if _LastExitHandler.has_run:
            raise RuntimeError("cannot start a thread, because the program exits")
        native_thread.start_new_thread(run, ())
    except RuntimeError as error:
        _starting.discard(thread)
        _start_despite(error, function)


def start_for_program(name: str, function: Callable[[], object]) -> None:
    """Starts a daemon thread for the program's own code: a greenlet, if its threads are."""
    try:
        threading.Thread(target=function, name=name, daemon=True).start()
    except RuntimeError as error:
        _start_despite(error, function)


def _start_despite(error: RuntimeError, function: Callable[[], object]) -> None:
    """Python 3.12.0 to 3.12.2 refuse new threads once the main thread has ended, even while other
    threads keep the program running. The C API has no such check."""
    # If the cause is a lack of resources instead, the C API fails too.
    if sys.version_info < (3, 12) or sys.is_finalizing():
        raise error
    started = native_thread.allocate_lock()
    started.acquire()

    def run() -> None:
        started.release()
        function()

    if not _start_in_c(run):
        raise error
    started.acquire()  # A thread that begins after the interpreter has ended would crash.


# What the threads of `_start_in_c` run. It is never freed, since a thread returns through it.
_entry_point: list[object] = []
_pending: list[Callable[[], None]] = []


def _start_in_c(function: Callable[[], None]) -> bool:
    import ctypes

    if not _entry_point:
        _entry_point.append(ctypes.CFUNCTYPE(None, ctypes.c_void_p)(lambda _: _pending.pop()()))
    _pending.append(function)
    if ctypes.pythonapi.PyThread_start_new_thread(_entry_point[0], None) != -1:
        return True
    _pending.pop()
    return False
