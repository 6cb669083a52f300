#!/usr/bin/env python3
"""Leader election without packages. Start several copies, and only one works at a time.

QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock python3 examples/leader/leader.py
"""

import json
import os
import signal
import socket
import threading
import time
import uuid
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any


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


def work(deadline: float, token: int) -> None:
    """Your work. Finish before the deadline, and send the token with each database write."""
    now = time.time()
    left = deadline - time.monotonic()
    print(f"{now * 1000:.0f} leading with token {token} for {left * 1000:.0f} ms", flush=True)


stopping = threading.Event()
for number in signal.SIGTERM, signal.SIGINT:
    signal.signal(number, lambda *_: stopping.set())

me = uuid.uuid4()  # Two copies with the same id could both lead.
# pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
path = f"/v1/lead/billing?for=5s&wait=1s&id={me}&pid={os.getpid()}"
reported = ""
while not stopping.is_set():
    deadline = time.monotonic() + 5  # Read the clock before the request.
    try:
        step = request("POST", path)  # Raises unless the status is 200.
    except (OSError, HTTPException) as error:
        state = "standing by" if isinstance(error, Refused) else f"standing by: {error}"
        if state != reported:
            print(state, flush=True)
            reported = state
        if isinstance(error, Refused):
            continue  # The daemon has already waited.
    else:
        reported = ""
        work(deadline, step["token"])  # Nobody else leads until the deadline.
    time.sleep(1)

try:
    request("DELETE", path)  # Without this request, the exit would count as a crash.
except (OSError, HTTPException) as error:
    print("cannot resign:", error)
