"""Holds work under gevent and eventlet, and in a thread that outlives the main thread."""

import os
import subprocess
import sys
from unittest import mock

import quorumd
from harness import PATIENCE, Case, needs, until

GREEN = """
    import threading
    holds = [client.lock(name, ttl=2), client.lead(name, ttl=2, outlives_process=True)]
    waiter = threading.Thread(target=lambda: client.lock(name).release())
    waiter.start()
    while not client.lock_view(name).waiters:
        pass
    for hold, before in [(hold, hold.valid_until()) for hold in holds]:
        while hold.valid_until() <= before:  # No other greenlet runs meanwhile.
            hold.check()
    print(holds[1].run(["true"]))
    holds[0].on_lost(lambda loss: holds[1].release())
    threading.Thread(target=client.release_lock, args=[name, holds[0].token]).start()
    print(holds[1].lost().kind)
    waiter.join()
    client.lock(name, ttl=3600, info=name)
    signal.signal(signal.SIGALRM, lambda *_: os.execvp("cat", ["cat"]))  # Runs in the event loop.
    print("sleeps")
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    time.sleep(3600)
"""


class Runtimes(Case):
    def green(self, patch: str) -> None:
        process = self.program(GREEN, first=patch)
        self.assertEqual([self.said(process) for _ in range(3)], ["0", "released", "sleeps"])
        until(lambda: not self.leases())
        self.assertIsNone(process.poll())

    def test_other_systems_are_told_to_use_linux(self) -> None:
        for change in ["import quorumd; sys.platform = 'darwin'", "del os.register_at_fork"]:
            code = f"import os, sys; {change}; import quorumd; quorumd.Client().get('a')"
            ended = subprocess.run([sys.executable, "-c", code], capture_output=True, check=False)
            self.assertIn(b"needs Linux", ended.stderr.splitlines()[-1])

    def test_a_python_that_was_built_with_old_headers(self) -> None:
        """conda's builds lack the name of the clock."""
        code = "import time; vars(time).pop('CLOCK_BOOTTIME', 0)"
        code += "; import quorumd; print(quorumd.now())"
        ended = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
        self.assertLessEqual(float(ended.stdout), quorumd.now())

    @needs("gevent")
    def test_gevent(self) -> None:
        self.green("import gevent.monkey; gevent.monkey.patch_all()")

    @needs("eventlet")
    def test_eventlet(self) -> None:
        # eventlet warns that it is deprecated.
        quiet = "import warnings; warnings.filterwarnings('ignore', r'\\s*Eventlet is deprecated')"
        self.green(f"{quiet}; import eventlet; eventlet.monkey_patch()")

    def test_a_thread_that_outlives_the_main_thread(self) -> None:
        """Python 3.12.0 to 3.12.2 refuse to start threads then."""
        process = self.program("""
            import threading
            def work():
                threading.main_thread().join()
                hold, told = quorumd.Client().lock(name, ttl=2), threading.Event()
                hold.on_lost(lambda loss: told.set())
                print(hold.changed().condition)
                client.release_lock(name, hold.token)
                print(told.wait())
            threading.Thread(target=work).start()
        """)
        self.assertEqual([self.said(process), self.said(process)], ["held", "True"])
        self.assertEqual(process.wait(PATIENCE), 0)

    @mock.patch.dict(os.environ, PYTHONMALLOC="debug")  # Any use of freed memory crashes.
    def test_threads_that_have_not_begun_do_not_crash_the_exit(self) -> None:
        process = self.program("""
            import ctypes
            # The threads can begin as late as this sleep, after the interpreter's end.
            libc = ctypes.CDLL(None)
            libc["__cxa_atexit"](libc.usleep, ctypes.c_void_p(200_000), None)
            os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
            for _ in range(20):
                quorumd._threads.start_native(lambda: None)
        """)
        self.assertEqual(process.wait(PATIENCE), 0)
