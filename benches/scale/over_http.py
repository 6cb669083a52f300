"""The clients that are a part of the benchmark: for the HTTP API, and for etcd's JSON gateway."""

import base64
import json
import socket
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from threading import Thread
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from connection import TIMEOUT_SECONDS, Failure

T = TypeVar("T")

# No lease, lock or step ends by itself during a trial.
LONG_SECONDS = 600
LONG = f"{LONG_SECONDS}s"
TXN_OPERATIONS = 128


class Refused(Failure):
    """The response has status 409."""


def in_background(work: Callable[[], T]) -> Future[T]:
    """Unlike with a pool, a thread that is stuck cannot keep the benchmark from ending."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future


def creation(pairs: dict[str, str]) -> dict[str, Any]:
    """Returns a transaction that creates these keys unless one of them exists."""
    return {
        "if": [{"key": key, "field": "version", "op": "==", "value": 0} for key in pairs],
        "then": [{"put": {"key": key, "value": value}} for key, value in pairs.items()],
    }


def values_of(records: Iterable[Any]) -> dict[str, str]:
    return {record["key"]: record["value"] for record in records}


def read_snapshot(messages: Iterator[Any]) -> dict[str, str]:
    pairs: dict[str, str] = {}
    while (message := _next_of(messages, "snapshot", "synced"))["type"] == "snapshot":
        pairs |= values_of(message["keys"])
    return pairs


def read_change(messages: Iterator[Any]) -> list[str]:
    [event] = _next_of(messages, "changes")["events"]
    return [event["key"], event["value"]]


def _next_of(messages: Iterator[Any], *kinds: str) -> Any:
    for message in messages:
        if message["type"] in kinds:
            return message
        if message["type"] == "error":
            raise Failure(f"a watch sent {message}")
    raise Failure("a watch has ended")


class _Endpoint:
    def __init__(self, address: str, cleanup: ExitStack) -> None:
        self._address = address
        self._cleanup = cleanup
        self._connection = cleanup.enter_context(closing(self._connect()))
        self._watches: list[Iterator[Any]] = []
        self._waiters: list[Future[int]] = []

    def _connect(self) -> HTTPConnection:
        if self._address.startswith("http://"):
            return HTTPConnection(self._address.removeprefix("http://"), timeout=LONG_SECONDS)
        connection = HTTPConnection("q")
        # After a close, it would connect to the host of that name.
        connection.auto_open = 0
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(self._address)
        connection.sock.settimeout(LONG_SECONDS)
        return connection

    def _fetch(self, method: str, target: str, body: Any = None) -> bytes:
        return _send(self._connection, method, target, body, "*/*").read()

    def _call(self, method: str, target: str, body: Any = None) -> Any:
        return json.loads(self._fetch(method, target, body))

    def _stream(self, method: str, target: str, body: Any = None) -> Iterator[Any]:
        """Uses a new connection, and returns the response line by line."""
        connection = self._cleanup.enter_context(closing(self._connect()))
        return map(json.loads, _send(connection, method, target, body, "application/x-ndjson"))

    def turns(self) -> list[int]:
        """Waits for all callers of `join`, and returns their tokens in the order of arrival."""
        return [waiter.result() for waiter in self._waiters]


def _send(
    connection: HTTPConnection, method: str, target: str, body: Any, accept: str
) -> HTTPResponse:
    data = json.dumps(body).encode() if isinstance(body, dict) else body
    connection.request(method, target, data, {"accept": accept})
    response = connection.getresponse()
    if response.status >= 300:
        kind = Refused if response.status == 409 else Failure
        raise kind(f"{method} {target} returned {response.status}: {response.read().decode()}")
    return response


def _url(route: str, name: str = "", **query: object) -> str:
    path = f"{route}/{quote(name, safe='')}" if name else route
    return f"/v1/{path}?{urlencode(query, quote_via=quote)}"


class Http(_Endpoint):
    def __init__(self, address: str, cleanup: ExitStack) -> None:
        super().__init__(address, cleanup)
        self._locks: dict[str, int] = {}
        self._candidates: dict[tuple[str, str], None] = {}

    def put(self, key: str, value: str) -> None:
        self._call("PUT", _url("kv", key), value.encode())

    def get(self, key: str) -> str:
        return self._fetch("GET", _url("kv", key)).decode()

    def delete(self, key: str) -> None:
        self._call("DELETE", _url("kv", key))

    def create_all(self, pairs: dict[str, str]) -> bool:
        """Creates the keys in one transaction, and returns whether it has succeeded."""
        return bool(self._call("POST", "/v1/txn", creation(pairs))["succeeded"])

    def list_keys(self, prefix: str) -> dict[str, str]:
        return values_of(self._pages("kv", "keys", "key", prefix=prefix))

    def delete_prefix(self, prefix: str) -> int:
        return int(self._call("DELETE", _url("kv", prefix=prefix, timeout="1m"))["deleted"])

    def history(self, key: str, limit: int) -> list[str | None]:
        """Returns the values of a key, the newest first."""
        changes = self._call("GET", _url("log", key, limit=limit))["changes"]
        return [change.get("value") for change in changes]

    def forget(self, prefix: str) -> None:
        self._call("DELETE", _url("log", prefix=prefix, timeout="1m"))

    def watch(self, prefix: str) -> dict[str, str]:
        """Starts one more watch, and returns its snapshot."""
        self._watches.append(self._stream("GET", _url("watch", prefix=prefix, initial="true")))
        return read_snapshot(self._watches[-1])

    def next_changes(self) -> list[list[str]]:
        """Returns the next key and value of each watch."""
        return [read_change(watch) for watch in self._watches]

    def start_poll(self, prefix: str, after: int) -> Future[tuple[int, dict[str, str]]]:
        def poll() -> tuple[int, dict[str, str]]:
            page = self._call("GET", _url("kv", prefix=prefix, wait_after=after, timeout="1m"))
            return page["revision"], values_of(page["keys"])

        return in_background(poll)

    def grant(self) -> str:
        return str(self._call("POST", "/v1/leases", {"ttl": LONG})["lease"])

    def keep_alive(self, lease: str) -> None:
        self._call("POST", f"/v1/leases/{lease}/keepalive")

    def revoke(self, lease: str) -> None:
        self._call("DELETE", _url("leases", lease))

    def leases(self) -> list[str]:
        return [view["lease"] for view in self._pages("leases", "leases", "lease")]

    def lock_for(self, name: str) -> int:
        self._locks[name] = self._call("POST", _url("locks", name, **{"for": LONG}))["token"]
        return self._locks[name]

    def unlock_all(self) -> None:
        for name, token in self._locks.items():
            self._call("DELETE", _url("locks", name, token=token))

    def locks(self) -> list[str]:
        return [view["name"] for view in self._pages("locks", "locks", "name")]

    def step(self, name: str, candidate: str) -> int | None:
        """Returns the token, or nothing for a standby."""
        self._candidates[name, candidate] = None
        target = _url("lead", name, id=candidate, **{"for": LONG})
        try:
            return int(self._call("POST", target)["token"])
        except Refused:
            return None

    def leave_all(self) -> None:
        for name, candidate in self._candidates:
            self._call("DELETE", _url("lead", name, id=candidate))

    def join(self, kind: str, name: str, count: int) -> None:
        """Starts a caller that waits in a queue, and leaves as soon as it has its token.

        `count` is the number of slots of a lock, or of participants of a barrier.
        """
        # An agent binds no lease to a connection.
        body = _entry(kind, self.grant(), count)

        def take_turn() -> int:
            with ExitStack() as cleanup:
                own = Http(self._address, cleanup)
                for message in own._stream("POST", _url(kind, name), body):
                    if message["state"] in ("held", "leader", "ready"):
                        own.revoke(body["lease"])
                        return int(message["token"])
            raise Failure(f"a waiter got no token for {name}")

        self._waiters.append(in_background(take_turn))

    def services(self) -> list[str]:
        return [view["name"] for view in self._call("GET", "/v1/services")["services"]]

    def backup(self, path: str) -> None:
        Path(path).write_bytes(self._fetch("GET", "/v1/backup"))

    def restore(self, path: str) -> None:
        self._call("PUT", _url("backup", timeout="1m"), Path(path).read_bytes())

    # The remaining methods only prepare and observe trials.

    def revision(self) -> int:
        return int(self._call("GET", _url("kv", prefix="", limit=1))["revision"])

    def store(self, pairs: dict[str, str], lease: str | None = None) -> None:
        puts = [{"put": {"key": key, "value": it, "lease": lease}} for key, it in pairs.items()]
        for first in range(0, len(puts), TXN_OPERATIONS):
            self._call("POST", "/v1/txn", {"then": puts[first : first + TXN_OPERATIONS]})

    def acquire(self, kind: str, name: str, lease: str, slots: int) -> None:
        self._call("POST", _url(kind, name), _entry(kind, lease, slots))

    def arrivals(self, prefix: str) -> Iterator[None]:
        """Yields once for each key that is created from now on."""
        messages = self._stream("GET", _url("watch", prefix=prefix))

        def follow() -> Iterator[None]:
            idle_messages = 0
            for message in messages:
                events = message.get("events", [])
                # An idle watch sends a message every 10 s.
                idle_messages = 0 if events else idle_messages + 1
                if idle_messages > TIMEOUT_SECONDS / 10:
                    break
                yield from (None for event in events if event.get("version") == 1)
            raise Failure(f"a caller has not arrived in {prefix}")

        return follow()

    def _pages(self, route: str, field: str, order: str, **query: object) -> Iterator[Any]:
        while True:
            page = self._call("GET", _url(route, "", **query))
            yield from page[field]
            if not page["more"]:
                return
            query["start_after"] = page[field][-1][order]


def _entry(kind: str, lease: str, count: int) -> dict[str, Any]:
    fields: dict[str, Any] = {"locks": {"slots": count}, "barriers": {"count": count}}
    return {"lease": lease, **fields.get(kind, {})}


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def etcd_values(records: Iterable[Any]) -> dict[str, str]:
    """etcd's JSON has bytes in base64, and omits an empty value."""
    texts = ([base64.b64decode(it.get(name, "")) for name in ("key", "value")] for it in records)
    return {key.decode(): value.decode() for key, value in texts}


def _range(prefix: str) -> dict[str, str]:
    return {"key": _encode(prefix), "range_end": _encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


class Etcd(_Endpoint):
    def _post(self, route: str, **body: object) -> Any:
        return self._call("POST", f"/v3/{route}", body)

    def put(self, key: str, value: str) -> None:
        self._post("kv/put", key=_encode(key), value=_encode(value))

    def get(self, key: str) -> str:
        return etcd_values(self._post("kv/range", key=_encode(key))["kvs"])[key]

    def delete(self, key: str) -> None:
        self._post("kv/deleterange", key=_encode(key))

    def create_all(self, pairs: dict[str, str]) -> bool:
        records = [{"key": _encode(key), "value": _encode(value)} for key, value in pairs.items()]
        compare = [{"key": it["key"], "target": "VERSION", "version": 0} for it in records]
        success = [{"request_put": record} for record in records]
        return bool(self._post("kv/txn", compare=compare, success=success).get("succeeded"))

    def list_keys(self, prefix: str) -> dict[str, str]:
        return etcd_values(self._post("kv/range", **_range(prefix))["kvs"])

    def delete_prefix(self, prefix: str) -> int:
        return int(self._post("kv/deleterange", **_range(prefix))["deleted"])

    def watch(self, prefix: str) -> dict[str, str]:
        page = self._post("kv/range", **_range(prefix))
        request = {**_range(prefix), "start_revision": int(page["header"]["revision"]) + 1}
        messages = self._stream("POST", "/v3/watch", {"create_request": request})
        self._watches.append(event for it in messages for event in it["result"].get("events", []))
        return etcd_values(page["kvs"])

    def next_changes(self) -> list[list[str]]:
        return [list(etcd_values([next(watch)["kv"]]).popitem()) for watch in self._watches]

    def grant(self) -> str:
        return f"{int(self._post('lease/grant', TTL=LONG_SECONDS)['ID']):x}"

    def keep_alive(self, lease: str) -> None:
        if not self._post("lease/keepalive", ID=int(lease, 16))["result"].get("TTL"):
            raise Failure(f"lease {lease} was not renewed")

    def revoke(self, lease: str) -> None:
        self._post("lease/revoke", ID=int(lease, 16))

    def leases(self) -> list[str]:
        return [f"{int(view['ID']):x}" for view in self._post("lease/leases")["leases"]]

    def join(self, kind: str, name: str, count: int) -> None:
        lease = self.grant()
        route = "lock/lock" if kind == "locks" else "election/campaign"

        def take_turn() -> int:
            with ExitStack() as cleanup:
                own = Etcd(self._address, cleanup)
                response = own._post(route, name=_encode(name), lease=int(lease, 16))
                own.revoke(lease)
                return int(response["header"]["revision"])

        self._waiters.append(in_background(take_turn))
