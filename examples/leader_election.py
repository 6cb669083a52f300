#!/usr/bin/env python3
"""Several copies of a worker run, and only one works. Standard library only.

    QUORUMD_SOCKET=/run/quorumd/quorumd.sock ./leader_election.py reports alice

The worker renews its lease between two steps of its work. It continues while its daemon restarts.
Another copy takes over at once if this one exits, and after TTL seconds if it hangs or is killed.
"""

import contextlib
import http.client
import json
import os
import signal
import socket
import sys
import time
import urllib.parse

SOCKET = os.environ.get("QUORUMD_SOCKET", "/run/quorumd/quorumd.sock")
STEP = 1  # The longest time, in seconds, that one step of the work takes.
TTL = os.environ.get("TTL", "10")
if not TTL.isdecimal() or (TTL := int(TTL)) < 3 * STEP:
    sys.exit(f"TTL={TTL} must be a number of seconds, and at least {3 * STEP}")
NO_ANSWER = (OSError, http.client.HTTPException, ValueError)


class Lost(Exception):
    """The lease, or its place in the election, has ended."""


class Daemon(http.client.HTTPConnection):
    """HTTP over the daemon's unix socket."""

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(SOCKET)


@contextlib.contextmanager
def request(method, path, body, timeout, accept):
    with contextlib.closing(Daemon("quorumd", timeout=timeout)) as daemon:
        daemon.request(method, path, body and json.dumps(body), {"Accept": accept})
        answer = daemon.getresponse()
        if answer.status >= 400:
            problem = json.load(answer)
            if problem["code"] == "lease_not_found":
                raise Lost(problem["detail"])
            if answer.status == 429 or answer.status >= 500:
                raise ConnectionError(problem["detail"])
            sys.exit(problem["detail"])  # Trying again would not help.
        yield answer


def ask(method, path, body=None):
    with request(method, path, body, 1, "application/json") as answer:
        return json.load(answer)


def now():
    return time.clock_gettime(time.CLOCK_BOOTTIME)  # Also counts while the host sleeps.


def renew(lease):
    """Returns the time until which the lease is certainly valid."""
    before = now()  # The answer may be old when it is read, so its time counts from here.
    return before + ask("POST", f"/v1/leases/{lease}/keepalive")["valid_for_ms"] / 1000


def campaign(election, me, lease):
    """Waits until this worker leads, and returns its token. It leads until the lease ends."""
    body, position = {"lease": lease, "value": me}, None
    with request("POST", election, body, TTL, "application/x-ndjson") as stream:
        for message in map(json.loads, stream):
            if message["state"] in ("leader", "at_risk"):
                return message["token"]
            if message["state"] in ("lost", "error"):
                raise Lost(message.get("reason") or message["detail"])
            if message["state"] == "waiting" and message["position"] != position:
                position = message["position"]
                print(f"{me} waits, position {position}", flush=True)
            with contextlib.suppress(*NO_ANSWER):
                renew(lease)  # `waiting` arrives at least three times within TTL.
    raise Lost("the stream has ended")


def lead(election, me, lease, token):
    """Works while no other copy can lead before the next step has ended."""
    until = 0
    while True:
        with contextlib.suppress(*NO_ANSWER):  # The last answer is still valid then.
            renewed = renew(lease)
            if (ask("GET", election)["leader"] or {}).get("token") != token:
                raise Lost("somebody has released the token")
            until = renewed
        if now() + STEP > until:
            raise Lost("the lease could not be renewed in time")
        if not work(me, token):
            raise Lost("the database has refused the token")


def work(me, token):
    """One step. This process can be paused in the middle of it, so register the token with your
    database before you read, and send it with each write: docs/guarantees.md#fencing-tokens.
    Returns False if the database refuses the token."""
    begin = time.time()
    time.sleep(STEP / 4)
    print(f"{me} worked from {begin:.3f} to {time.time():.3f} with token {token}", flush=True)
    return True


def main(name="reports", me=f"pid-{os.getpid()}"):
    election = "/v1/elections/" + urllib.parse.quote(os.fsencode(name), safe="")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit())
    while True:
        try:
            lease = ask("POST", "/v1/leases", {"ttl": f"{TTL}s"})["lease"]
            try:
                lead(election, me, lease, campaign(election, me, lease))
            finally:
                # This lets the next copy in, so the work must have stopped by now.
                with contextlib.suppress(Lost, *NO_ANSWER):
                    ask("DELETE", f"/v1/leases/{lease}")
        except (Lost, *NO_ANSWER) as error:
            print(f"{me} does not lead, tries again: {error}", flush=True)
            time.sleep(1)


main(*sys.argv[1:3])
