"""`with` blocks that end their lease even if a signal handler raises an exception.

Python runs signal handlers at the start of every function, before its first `try`. So an ordinary
`__enter__` or `__exit__` can fail without having run at all, and nobody would end the lease. Here
both are C callables that resume a generator, which already waits inside its `try`.
"""

from __future__ import annotations

import abc
import functools
import operator
import weakref
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING:
    from typing_extensions import Self


class _Method(property):
    """A method that is stored in the instance. `ExitStack` calls it through the class."""

    def __call__(self, instance: object, *arguments: object) -> Any:
        return self.__get__(instance)(*arguments)


class Guarded(abc.ABC):
    """A context manager of the blocking client that owns a lease. Its state is in its twin."""

    _twin: Any

    def __init__(self, twin: AsyncOwner) -> None:
        self._twin = twin
        self._arm()

    def _enter(self) -> None:
        return None

    @abc.abstractmethod
    def _exit(self, error: object) -> None: ...

    def _arm(self) -> None:
        """Prepares the next `with`, because each generator serves only one."""
        # A cycle would keep a forgotten waiter in its queue until the collector runs. `with` does
        # not keep this object alive, so the generators may have to wrap the twin again.
        reference, kind, twin = weakref.ref(self), type(self), self._twin

        def owner() -> Guarded:
            return reference() or kind(twin)

        entering, exiting = _entering(owner), _exiting(owner)
        # Run both generators to their first `yield`, which is inside their `try`.
        next(entering)
        next(exiting)
        self._on_enter = entering.__next__

        # `__exit__` must take three arguments, resume the generator, and return a false value, all
        # without entering a Python function. `exiting.send` takes only one argument, so:
        #
        # 1. `with` calls `__exit__(kind, error, traceback)`. `partial` turns that into
        #    `max(None, kind, error, traceback, key=exiting.send)`.
        # 2. `max` calls its key for each of the four arguments, from left to right. Each call
        #    resumes `_exiting` inside its `try`, which catches what a signal handler raises.
        # 3. `_exiting` keeps the third value, the error. After the fourth, it calls `_exit`.
        # 4. `_exiting` yields 0 every time. Among equal keys `max` returns the first argument,
        #    None, so an exception of the block is not suppressed.
        self._on_exit = functools.partial(max, None, key=exiting.send)

    def _refuse_async_with(self, *_: object) -> NoReturn:
        self._exit(error := TypeError("`async with` needs quorumd.AsyncClient: use `with` here"))
        raise error

    if TYPE_CHECKING:

        def __enter__(self) -> Self: ...

        def __exit__(self, *error: object) -> None: ...

    else:
        # `with` looks these up on the class. `property` and `attrgetter` are written in C, so they
        # fetch the callables of the instance without entering a Python function.
        __enter__ = _Method(operator.attrgetter("_on_enter"))
        __exit__ = _Method(operator.attrgetter("_on_exit"))
        __aenter__ = __aexit__ = _refuse_async_with


def _entering(owner: Callable[[], Guarded]) -> Generator[Guarded | None, None, None]:
    try:
        yield None
        (entered := owner())._arm()
        entered._enter()
        yield entered
    except GeneratorExit:  # The garbage collector must not end a hold.
        return
    except BaseException:
        owner()._twin._abandon()
        owner()._arm()
        raise


def _exiting(owner: Callable[[], Guarded]) -> Generator[int, object, None]:
    try:
        yield 0  # Receives None,
        yield 0  # the class of the exception,
        error = yield 0  # the exception,
        yield 0  # and its traceback.
        (left := owner())._arm()
        left._exit(error)
        yield 0  # The key of the traceback. Returning would raise StopIteration from `max`.
    except GeneratorExit:
        return
    except BaseException:
        owner()._twin._abandon()
        owner()._arm()
        raise


class AsyncOwner(abc.ABC):
    """A context manager of the asyncio client that owns a lease."""

    @abc.abstractmethod
    def _abandon(self) -> None:
        """Ends the lease in the background."""

    def _refuse_with(self, *_: object) -> NoReturn:
        self._abandon()
        raise TypeError("`with` needs quorumd.Client: use `async with` here")

    if not TYPE_CHECKING:
        __enter__ = __exit__ = _refuse_with
