"""Uses registers, the locks in its arguments and an election through the Python package.

It records the events of ../history.rs, as registers.rs, holders.rs and leaders.rs do.
"""

import contextlib
import os
import random
import sys
import threading
import time

from history import now, record

import quorumd

LONG_LOCKS = ["long-a", "long-b", "long-c"]
ELECTION = "short-ttl-python"
# Pairs of a grace and a TTL. Most TTLs are the smallest for their grace.
TIMES = [(0.066, 2), (0.5, 3), (0.9, 3), (2, 4.32)]


def use_registers(client: quorumd.Client) -> None:
    while True:
        call, key = f"python-{os.getpid()}-{now()}", f"register/{now() // 10_000_000}-0"
        is_read = random.random() < 0.5
        request = "read" if is_read else {"write": call}
        record("call", id=call, client="python", key=key, request=request)
        try:
            if is_read:
                found = client.get(key)
                record("return", id=call, response={"found": found.text if found else None})
            else:
                revision = client.put(key, call).revision
                record("return", id=call, response={"written": {"revision": revision}})
        except quorumd.Error as error:
            if error.applied == "no":
                record("return", id=call, response="not_applied")
        time.sleep(random.uniform(0.2, 0.4))


def keep(lock: str, hold: quorumd.Hold, *, is_bound: bool) -> None:
    end, valid_until = now() + random.randint(200_000, 3_000_000), 0
    if lock in LONG_LOCKS:
        end += random.randint(15, 60) * 1_000_000
    while now() < max(end, valid_until):
        before, remaining = now(), hold.remaining()
        until = before + int(remaining * 1e6)
        if remaining > 0 and until > valid_until + 20_000:
            valid_until = until
            record("valid", lock=lock, token=hold.token, until=until, is_bound=is_bound)
            if now() >= end:
                break
        time.sleep(0.15)
    record("releasing", lock=lock, token=hold.token)


def hold_locks(client: quorumd.Client, locks: list[str]) -> None:
    while True:
        time.sleep(random.uniform(0.5, 1))
        lock, ttl = random.choice(locks), random.randint(2, 5)
        is_bound = random.random() < 0.5
        with (
            contextlib.suppress(quorumd.Error),
            client.lock(lock, ttl=ttl, wait=15, outlives_process=not is_bound) as hold,
        ):
            keep(lock, hold, is_bound=is_bound)


def work_as_leader(client: quorumd.Client, leadership: quorumd.Leadership, grace: float) -> None:
    """Work that begins before a loss may take its whole grace."""
    token, is_bound = leadership.token, leadership.watches_pid
    end = now() + random.randint(1_000_000, 6_000_000)
    while True:
        # The process can be paused at any point, so it reads the clock before it checks.
        began = now()
        if leadership.lost(0):
            return

        until = began + int(grace * 1e6)
        record("valid", lock=ELECTION, token=token, until=until, is_bound=is_bound)

        # A turn does not end during an outage, in which the library must stop the work.
        if began >= end:
            with contextlib.suppress(quorumd.Error):
                client.get(ELECTION, timeout=0.3, retry_for=0)
                return
        time.sleep(0.04)


def lead_with_short_ttl(client: quorumd.Client) -> None:
    while True:
        time.sleep(random.uniform(0.5, 1))
        grace, ttl = random.choice(TIMES)
        candidate = random.choice([client, client.with_pid()]).candidate(ELECTION)
        with contextlib.suppress(quorumd.Error):
            with candidate.lead(grace=grace, ttl=ttl) as leadership:
                work_as_leader(client, leadership, grace)
            if random.random() < 0.5:
                record("releasing", lock=ELECTION, token=leadership.token)
                candidate.leave()


def crash(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    record("ending", process=os.getpid())
    os._exit(101)


if __name__ == "__main__":
    threading.excepthook = crash
    threading.Thread(target=use_registers, args=[quorumd.Client(retry_for=10)]).start()
    for locks in (sys.argv[1:], LONG_LOCKS):
        threading.Thread(target=hold_locks, args=[quorumd.Client(retry_for=10), locks]).start()
    sidecar = quorumd.Client(os.environ.get("FAULTS_AGENT"))
    threading.Thread(target=lead_with_short_ttl, args=[sidecar]).start()
    threading.Event().wait()
