"""Starts processes that take grants of an hour with `pid`, and are killed at random moments.

The arguments are their number, the fewest seconds over which they start, and a seed. This process
keeps a lock and a step of its own. It prints a line when it has them, starts the victims after a
line of input, and prints how many of them saw a grant. ../killed.rs judges what is left.
"""

import mmap
import os
import random
import signal
import sys
import time
from collections.abc import Iterator

from mortals import send

HOST = os.environ["FAULTS_HOST"]
# A slow machine takes longer, because victims that die in a backlog would test little.
LIVING_MAX = 30


def use(name: str) -> Iterator[bool]:
    """Acquires, extends and releases a few times. Yields whether each request was granted."""
    is_lock = random.random() < 0.7
    target = f"/v1/locks/{name}?" if is_lock else f"/v1/lead/{name}?id={os.getpid()}&"
    token = ""
    requests = random.randint(1, 3)
    fatal = random.randrange(requests)
    # The earlier requests may hang in a partition.
    signal.setitimer(signal.ITIMER_REAL, random.uniform(1, 3))
    for number in range(requests):
        if number == fatal:
            # Without a handler, this signal kills as abruptly as SIGKILL. Short times end during a
            # request, and long ones span a restart of the sidecar.
            signal.setitimer(signal.ITIMER_REAL, 0.001 * 3_000 ** random.random())
        if token and random.random() < 0.4:
            send(f"DELETE {target}{token if is_lock else ''}".rstrip("&"))
            token = ""

        rest = token if token and is_lock else random.choice(["wait=0s", "wait=2s"])
        status, granted, _ = send(f"POST {target}for=1h&pid={os.getpid()}&{rest}")
        if status == 200:
            token = f"token={granted['token']}"
        yield status == 200


def main() -> None:
    count, seconds, seed = map(int, sys.argv[1:])
    for target in f"locks/survivor-{HOST}?", f"lead/survivor-{HOST}?id={os.getpid()}&":
        while send(f"POST /v1/{target}for=1h&pid={os.getpid()}").status != 200:
            time.sleep(0.2)
    print(flush=True)
    input()

    saw_grant = mmap.mmap(-1, count)
    living = 0
    began = time.monotonic()
    for number in range(count):
        time.sleep(max(0, began + seconds * number / count - time.monotonic()))
        while send("GET /v1/status").status != 200:
            time.sleep(0.05)
        if os.fork() == 0:
            random.seed(f"{seed} {HOST} {number}")
            # Two victims share each name, so some die in the queue or just when their turn comes.
            for is_granted in use(f"victim-{HOST}-{number // 2}"):
                saw_grant[number] |= is_granted
            signal.pause()

        living += 1
        while living and reap(os.WNOHANG if living < LIVING_MAX else 0):
            living -= 1

    for _ in range(living):
        reap(0)
    print(sum(saw_grant[:]), flush=True)
    signal.pause()


def reap(options: int) -> bool:
    victim, status = os.waitpid(-1, options)
    assert not victim or os.WIFSIGNALED(status), "a victim has failed"
    return victim != 0


if __name__ == "__main__":
    main()
