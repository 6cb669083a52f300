"""Calls the Python library for the benchmark.

Each line of the input is a JSON list of a method and its arguments, and gets one line with the
result. `over_http.Http` describes the methods.
"""

import json
import sys
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import quorumd

LONG_SECONDS = 600
WAITERS_MAX = 10_000


def _texts(values: Mapping[str, bytes]) -> dict[str, str]:
    return {key: value.decode() for key, value in values.items()}


def _next_of(watch: Iterator[object], *kinds: type) -> Any:
    return next(message for message in watch if isinstance(message, kinds))


class Methods:
    def __init__(self, socket: str) -> None:
        self._client = quorumd.Client(socket, timeout=60)
        self._watches: list[Iterator[object]] = []
        self._registrations: list[quorumd.Registration] = []
        self._locks: list[quorumd.TimedLock] = []
        self._candidates: dict[str, quorumd.Candidate] = {}
        self._threads = ThreadPoolExecutor(WAITERS_MAX)
        self._waiters: list[Future[int]] = []

    def put(self, key: str, value: str) -> None:
        self._client.put(key, value)

    def get(self, key: str) -> str | None:
        record = self._client.get(key)
        return record.text if record else None

    def delete(self, key: str) -> None:
        self._client.delete(key)

    def create_all(self, pairs: dict[str, str]) -> bool:
        compares = [quorumd.Compare(key, "version", "==", 0) for key in pairs]
        return self._client.txn(compares, [quorumd.Put(*pair) for pair in pairs.items()]).succeeded

    def list_keys(self, prefix: str) -> dict[str, str]:
        return {record.key: record.text for record in self._client.list_all(prefix)}

    def delete_prefix(self, prefix: str) -> int:
        return self._client.delete_prefix(prefix).deleted

    def history(self, key: str, limit: int) -> list[str]:
        return [(it.value or b"").decode() for it in self._client.log(key, limit=limit).changes]

    def undo(self, key: str) -> None:
        self._client.undo(key)

    def forget(self, prefix: str) -> None:
        self._client.forget(prefix=prefix)

    def watch(self, prefix: str) -> dict[str, str]:
        watch = self._client.watch(prefix=prefix, initial=True)
        self._watches.append(watch)
        pairs: dict[str, str] = {}
        while isinstance(
            part := _next_of(watch, quorumd.Snapshot, quorumd.Synced), quorumd.Snapshot
        ):
            pairs |= {record.key: record.text for record in part.keys}
        return pairs

    def next_changes(self) -> list[list[str]]:
        events = (it for watch in self._watches for it in _next_of(watch, quorumd.Changes).events)
        return [[event.key, event.text] for event in events]

    def mirror(self, prefix: str) -> dict[str, str]:
        self._mirror = self._client.mirror(prefix)
        return _texts(next(self._mirror).values)

    def next_mirrored(self, key: str) -> str:
        return next(self._mirror).values[key].decode()

    def grant(self) -> str:
        return self._client.grant_lease(LONG_SECONDS).lease

    def keep_alive(self, lease: str) -> None:
        self._client.keep_alive(lease)

    def revoke(self, lease: str) -> None:
        self._client.revoke_lease(lease)

    def leases(self) -> list[str]:
        return [view.lease for view in self._client.leases().leases]

    def register(self, key: str, value: str) -> None:
        self._registrations.append(self._client.register(key, value, ttl=LONG_SECONDS))

    def unregister_all(self) -> None:
        for registration in self._registrations:
            registration.close()

    def lock_for(self, name: str) -> int:
        self._locks.append(self._client.lock_for(name, LONG_SECONDS))
        return self._locks[-1].token

    def unlock_all(self) -> None:
        for lock in self._locks:
            lock.release()

    def lock(self, name: str) -> int:
        """Runs an empty function under a lock, and returns its token."""
        with self._client.lock(name, ttl=LONG_SECONDS) as hold:
            return hold.token

    def lead(self, name: str) -> int:
        """Runs an empty function as a leader, and returns its token."""
        with self._client.candidate(name) as candidate, candidate.lead(grace=1) as leadership:
            return leadership.token

    def locks(self) -> list[str]:
        return [view.name for view in self._client.locks().locks]

    def step(self, name: str, candidate: str) -> int | None:
        if candidate not in self._candidates:
            self._candidates[candidate] = self._client.candidate(name)
        step = self._candidates[candidate].step(LONG_SECONDS)
        return step.token if step else None

    def leave_all(self) -> None:
        for candidate in self._candidates.values():
            candidate.leave()

    def join(self, kind: str, name: str, count: int) -> None:
        self._waiters.append(self._threads.submit(self._take_turn, kind, name, count))

    def _take_turn(self, kind: str, name: str, count: int) -> int:
        if kind == "barriers":
            return self._client.wait_at_barrier(name, count, ttl=LONG_SECONDS)
        if kind == "elections":
            hold = self._client.lead(name, ttl=LONG_SECONDS)
        else:
            hold = self._client.lock(name, slots=count, ttl=LONG_SECONDS)
        hold.release()
        return hold.token

    def turns(self) -> list[int]:
        return [waiter.result() for waiter in self._waiters]

    def backup(self, path: str) -> None:
        with Path(path).open("wb") as file:
            file.writelines(self._client.backup())

    def restore(self, path: str) -> None:
        with Path(path).open("rb") as file:
            self._client.restore(file)


methods = Methods(sys.argv[1])
for line in sys.stdin:
    method, *arguments = json.loads(line)
    print(json.dumps(getattr(methods, method)(*arguments)), flush=True)
