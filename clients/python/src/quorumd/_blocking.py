"""The blocking client. Each class runs the coroutines of its asyncio twin in the calling thread."""

from __future__ import annotations

import copy
import functools
import os
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar

from ._acquire import AsyncAcquiring
from ._candidate import AsyncCandidate
from ._client import AsyncClient
from ._codec import Data, Duration
from ._errors import HoldLost
from ._fence import Fence
from ._guard import Guarded
from ._hold import AsyncHold, BaseHold
from ._leadership import AsyncLeadership, BaseLeadership, Term
from ._registration import AsyncRegistration
from ._stream import AsyncStream
from ._timed import AsyncTimedLock
from ._wait import block
from ._watch import AsyncWatch
from .messages import (
    BarrierState,
    ElectionMessage,
    Interrupted,
    LeaseMessage,
    MembersMessage,
    Mirror,
    Waiting,
    WatchMessage,
)

if TYPE_CHECKING:
    from typing_extensions import Self

P = ParamSpec("P")
T = TypeVar("T")
W = TypeVar("W")


def _wrapped(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]], wrap: Callable[[T], W]
) -> Callable[Concatenate[Any, P], W]:
    """Makes a method of the twin block, with its parameters and documentation."""

    @functools.wraps(method)
    def blocking(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> W:
        undo: list[Callable[[], None]] = []
        try:
            return wrap(block(method(self._twin, *args, **kwargs), undo))
        except BaseException:
            # A signal handler can raise at any point until the result has left this function.
            for step in undo:
                step()
            raise

    return blocking


def _blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    return _wrapped(method, lambda result: result)


class Stream(Generic[T]):
    """Messages from the daemon, for `for`. Leaving `with` closes the stream."""

    def __init__(self, twin: AsyncStream[T]) -> None:
        self._twin = twin

    def next(self, timeout: Duration | None = None) -> T | None:
        """Returns the next message, or None if the stream has ended or was closed.

        Raises the built-in TimeoutError if no message arrives within `timeout`, which loses none.
        An `Error` ends the stream.
        """
        return block(self._twin.next(timeout))

    def close(self) -> None:
        """Ends the stream, also for another thread that waits for a message."""
        block(self._twin.close())

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if (message := self.next()) is None:
            raise StopIteration
        return message

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Watch(Stream[T]):
    """A stream that reconnects by itself, for as long as that takes."""

    _twin: AsyncWatch[T]

    def step(self, timeout: Duration | None = None) -> T | Interrupted | None:
        """As `next`, but also returns every interruption."""
        return block(self._twin.step(timeout))


class Hold(BaseHold, Guarded):
    """An acquired lock or leadership, held until `release` or the end of the `with` block.

    Nothing interrupts the block, so use `check`, `lost` or `on_lost`. If the lock was lost while
    the block ran, leaving the block raises `HoldLost`.
    """

    _twin: AsyncHold

    def __init__(self, twin: AsyncHold) -> None:
        BaseHold.__init__(self, twin.name, twin.token, twin._place, twin._standing)
        Guarded.__init__(self, twin)

    lost = _blocking(AsyncHold.lost)
    changed = _blocking(AsyncHold.changed)
    proclaim = _blocking(AsyncHold.proclaim)
    run = _blocking(AsyncHold.run)
    release = _blocking(AsyncHold.release)

    def _enter(self) -> None:
        block(self._twin._enter())

    def _exit(self, error: object) -> None:
        if (loss := block(self._twin._leave())) and error is None:
            raise HoldLost(self.name, loss)


class Acquiring(Guarded, Stream[Waiting]):
    """A waiter in a queue. Yields its positions, and ends when the lock is acquired."""

    _twin: AsyncAcquiring

    held = _wrapped(AsyncAcquiring.held, Hold)
    leave = _blocking(AsyncAcquiring.leave)

    def is_overdue(self) -> bool:
        """Returns True if the time that the caller wanted to wait is over."""
        return self._twin.is_overdue()

    def _exit(self, error: object) -> None:
        self.close()


class TimedLock:
    """A lock that is held until its deadline, `release`, or the end of `with`.

    Nothing interrupts a block that overruns the deadline or is taken over, but its end raises
    `HoldLost`.
    """

    def __init__(self, twin: AsyncTimedLock) -> None:
        self._twin = twin
        self.token = twin.token
        """The fencing token."""

    def __repr__(self) -> str:
        return repr(self._twin)

    @property
    def watches_pid(self) -> bool:
        """True if the latest grant or extension ends when this process exits: see `with_pid`."""
        return self._twin.watches_pid

    def remaining(self) -> float:
        """Returns the seconds until the deadline, or 0 after `release` and in a forked child."""
        return self._twin.remaining()

    def fence(self) -> Fence:
        """Returns the `fence` for writes that only the holder of this lock may make."""
        return self._twin.fence()

    extend = _blocking(AsyncTimedLock.extend)
    release = _blocking(AsyncTimedLock.release)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        block(self._twin.__aexit__(kind, error, traceback))


class Leadership(BaseLeadership, Guarded):
    """The right to work under one token, which a thread renews until the end of `with`.

    Nothing interrupts the block, so use `check`, `lost` or `on_lost`. If the leadership was lost
    while the block ran, leaving the block raises `HoldLost`.
    """

    _twin: AsyncLeadership

    def __init__(self, twin: AsyncLeadership) -> None:
        super().__init__(twin)
        self.name = twin.name

    lost = _blocking(AsyncLeadership.lost)

    def _term(self) -> Term:
        return self._twin._term()

    def _enter(self) -> None:
        block(self._twin._enter())

    def _exit(self, error: object) -> None:
        if (loss := block(self._term().end())) and error is None:
            raise HoldLost(self.name, loss)


class Candidate:
    """One candidate in an election, until `leave` or the end of `with`.

    Threads that compete need one each. In a forked child, the copy is a different candidate.
    """

    def __init__(self, twin: AsyncCandidate) -> None:
        self._twin = twin

    step = _blocking(AsyncCandidate.step)
    leave = _blocking(AsyncCandidate.leave)

    def lead(
        self, *, grace: Duration, ttl: Duration | None = None, wait: Duration | None = None
    ) -> Leadership:
        """Returns a context manager that waits for its turn, and leads until its block has ended.

        `grace` is the time that the work needs to stop. After `wait`, entering raises the last
        error, which is `LockHeld` for a standby.

        `ttl` is the time after which this leader is replaced if its host dies, by default 7.8 s
        plus 1.2 times `grace`. A shorter one also shortens `tolerated_outage`. One that could not
        outlast a Raft election raises `Invalid`.
        """
        return Leadership(self._twin.lead(grace=grace, ttl=ttl, wait=wait))

    def run(
        self, work: Callable[[Leadership], T], *, grace: Duration, ttl: Duration | None = None
    ) -> T | None:
        """Calls `work` whenever this candidate leads, and campaigns again after a loss.

        Nothing interrupts `work`, so it must use `check`, `lost` or `on_lost`. If it returns or
        raises without a loss, this hands over and does the same. After `leave` it returns None.
        `grace` and `ttl` are those of `lead`.
        """
        with self:
            while True:
                leadership = self.lead(grace=grace, ttl=ttl)
                try:
                    with leadership:
                        return work(leadership)
                except Exception as error:
                    if not self._twin._continues_after(error, leadership._twin):
                        return None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        block(self._twin.__aexit__(kind, error, traceback))


class Registration(Guarded):
    """A key that is written again whenever it is missing, until `close` or the end of `with`."""

    _twin: AsyncRegistration

    close = _blocking(AsyncRegistration.close)

    def _exit(self, error: object) -> None:
        block(self._twin.__aexit__())


class Client:
    """A client of the daemon on this host. Threads and forked processes can share it.

    `socket` defaults to the variable QUORUMD_SOCKET, and then to /run/quorumd/quorumd.sock. The
    first request connects. `timeout` limits each attempt of a request. For `retry_for`, requests
    are repeated while the daemon is away or has no leader; a write is still applied only once.
    """

    def __init__(
        self,
        socket: str | os.PathLike[str] | None = None,
        *,
        timeout: Duration = 5,
        retry_for: Duration = 0,
    ) -> None:
        self._twin = AsyncClient(socket, timeout=timeout, retry_for=retry_for)
        self.socket = self._twin.socket

    def __repr__(self) -> str:
        return f"Client({self.socket!r})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def with_pid(self) -> Self:
        """Returns a client whose locks, steps and leaderships all end when this process exits.

        Use it only for fenced or idempotent work within one process: a dead process's last write
        can still arrive, and its children keep running. Both clients share their connections.
        """
        client = copy.copy(self)
        client._twin = self._twin.with_pid()
        return client

    def candidate(self, name: Data, value: Data | None = None) -> Candidate:
        """Returns a candidate that leads one step at a time. Its first `step` joins the queue."""
        return Candidate(self._twin.candidate(name, value))

    close = _blocking(AsyncClient.close)

    get = _blocking(AsyncClient.get)
    put = _blocking(AsyncClient.put)
    delete = _blocking(AsyncClient.delete)
    delete_prefix = _blocking(AsyncClient.delete_prefix)
    delete_all = _blocking(AsyncClient.delete_all)
    list = _blocking(AsyncClient.list)
    list_all = _blocking(AsyncClient.list_all)
    txn = _blocking(AsyncClient.txn)
    log = _blocking(AsyncClient.log)
    undo = _blocking(AsyncClient.undo)
    forget = _blocking(AsyncClient.forget)
    watch = _wrapped(AsyncClient.watch, Watch[WatchMessage])
    mirror = _wrapped(AsyncClient.mirror, Stream[Mirror])

    lock = _wrapped(AsyncClient.lock, Hold)
    lock_for = _wrapped(AsyncClient.lock_for, TimedLock)
    lead = _wrapped(AsyncClient.lead, Hold)
    acquire = _wrapped(AsyncClient.acquire, Acquiring)
    campaign = _wrapped(AsyncClient.campaign, Acquiring)
    adopt_hold = _wrapped(AsyncClient.adopt_hold, Hold)
    lock_view = _blocking(AsyncClient.lock_view)
    locks = _blocking(AsyncClient.locks)
    first_locks = _blocking(AsyncClient.first_locks)
    release_lock = _blocking(AsyncClient.release_lock)
    election = _blocking(AsyncClient.election)
    elections = _blocking(AsyncClient.elections)
    first_elections = _blocking(AsyncClient.first_elections)
    elections_below = _blocking(AsyncClient.elections_below)
    watch_election = _wrapped(AsyncClient.watch_election, Watch[ElectionMessage])
    resign = _blocking(AsyncClient.resign)
    wait_at_barrier = _blocking(AsyncClient.wait_at_barrier)
    enter_barrier = _wrapped(AsyncClient.enter_barrier, Stream[BarrierState])
    barrier = _blocking(AsyncClient.barrier)
    barriers = _blocking(AsyncClient.barriers)
    leave_barrier = _blocking(AsyncClient.leave_barrier)
    register = _wrapped(AsyncClient.register, Registration)
    grant_lease = _blocking(AsyncClient.grant_lease)
    grant_lease_of_connection = _wrapped(
        AsyncClient.grant_lease_of_connection, Stream[LeaseMessage]
    )
    keep_alive = _blocking(AsyncClient.keep_alive)
    revoke_lease = _blocking(AsyncClient.revoke_lease)
    lease = _blocking(AsyncClient.lease)
    leases = _blocking(AsyncClient.leases)
    first_leases = _blocking(AsyncClient.first_leases)
    lease_events = _wrapped(AsyncClient.lease_events, Stream[LeaseMessage])

    is_alive = _blocking(AsyncClient.is_alive)
    ready = _blocking(AsyncClient.ready)
    status = _blocking(AsyncClient.status)
    cluster = _blocking(AsyncClient.cluster)
    metrics = _blocking(AsyncClient.metrics)
    members = _blocking(AsyncClient.members)
    change_members = _wrapped(AsyncClient.change_members, Stream[MembersMessage])
    cancel_change = _blocking(AsyncClient.cancel_change)
    move_leader = _blocking(AsyncClient.move_leader)
    compact = _blocking(AsyncClient.compact)
    reload = _blocking(AsyncClient.reload)
    backup = _wrapped(AsyncClient.backup, Stream[bytes])
    restore = _blocking(AsyncClient.restore)
    access_rules = _blocking(AsyncClient.access_rules)
    check_access = _blocking(AsyncClient.check_access)
    create_token = _blocking(AsyncClient.create_token)
    tokens = _blocking(AsyncClient.tokens)
    revoke_token = _blocking(AsyncClient.revoke_token)
    ca = _blocking(AsyncClient.ca)
    rotate_ca = _blocking(AsyncClient.rotate_ca)
    force_ca = _blocking(AsyncClient.force_ca)
