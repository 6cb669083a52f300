"""An exception from a signal handler leaves no lease behind, wherever Python raises it."""

import _thread
import functools
import gc
import re
import signal
import sys
import warnings
from collections.abc import Callable
from types import FrameType

from harness import Case, Node, until

# The modules that own leases or connections. Any other code counts as one step of its caller.
OWNERS = re.compile(
    r"quorumd\._(acquire|blocking|follower|guard|hold|http|leadership|own_lease|registration)"
)


class TimeLimit(TimeoutError):
    """Is an OSError, which the client must not take for an error of its socket."""


class SignalAgain:
    """A handler that returns this is called again at the next point where Python calls handlers."""

    __del__ = staticmethod(functools.partial(_thread.interrupt_main, signal.SIGUSR1))


class Stepper:
    """Interrupts each run at the first point where no earlier run was interrupted."""

    def __init__(self) -> None:
        self.seen: set[object] = set()
        self.is_active = False

    def handle(self, _: int, frame: FrameType | None) -> SignalAgain | None:
        if not (self.is_active and frame):
            return None
        while frame and not OWNERS.match(frame.f_globals.get("__name__", "")):
            frame = frame.f_back
        if (point := frame and (frame.f_code, frame.f_lasti)) in self.seen:
            return SignalAgain()
        self.seen.add(point)
        self.is_active = False
        raise TimeLimit

    def interrupts(self, work: Callable[[], None]) -> bool:
        self.is_active = True
        try:
            SignalAgain()
            work()
        except TimeLimit:
            return True
        was_swallowed, self.is_active = not self.is_active, False
        # Python 3.10 also runs handlers while it frees a generator, and prints their exceptions.
        assert not was_swallowed or sys.version_info < (3, 11), "the exception was swallowed"
        return was_swallowed


class Interruptions(Case):
    def test_at_every_point(self) -> None:
        def lock() -> None:
            with self.client.lock(f"{self.name}{len(stepper.seen)}", ttl=3600, info=self.name):
                pass

        def queue() -> None:
            name = f"{self.name}{len(stepper.seen)}"
            with self.client.campaign(name, ttl=3600, info=self.name) as place, place.held():
                pass

        def register() -> None:
            with self.client.register(self.name, "", ttl=3600, info=self.name):
                pass

        def lead() -> None:
            with candidate.lead(grace=3600):  # Raises if an earlier block is still being renewed.
                pass

        # Hundreds of runs are faster on a cluster of one node.
        self.client = self.other = Node("alone", "init").client
        candidate = self.client.candidate(self.name)
        stepper = Stepper()
        self.addCleanup(
            signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, stepper.handle)
        )
        # No lease may depend on the collector, and other tests' finalizers would swallow signals.
        gc.disable()
        self.addCleanup(gc.enable)
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
            for work in lock, queue, register, lead:
                work()  # Fills the caches.
                while stepper.interrupts(work):
                    pass
            gc.collect()
        self.assertGreater(len(stepper.seen), 100)
        until(lambda: not self.leases())
