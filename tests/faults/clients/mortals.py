"""Takes a timed lock and leads in steps, from processes that send `pid`, fork and die.

Each turn has a new caller. It or its child may extend the lock or request a step under the same id.
Neither releases anything. Or a twin, which is no descendant, uses that id by mistake. The main
process outlives them all, and observes when their queue entry ends.
../checks/mortals.rs judges the events. The arguments are the names of the lock and the election.
"""

import contextlib
import json
import os
import random
import signal
import socket
import struct
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from history import now, record

SECOND = 1_000_000
# The rate of the slowest clock that a fault gives to a daemon.
RATE_MIN = 0.91
AGENT = os.environ.get("FAULTS_AGENT")


class Response(NamedTuple):
    """`status` is 0 if there was no response. `daemon` is the id of the process that responded."""

    status: int
    body: dict[str, Any]
    daemon: int


def send(line: str) -> Response:
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(30)
            connection.connect(AGENT or os.environ["QUORUMD_SOCKET"])
            peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            connection.sendall(f"{line} HTTP/1.1\r\nHost: q\r\nConnection: close\r\n\r\n".encode())
            head, body = connection.makefile("rb").read().split(b"\r\n\r\n", 1)
            return Response(int(head.split()[1]), json.loads(body), struct.unpack("3i", peer)[0])
    except (OSError, ValueError):
        return Response(0, {}, 0)


def slowest_rate(daemon: int) -> float:
    """Returns the rate of a daemon's slowest clock, which a real kernel gives its callers too."""
    try:
        environment = Path(f"/proc/{daemon}/environ").read_bytes()
        return min(1, 1 + int(environment.split(b"SLEW_PERCENT=")[1].split(b"\0")[0]) / 100)
    except (OSError, IndexError):
        return 1


def die(*_: object) -> None:
    record("ending", process=os.getpid())
    os.kill(os.getpid(), signal.SIGKILL)


def live(life: Callable[[], None]) -> None:
    try:
        life()
    except Exception:
        record("crashed", detail=traceback.format_exc())
    die()


def fork(life: Callable[[], None]) -> int:
    child = os.fork()
    if child == 0:
        live(life)
    return child


class Turn:
    """One queue entry, with the processes that use it."""

    def __init__(self, status: Response) -> None:
        self.is_lock = random.random() < 0.5
        self.name = sys.argv[1 if self.is_lock else 2]
        self.id = random.getrandbits(64)
        self.daemon = status.daemon
        self.token: int | None = None
        self.has_twin = not self.is_lock and random.random() < 0.3

    def run(self) -> None:
        reader, writer = os.pipe()
        fork(lambda: self.call(writer))
        os.close(writer)
        with open(reader) as pipe:
            report = pipe.readline()
        if report:
            self.token, *processes = json.loads(report)
            self.observe([*processes, fork(self.intrude)] if self.has_twin else processes)

    def call(self, pipe: int) -> None:
        """Waits for a grant, and writes its token and the ids of its users to the pipe."""
        caller = os.getpid()
        # Some callers die in the queue, or just when their turn comes.
        signal.signal(signal.SIGALRM, die)
        signal.setitimer(signal.ITIMER_REAL, random.choice([random.uniform(0.001, 2), 30, 30, 30]))
        pid = caller if self.has_twin else random.choice([caller] * 7 + [None])
        while self.request(pid, "&wait=20s") != 200:
            time.sleep(0.2)
        signal.setitimer(signal.ITIMER_REAL, 0)

        has_child = not self.has_twin and random.random() < 0.4
        children = [fork(lambda: self.extend(caller))] if has_child else []
        # A fault may have killed the observer.
        with contextlib.suppress(BrokenPipeError):
            os.write(pipe, f"{[self.token, caller, *children]}\n".encode())
        # The exit of a child must not end the grant of its parent.
        if children and random.random() < 0.7:
            time.sleep(5)
        if not children and not self.has_twin and random.random() < 0.5:
            signal.setitimer(signal.ITIMER_REAL, random.choice([random.uniform(0.001, 0.02), 0]))
            record("extending", name=self.name, token=self.token, is_owned=True)
            status = self.request(pid, f"&token={self.token}" if self.is_lock else "")
            if status != 200 and self.is_lock:
                over_by = now() + int(7 * SECOND / RATE_MIN)
                record("not_extended", name=self.name, token=self.token, over_by=over_by)
        work()

    def extend(self, parent: int) -> None:
        time.sleep(random.uniform(0, 0.3))
        record("extending", name=self.name, token=self.token)
        pid = random.choice([os.getpid()] * 3 + [parent, None])
        self.request(pid, f"&token={self.token}" if self.is_lock else "")
        work()

    def intrude(self) -> None:
        """Requests a step under the caller's id, or sends its DELETE."""
        time.sleep(random.uniform(0, 1))
        token = self.token
        if random.random() < 0.4:
            is_served = send(f"DELETE /v1/lead/{self.name}?id={self.id}").body.get("released")
        else:
            record("extending", name=self.name, token=token)
            status = self.request(random.choice([os.getpid(), None]), "")
            is_served = status == 200 and self.token == token
        if is_served:
            record("twin_served", name=self.name, token=token, process=os.getpid())

    def request(self, pid: int | None, parameters: str) -> int:
        """Requests a grant, records it, and returns the status."""
        # Only a long grant ends seconds after its process, and a second before its lease.
        millis = random.randint(5_000, 7_000) if random.random() < 0.7 else random.randint(100, 900)
        target = f"locks/{self.name}?" if self.is_lock else f"lead/{self.name}?id={self.id}&"
        named = f"&pid={pid}" if pid else ""
        sent = now()
        status, granted, daemon = send(f"POST /v1/{target}for={millis}ms{parameters}{named}")
        if status != 200:
            return status

        millisecond = 1_000 / slowest_rate(daemon)
        until_ms = granted.get("until_ms", millis)
        # The daemon counts from the arrival of the request, which a busy machine delays.
        left_ms = until_ms if self.token else millis
        # An agent's member is unknown, and so is the rate of its clock.
        left = left_ms * (1_000 / RATE_MIN if AGENT else millisecond)
        self.token = granted["token"]
        record(
            "mortal_grant",
            name=self.name,
            token=self.token,
            until=sent + int(until_ms * millisecond),
            over_by=now() + int(left) if self.is_lock else None,
            process=pid if granted.get("watches_pid") else None,
        )
        return status

    def observe(self, processes: list[int]) -> None:
        """Probes until the queue entry has ended, or a restart has left it to its lease."""
        is_owned = len(processes) == 1
        # A change of members does so too, and no caller can see one.
        if AGENT and not is_owned:
            return
        last = self.daemon
        end = now() + 20 * SECOND
        while now() < end:
            for process in [it for it in processes if not os.path.exists(f"/proc/{it}")]:
                processes.remove(process)
                record("exited", process=process)

            sent = now()
            written = send("PUT /v1/kv/probe")
            status, queue, daemon = send(
                f"GET /v1/{'locks' if self.is_lock else 'elections'}/{self.name}"
            )
            was_down, last = daemon != last, daemon
            if was_down and not is_owned:
                return

            found = "failure"
            if written.status in (200, 201) and status == 200 and not was_down:
                holders = queue["holders"] if self.is_lock else [queue["leader"]]
                tokens = [holder["token"] for holder in holders if holder]
                found = "held" if self.token in tokens else "ended"
            record(
                "probed",
                name=self.name,
                token=self.token,
                sent=sent,
                found=found,
                has_restarted=daemon != self.daemon,
            )
            if found == "ended":
                return
            time.sleep(0.1)


def work() -> None:
    """Most processes die early in a long grant. The others outlive their grant and its lease."""
    time.sleep(random.uniform(0, 1.5) if random.random() < 0.85 else 12)


def take_turns() -> None:
    # The kernel then reaps the callers, so that they disappear from /proc.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        time.sleep(random.uniform(0.2, 1))
        status = send("GET /v1/status")
        if status.status == 200:
            Turn(status).run()


if __name__ == "__main__":
    live(take_turns)
