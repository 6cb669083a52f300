#!/usr/bin/env python3
"""A leader that works for hours, without packages. Start several copies, and only one consumes.

QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock python3 examples/consumer/consumer.py
"""

import json
import os
import signal
import socket
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any

GRACE = 2  # The seconds that your work needs to stop.
RENEW_WITHIN = 4  # Covers the pause between renewals, an outage of 3 s, and a retry.


class Refused(HTTPException):
    """Status 409: it is not this copy's turn."""


def request(method: str, path: str) -> Any:
    with closing(HTTPConnection("q")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(5)
        connection.sock.connect(os.environ.get("QUORUMD_SOCKET", "/run/quorumd/quorumd.sock"))
        connection.request(method, path)
        response = connection.getresponse()
        body = json.load(response)
        if response.status != 200:
            kind = Refused if response.status == 409 else HTTPException
            raise kind(body["detail"])
        return body


def work(may_continue: Callable[[], bool], token: int) -> None:
    """Your work. One round and the clean-up must fit into GRACE. Send the token with each write."""
    while may_continue():
        print(f"{time.time() * 1000:.0f} consuming with token {token}", flush=True)
        time.sleep(0.5)
    time.sleep(0.2)  # Stands for your clean-up.
    print(f"{time.time() * 1000:.0f} stopped with token {token}", flush=True)


def lead(path: str, token: int, stop_at: float) -> None:
    """Runs the work, and renews the step until the work has ended or the leadership is lost."""
    ended = threading.Event()

    def leads() -> bool:
        return time.monotonic() < stop_at  # Becomes false even while a request hangs.

    def renew() -> None:
        nonlocal stop_at
        pause = 0.5
        while not ended.wait(pause) and leads():
            sent = time.monotonic()
            try:
                is_renewed = request("POST", path)["token"] == token  # wait would delay a 409.
            except Refused:
                is_renewed = False
            except (OSError, HTTPException):
                pause = 0.2
                continue
            stop_at = sent + RENEW_WITHIN if is_renewed and leads() else 0
            pause = 0.5

    renewer = threading.Thread(target=renew)
    renewer.start()
    try:
        work(lambda: leads() and not stopping.is_set(), token)
    finally:
        ended.set()
        renewer.join()  # A renewal that arrived after the DELETE would join the queue again.


stopping = threading.Event()
for number in signal.SIGTERM, signal.SIGINT:
    signal.signal(number, lambda *_: stopping.set())

me = uuid.uuid4()  # Two copies with the same id could both lead.
# pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
path = f"/v1/lead/orders?for={RENEW_WITHIN + GRACE}s&id={me}&pid={os.getpid()}"
reported = ""
while not stopping.is_set():
    stop_at = time.monotonic() + RENEW_WITHIN  # Read the clock before the request.
    try:
        step = request("POST", path + "&wait=1s")
    except (OSError, HTTPException) as error:
        state = "standing by" if isinstance(error, Refused) else f"standing by: {error}"
        if state != reported:
            print(state, flush=True)
            reported = state
        if not isinstance(error, Refused):  # After a 409, the daemon has already waited.
            time.sleep(1)
    else:
        reported = ""
        if time.monotonic() < stop_at:
            lead(path, step["token"], stop_at)

try:
    request("DELETE", path)  # Without this request, the exit would count as a crash.
except (OSError, HTTPException) as error:
    print("cannot resign:", error)
