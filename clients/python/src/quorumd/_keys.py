"""Requests that read, write, list and watch keys, and transactions."""

from __future__ import annotations

import builtins
from collections.abc import Iterable
from typing import TYPE_CHECKING, Literal

from ._call import Daemon, ReadOptions, WriteOptions
from ._codec import Data, Duration, Json, seconds, target, to_bytes
from ._errors import Invalid, Problem
from ._fence import Fence, fence_query
from ._stream import AsyncStream, opening
from ._txn import Compare, TxnOperation
from ._wait import NEVER
from ._watch import AsyncWatch, KeyWatch, Mirroring
from .messages import (
    CompactAnswer,
    DeleteAnswer,
    KeyChange,
    ListAnswer,
    LogAnswer,
    Mirror,
    PutAnswer,
    Record,
    TxnAnswer,
    Undone,
    WatchMessage,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack


class KeyRequests:
    _daemon: Daemon

    async def get(
        self, key: Data, *, revision: int | None = None, **options: Unpack[ReadOptions]
    ) -> Record | None:
        """Returns a key as it is now or was at `revision`, or None if it does not exist."""
        call = self._daemon.call("GET", "/v1/kv/", key, revision=revision).read(**options)
        call.headers["accept"] = "application/json"
        try:
            return await call.answer(Record)
        except Problem as error:
            if error.code != "key_not_found":
                raise
            return None

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: str | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        fence: Fence | None = None,
        **options: Unpack[WriteOptions],
    ) -> PutAnswer:
        """Sets a key. With `lease`, the key is deleted when that lease ends.

        Raises `PreconditionFailed` if the key exists despite `if_absent`, or if its `mod_revision`
        is not `if_revision`. Raises `LockNotHeld` unless `fence` holds, as do `delete` and `txn`.
        """
        call = self._daemon.call("PUT", "/v1/kv/", key, lease=lease, **fence_query(fence))
        call.body = to_bytes(value)
        if if_absent:
            call.headers["if-none-match"] = "*"
        return await call.if_revision(if_revision).write(**options).answer(PutAnswer)

    async def delete(
        self,
        key: Data,
        *,
        if_revision: int | None = None,
        fence: Fence | None = None,
        **options: Unpack[WriteOptions],
    ) -> DeleteAnswer:
        """Deletes a key. If it does not exist, `deleted` is 0 in the response."""
        call = self._daemon.call("DELETE", "/v1/kv/", key, **fence_query(fence))
        return await call.if_revision(if_revision).write(**options).answer(DeleteAnswer)

    async def delete_prefix(self, prefix: Data, **options: Unpack[WriteOptions]) -> DeleteAnswer:
        """Deletes every key that begins with `prefix`, 1,000 in each revision."""
        if not to_bytes(prefix):
            raise Invalid("an empty prefix matches every key: use delete_all for that")
        call = self._daemon.call("DELETE", "/v1/kv", prefix=to_bytes(prefix))
        return await call.write(**options).answer(DeleteAnswer)

    async def delete_all(self, **options: Unpack[WriteOptions]) -> DeleteAnswer:
        """Deletes every key that the caller may delete, 1,000 in each revision."""
        call = self._daemon.call("DELETE", "/v1/kv", prefix="", all=True)
        return await call.write(**options).answer(DeleteAnswer)

    async def list(
        self,
        prefix: Data = "",
        *,
        limit: int | None = None,
        start_after: Data | None = None,
        keys_only: bool = False,
        count_only: bool = False,
        revision: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> ListAnswer:
        """Returns a page of the keys that begin with `prefix`, in byte order."""
        call = self._daemon.call(
            "GET",
            "/v1/kv",
            prefix=to_bytes(prefix),
            limit=limit,
            start_after=start_after,
            keys_only=keys_only,
            count_only=count_only,
            revision=revision,
        )
        return await call.read(**options).answer(ListAnswer)

    async def list_all(
        self,
        prefix: Data = "",
        *,
        keys_only: bool = False,
        revision: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> builtins.list[Record]:
        """Returns every key that begins with `prefix`, as of one revision."""
        records: builtins.list[Record] = []
        while True:
            after = records[-1].key if records else None
            page = await self.list(
                prefix, start_after=after, keys_only=keys_only, revision=revision, **options
            )
            records += page.keys
            revision = revision or page.revision
            if not (page.more and page.keys):
                return records

    async def txn(
        self,
        compares: Iterable[Compare] = (),
        then: Iterable[TxnOperation] = (),
        or_else: Iterable[TxnOperation] = (),
        *,
        fence: Fence | None = None,
        **options: Unpack[WriteOptions],
    ) -> TxnAnswer:
        """Executes `then` if all comparisons hold, and otherwise `or_else`, in one revision."""
        compares = tuple(compares)
        if any(isinstance(it, Fence) and not isinstance(it, Compare) for it in compares):
            raise Invalid("a Fence is not a comparison: pass it as `fence=`")

        request = {
            "if": [compare._json() for compare in compares],
            "then": [operation._json() for operation in then],
            "else": [operation._json() for operation in or_else],
        }
        call = self._daemon.call("POST", "/v1/txn", **fence_query(fence)).json(**request)
        return await call.write(**options).answer(TxnAnswer)

    async def log(
        self,
        key: Data,
        *,
        limit: int | None = None,
        revision: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> LogAnswer:
        """Returns the last changes of a key, up to `revision`, with their user, node and time."""
        call = self._daemon.call("GET", "/v1/log/", key, limit=limit, revision=revision)
        return await call.read(**options).answer(LogAnswer)

    async def undo(
        self,
        key: Data,
        *,
        to: int | None = None,
        no_lease: bool = False,
        **options: Unpack[WriteOptions],
    ) -> Undone | None:
        """Makes a key what it was before its last change, or at revision `to`, by a new change.

        Returns None if that is not remembered. Raises `PreconditionFailed` if the key changes
        meanwhile, and `LeaseNotFound` if its former lease has ended, unless `no_lease` is set.
        """
        limits = ReadOptions(timeout=options.get("timeout"), retry_for=options.get("retry_for"))

        async def change_at(revision: int | None) -> KeyChange | None:
            log = await self.log(key, limit=1, revision=revision, **limits)
            return log.changes[0] if log.changes else None

        if not (last := await change_at(None)):
            return None
        former = None
        if to is not None or last.kind != "create":
            former = await change_at(last.revision - 1 if to is None else to)
            if not former:
                return None
        present = 0 if last.value is None else last.revision
        if not former or former.value is None:
            deleted = await self.delete(key, if_revision=present, **options)
            return Undone(revision=deleted.revision, value_of=None)
        lease = None if no_lease else former.lease
        put = await self.put(key, former.value, lease=lease, if_revision=present, **options)
        return Undone(revision=put.revision, value_of=former.revision)

    async def forget(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        **options: Unpack[WriteOptions],
    ) -> CompactAnswer:
        """Removes the former values of a key or a prefix; an empty prefix means all keys.

        This compacts the history of other keys too, and is only for administrators.
        """
        kind, name = target(key, prefix)
        if kind == "key":
            call = self._daemon.call("DELETE", "/v1/log/", name)
        else:
            call = self._daemon.call("DELETE", "/v1/log", prefix=name, all=not name)
        return await call.write(**options).answer(CompactAnswer)

    @opening
    async def watch(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        initial: bool = False,
        consistency: Literal["linearizable", "local"] = "linearizable",
        from_revision: int | None = None,
        epoch: int | None = None,
        prev: bool = False,
        require_leader: bool = False,
    ) -> AsyncWatch[WatchMessage]:
        """Delivers every change of a key or a prefix once and in order, also across restarts.

        The watch begins with `from_revision` of `epoch`, or else with a snapshot if `initial` is
        set, or else with the next change. If the history lacks a change that is due, a watch with
        `initial` delivers `Resync` and a new snapshot, and any other raises `Compacted`. `prev`
        adds the previous records. With `require_leader`, a node without a leader interrupts it.

        A snapshot is as current as a read. A local one needs no leader, and is marked as `stale`.
        An agent refuses `consistency="local"`.
        """
        kind, name = target(key, prefix)
        query: Json = {kind: name, "prev": prev, "require_leader": require_leader}
        if consistency != "linearizable":
            query["consistency"] = consistency
        watch = KeyWatch(
            self._daemon, query, initial=initial, from_revision=from_revision, epoch=epoch
        )
        return await watch._open()

    @opening
    async def mirror(
        self,
        prefix: Data,
        *,
        stale_after: Duration | None = 10,
        consistency: Literal["linearizable", "local"] = "linearizable",
    ) -> AsyncStream[Mirror]:
        """Delivers all keys that begin with `prefix`: at once, and again after every change.

        The first state is as current as a read. With `consistency="local"`, it is this node's copy,
        with `stale` set, and the current state follows as soon as there is a leader.

        It repeats the last state with `stale` set when the daemon has been away or without a leader
        for `stale_after`, and later skips to the current state. With None, it does neither.
        """
        query = {"prefix": to_bytes(prefix), "require_leader": stale_after is not None}
        watch = KeyWatch(self._daemon, query, initial=True)
        patience = NEVER if stale_after is None else seconds(stale_after)
        if consistency == "linearizable":
            return Mirroring(await watch._open(), patience)

        # The watch connects at the second read, and then waits for as long as that takes.
        at = (await self.list(prefix, limit=1, consistency=consistency)).revision
        records = await self.list_all(prefix, revision=at, consistency=consistency)
        values = {record.key: record.value for record in records}
        return Mirroring(watch, patience, Mirror(revision=at, values=values))
