"""Requests about locks, elections, barriers and leases."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Literal, TypeVar
from urllib.parse import quote

from ._acquire import AsyncAcquiring, HoldOptions
from ._call import Call, Daemon, ReadOptions, WriteOptions
from ._candidate import AsyncCandidate
from ._codec import Data, Duration, data_field, duration_text, seconds, to_bytes
from ._follower import Follower, Standing
from ._hold import AsyncHold, HoldNote
from ._own_lease import OwnLease
from ._registration import AsyncRegistration
from ._stream import AsyncStream, BarrierWait, States, opening
from ._timed import AsyncTimedLock, acquire_timed
from ._watch import AsyncWatch, ElectionWatch
from .messages import (
    BarrierLeaveAnswer,
    BarrierReady,
    BarriersAnswer,
    BarrierState,
    BarrierView,
    ElectionMessage,
    ElectionsAnswer,
    ElectionView,
    KeepaliveAnswer,
    LeaseAnswer,
    LeaseMessage,
    LeasesAnswer,
    LeaseView,
    LocksAnswer,
    LockView,
    ReleaseAnswer,
    RevokeAnswer,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

Page = TypeVar("Page", BarriersAnswer, ElectionsAnswer, LeasesAnswer, LocksAnswer)
Mode = Literal["exclusive", "shared"]

_LEASE_STATES = dict.fromkeys(["active", "at_risk", "error", "lost"], LeaseMessage)


class CoordinationRequests:
    _daemon: Daemon

    @opening
    async def lock(
        self,
        name: Data,
        *,
        slots: int | None = None,
        mode: Mode = "exclusive",
        **options: Unpack[HoldOptions],
    ) -> AsyncHold:
        """Waits for a lock that `slots` callers hold at once. Raises `LockHeld` after `wait`."""
        return await (await self.acquire(name, slots=slots, mode=mode, **options)).held()

    @opening
    async def lock_for(
        self,
        name: Data,
        seconds: Duration,
        *,
        wait: Duration = 0,
        slots: int | None = None,
        mode: Mode = "exclusive",
        info: str | None = None,
    ) -> AsyncTimedLock:
        """Acquires a lock that ends by itself. Raises `LockHeld` after `wait` (at most 300 s)."""
        fields = {"slots": slots, "mode": mode, "info": info}
        return await acquire_timed(self._daemon, name, seconds, wait, **fields)

    @opening
    async def lead(
        self, name: Data, value: Data = b"", **options: Unpack[HoldOptions]
    ) -> AsyncHold:
        """Waits to be elected, and publishes `value`. Raises `LockHeld` after `wait`.

        This is not `/v1/lead`: use `candidate` for that. This leader uses `/v1/elections`, keeps
        leading while it hangs, and ignores `quorumctl move`, `drain` and `pause`.
        """
        return await (await self.campaign(name, value, **options)).held()

    def candidate(self, name: Data, value: Data | None = None) -> AsyncCandidate:
        """Returns a candidate that leads one step at a time. Its first `step` joins the queue."""
        return AsyncCandidate(self._daemon, name, value)

    @opening
    async def acquire(
        self,
        name: Data,
        *,
        slots: int | None = None,
        mode: Mode = "exclusive",
        **options: Unpack[HoldOptions],
    ) -> AsyncAcquiring:
        """Requests a lock. The result reports the caller's progress in the queue."""
        fields = {"slots": slots, "mode": mode, "info": options.get("info")}
        return await AsyncAcquiring(self._daemon, "locks", name, fields, **options)._enter()

    @opening
    async def campaign(
        self, name: Data, value: Data = b"", **options: Unpack[HoldOptions]
    ) -> AsyncAcquiring:
        """Takes part in an election. The result reports how the queue moves."""
        fields = data_field("value", value)
        return await AsyncAcquiring(self._daemon, "elections", name, fields, **options)._enter()

    @opening
    async def adopt_hold(self, note: HoldNote) -> AsyncHold:
        """Takes over a lock that outlived its process, in order to stop its work and release it.

        The new `Hold` renews the lease. It does not notice if only the token is released.
        """
        lease = OwnLease(self._daemon, note["ttl"], is_bound=False, id=note["lease"])
        standing = Standing(lease, note["valid_until"], note["grace"])
        Follower(standing, note["token"], None, None).start()
        return AsyncHold(note["name"], note["token"], note["place"], standing)

    async def lock_view(self, name: Data, **options: Unpack[ReadOptions]) -> LockView:
        """Returns a lock with its holders and the callers that wait for it."""
        return await self._daemon.call("GET", "/v1/locks/", name).read(**options).answer(LockView)

    async def locks(self) -> LocksAnswer:
        """Returns all locks that somebody holds or waits for."""
        return await self._all("locks", "name", LocksAnswer)

    async def first_locks(self, limit: int) -> LocksAnswer:
        """Returns the first locks, as this node has applied them. Needs no leader."""
        return await self._first("locks", limit).nearest(LocksAnswer)

    async def release_lock(
        self, name: Data, token: int, **options: Unpack[WriteOptions]
    ) -> ReleaseAnswer:
        """Releases the lock that is held with this token, or ends the wait, even another user's."""
        call = self._daemon.call("DELETE", "/v1/locks/", name, token=token)
        return await call.write(**options).answer(ReleaseAnswer)

    async def election(self, name: Data, **options: Unpack[ReadOptions]) -> ElectionView:
        """Returns an election with its leader and its candidates."""
        call = self._daemon.call("GET", "/v1/elections/", name)
        return await call.read(**options).answer(ElectionView)

    async def elections(self) -> ElectionsAnswer:
        """Returns all elections that have a leader or candidates."""
        return await self._all("elections", "name", ElectionsAnswer)

    async def first_elections(self, limit: int) -> ElectionsAnswer:
        """Returns the first elections, as this node has applied them. Needs no leader."""
        return await self._first("elections", limit).nearest(ElectionsAnswer)

    async def elections_below(self, prefix: Data) -> list[ElectionView]:
        """Returns the elections whose names continue `prefix`, as this node has applied them."""
        found: list[ElectionView] = []
        start = to_bytes(prefix)
        while True:
            after = found[-1].name if found else prefix
            call = self._daemon.call("GET", "/v1/elections", start_after=after)
            page = await call.nearest(ElectionsAnswer)
            below = [view for view in page.elections if to_bytes(view.name).startswith(start)]
            found += below
            if not (page.more and below and below[-1] is page.elections[-1]):
                return found

    @opening
    async def watch_election(self, name: Data) -> AsyncWatch[ElectionMessage]:
        """Delivers the current leader, and then each new leader or value, also across restarts.

        While the host is partitioned or behind, iteration logs a warning and waits, and `step`
        returns `Interrupted`.
        """
        return await ElectionWatch(self._daemon, name)._open()

    async def resign(
        self, name: Data, token: int, **options: Unpack[WriteOptions]
    ) -> ReleaseAnswer:
        """Ends the leadership or candidacy with this token, even another user's."""
        call = self._daemon.call("DELETE", "/v1/elections/", name, token=token)
        return await call.write(**options).answer(ReleaseAnswer)

    async def wait_at_barrier(
        self,
        name: Data,
        count: int,
        *,
        ttl: Duration | None = None,
        wait: Duration | None = None,
        info: str | None = None,
    ) -> int:
        """Waits until `count` participants have arrived, and returns the token of this opening.

        Raises `BarrierIncomplete` after `wait`.
        """
        async with self.enter_barrier(name, count, ttl=ttl, wait=wait, info=info) as states:
            while not isinstance(state := await anext(states), BarrierReady):
                pass
            return state.token

    @opening
    async def enter_barrier(
        self,
        name: Data,
        count: int,
        *,
        ttl: Duration | None = None,
        wait: Duration | None = None,
        info: str | None = None,
    ) -> AsyncStream[BarrierState]:
        """Arrives at a barrier, and reports how many others have. Closing the stream leaves."""
        call = self._daemon.call("POST", "/v1/barriers/", name)
        call.json(count=count, ttl=duration_text(ttl), wait=duration_text(wait), info=info)
        if lines := await self._daemon.unless_agent(call.stream):
            return BarrierWait(lines, wait)

        lease = OwnLease(self._daemon, 10 if ttl is None else seconds(ttl), is_bound=True)
        try:
            await lease.grant(info, retry_for=0)
            call.json(count=count, lease=lease.id, wait=duration_text(wait))
            return BarrierWait(await call.stream(), wait, lease)
        except BaseException:
            lease.abandon()
            raise

    async def barrier(self, name: Data, **options: Unpack[ReadOptions]) -> BarrierView:
        """Returns a barrier with its participants."""
        call = self._daemon.call("GET", "/v1/barriers/", name)
        return await call.read(**options).answer(BarrierView)

    async def barriers(self) -> BarriersAnswer:
        """Returns all barriers that have participants."""
        return await self._all("barriers", "name", BarriersAnswer)

    async def leave_barrier(
        self, name: Data, place: int, **options: Unpack[WriteOptions]
    ) -> BarrierLeaveAnswer:
        """Removes the participant with this place number from a barrier, even another user's."""
        call = self._daemon.call("DELETE", "/v1/barriers/", name, place=place)
        return await call.write(**options).answer(BarrierLeaveAnswer)

    @opening
    async def register(
        self, key: Data, value: Data, *, ttl: Duration = 10, info: str | None = None
    ) -> AsyncRegistration:
        """Sets a key that ends with this process, and sets it again whenever it is missing.

        The key is deleted `ttl` after this process is paused or its host fails. A value that
        another process writes is left alone.
        """
        return await AsyncRegistration(self._daemon, key, value, seconds(ttl), info)._open()

    async def grant_lease(
        self,
        ttl: Duration | None = None,
        *,
        bind: Literal["none", "process"] = "none",
        pid: int | None = None,
        info: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> LeaseAnswer:
        """Grants a lease. Renew it with `keep_alive`, or bind it to this process or to `pid`."""
        call = self._daemon.call("POST", "/v1/leases")
        call.json(ttl=duration_text(ttl), bind=bind, pid=pid, info=info)
        return await call.write(**options).with_validity(LeaseAnswer)

    @opening
    async def grant_lease_of_connection(
        self, ttl: Duration | None = None, *, info: str | None = None
    ) -> AsyncStream[LeaseMessage]:
        """Grants a lease that ends with the returned stream, whose first message has its id."""
        call = self._daemon.call("POST", "/v1/leases")
        call.json(ttl=duration_text(ttl), bind="connection", info=info)
        return States(await call.stream(), _LEASE_STATES)

    async def keep_alive(self, lease: str, *, timeout: Duration | None = None) -> KeepaliveAnswer:
        """Renews a lease."""
        call = self._lease_call("POST", lease, "/keepalive").within(timeout, self._daemon.retry_for)
        return await call.with_validity(KeepaliveAnswer)

    async def revoke_lease(self, lease: str, **options: Unpack[WriteOptions]) -> RevokeAnswer:
        """Ends a lease and deletes its keys, in one revision."""
        return await self._lease_call("DELETE", lease).write(**options).answer(RevokeAnswer)

    async def lease(self, lease: str, **options: Unpack[ReadOptions]) -> LeaseView:
        """Returns a lease with its keys. Only the node that renews it knows its validity."""
        return await self._lease_call("GET", lease).read(**options).with_validity(LeaseView)

    async def leases(self) -> LeasesAnswer:
        """Returns all leases, without their keys."""
        return await self._all("leases", "lease", LeasesAnswer)

    async def first_leases(self, limit: int) -> LeasesAnswer:
        """Returns the first leases, as this node has applied them. Needs no leader."""
        return await self._first("leases", limit).nearest(LeasesAnswer)

    @opening
    async def lease_events(self, lease: str) -> AsyncStream[LeaseMessage]:
        """Delivers the states of a lease, until it is lost or the daemon stops."""
        return States(await self._lease_call("GET", lease, "/events").stream(), _LEASE_STATES)

    def _lease_call(self, method: str, lease: str, rest: str = "") -> Call:
        return self._daemon.call(method, f"/v1/leases/{quote(lease, safe='')}{rest}")

    def _first(self, things: str, limit: int) -> Call:
        return self._daemon.call("GET", f"/v1/{things}", limit=limit)

    async def _all(self, things: str, ordered_by: str, kind: type[Page]) -> Page:
        page = await self._daemon.call("GET", f"/v1/{things}").answer(kind)
        found = getattr(page, things)
        while page.more and getattr(page, things):
            after = getattr(found[-1], ordered_by)
            page = await self._daemon.call("GET", f"/v1/{things}", start_after=after).answer(kind)
            found += getattr(page, things)
        return replace(page, **{things: found})
