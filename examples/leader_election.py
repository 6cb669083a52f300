#!/usr/bin/env python3
"""Several copies of a worker run, and only one works.

    pip install ./clients/python
    QUORUMD_SOCKET=/run/quorumd/quorumd.sock examples/leader_election.py reports alice

The worker continues while its daemon restarts. Another copy takes over at once if this one exits,
and after TTL seconds if it is paused or killed.
"""

import os
import signal
import sys
import time

import quorumd

STEP = 1  # The longest time, in seconds, that one step of the work takes.


def lead(client: quorumd.Client, election: str, me: str, ttl: int) -> None:
    """Waits for its turn, and works while no other copy can lead before the next step has ended."""
    # Without `outlives_process` the daemon renews the lease, so that a killed process is replaced
    # at once, and a paused one never.
    with client.campaign(election, me, ttl=ttl, outlives_process=True) as place:
        for turn in place:
            print(f"{me} waits, position {turn.position}", flush=True)
        with place.held() as hold:
            while True:
                hold.check(STEP)
                if not work(me, hold.token):
                    return


def work(me: str, token: int) -> bool:
    """One step. This process can be paused in the middle of it, so register the token with your
    database before you read, and send it with each write: docs/guarantees.md#fencing-tokens.
    Returns False if the database refuses the token."""
    begin = time.time()
    time.sleep(STEP / 4)
    print(f"{me} worked from {begin:.3f} to {time.time():.3f} with token {token}", flush=True)
    return True


def main(election: str = "reports", me: str = f"pid-{os.getpid()}") -> None:
    ttl = os.environ.get("TTL", "10")
    if not ttl.isdecimal() or int(ttl) < 3 * STEP:
        sys.exit(f"TTL={ttl} must be a number of seconds, and at least {3 * STEP}")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit())  # Leaves `with`, which lets the next copy in.
    client = quorumd.Client()
    while True:
        try:
            lead(client, election, me, int(ttl))
        except quorumd.Error as error:
            if not (error.is_transient or isinstance(error, quorumd.HoldLost)):
                sys.exit(str(error))
            print(f"{me} does not lead, tries again: {error}", flush=True)
        time.sleep(1)


main(*sys.argv[1:3])
