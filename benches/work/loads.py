"""The kinds of work that are counted.

Each load is a generator. It prepares its clients, and then yields the number of operations that it
has completed after each pass. The first pass warms the daemons up, and is not counted.
"""

import json
import time
from collections.abc import Callable, Iterator
from functools import partial

from cluster import Cluster, Daemon
from connection import TIMEOUT_SECONDS, Connection, Failure

Passes = Iterator[int]

BATCH = 64
KEYS = 2_560
VALUE = b"v" * 256
# Operations in one pass of a load with a single client.
LONE_OPERATIONS = 320


def _at_once(clients: list[Connection], method: str, targets: list[str], body: bytes) -> None:
    for client, target in zip(clients, targets, strict=True):
        client.send(method, target, body)
    for client in clients:
        client.receive()


def _each_key(clients: list[Connection], keys: int, method: str, body: bytes = b"") -> None:
    targets = [f"/v1/kv/bench/{key}" for key in range(keys)]
    for first in range(0, keys, len(clients)):
        _at_once(clients, method, targets[first : first + len(clients)], body)


def _put(daemon: Daemon, batch: int, keys: int) -> Passes:
    clients = [daemon.connect() for _ in range(batch)]
    while True:
        _each_key(clients, keys, "PUT", VALUE)

        # Each put makes a version that must be compacted. The leader would do that by its clock.
        revision = clients[0].call("GET", "/v1/status")["revision"]
        clients[0].call("POST", "/v1/compact", json.dumps({"revision": revision}).encode())
        yield keys


def lone_put(cluster: Cluster) -> Passes:
    return _put(cluster.leader, 1, LONE_OPERATIONS)


def batched_put(cluster: Cluster) -> Passes:
    return _put(cluster.followers[0], BATCH, KEYS)


def read(batch: int, keys: int, cluster: Cluster) -> Passes:
    _each_key([cluster.leader.connect() for _ in range(BATCH)], keys, "PUT", VALUE)
    clients = [cluster.followers[0].connect() for _ in range(batch)]
    while True:
        _each_key(clients, keys, "GET")
        yield keys


def _repeat(operation: Callable[[], object]) -> Passes:
    while True:
        for _ in range(LONE_OPERATIONS):
            operation()
        yield LONE_OPERATIONS


def _grant(client: Connection) -> str:
    return str(client.call("POST", "/v1/leases", b'{"ttl":"1h","bind":"none"}')["lease"])


def keepalive(cluster: Cluster) -> Passes:
    client = cluster.followers[0].connect()
    target = f"/v1/leases/{_grant(client)}/keepalive"
    return _repeat(lambda: client.call("POST", target))


def lead(cluster: Cluster) -> Passes:
    client = cluster.followers[0].connect()
    return _repeat(lambda: client.call("POST", "/v1/lead/bench?for=60s&id=a"))


def lock_cycle(cluster: Cluster) -> Passes:
    client = cluster.followers[0].connect()
    request = json.dumps({"lease": _grant(client)}).encode()

    def acquire_and_release() -> None:
        token = client.call("POST", "/v1/locks/bench", request)["token"]
        client.call("DELETE", f"/v1/locks/bench?token={token}")

    return _repeat(acquire_and_release)


def watch_event(cluster: Cluster) -> Passes:
    def expect(watcher: Connection, kind: str) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        message = watcher.next_message()
        # A watch reports its progress when it is idle, as it is between two passes.
        while message["type"] == "progress" and time.monotonic() < deadline:
            message = watcher.next_message()
        if message["type"] != kind:
            raise Failure(f"a watch sent {message} instead of a message of type {kind}")

    watchers = [cluster.followers[0].connect() for _ in range(BATCH)]
    for watcher in watchers:
        watcher.send("GET", "/v1/watch?key=bench")
        watcher.receive()
        while watcher.next_message()["type"] != "synced":
            pass

    writer = cluster.leader.connect()
    while True:
        for _ in range(LONE_OPERATIONS):
            writer.call("PUT", "/v1/kv/bench", VALUE)
            for watcher in watchers:
                expect(watcher, "changes")
        yield LONE_OPERATIONS * len(watchers)


LOADS: dict[str, Callable[[Cluster], Passes]] = {
    "put, alone": lone_put,
    "put, 64 at once": batched_put,
    "read, alone": partial(read, 1, LONE_OPERATIONS),
    "read, 64 at once": partial(read, BATCH, KEYS),
    "keepalive": keepalive,
    "lock and unlock": lock_cycle,
    "watch event, 64 watchers": watch_event,
    "lead": lead,
}
