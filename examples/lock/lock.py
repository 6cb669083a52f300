#!/usr/bin/env python3
"""A lock without packages. Start several copies, and they take turns.

QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock python3 examples/lock/lock.py
"""

import json
import os
import socket
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import Any


def call(method: str, path: str) -> Any:
    with closing(HTTPConnection("q")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(30)
        connection.sock.connect(os.environ.get("QUORUMD_SOCKET", "/run/quorumd/quorumd.sock"))
        connection.request(method, path)
        response = connection.getresponse()
        if response.status != 200:
            raise HTTPException(response.read().decode().strip())
        return json.load(response)


def work(deadline: float, token: int) -> None:
    """Your work. Finish before the deadline, and send the token with each database write."""
    now = time.time()
    left = deadline - time.monotonic()
    print(f"{now * 1000:.0f} locked with token {token} for {left * 1000:.0f} ms", flush=True)


# pid hands over at exit. Omit it unless the work is fenced or idempotent, and in this process.
path = f"/v1/locks/order-17?for=5s&wait=20s&pid={os.getpid()}"
sent = time.monotonic()  # Read the clock before the request.
lock = call("POST", path)  # Raises unless the status is 200.
try:
    work(sent + lock["until_ms"] / 1000, lock["token"])
finally:
    with suppress(OSError, HTTPException):  # The lock also ends by itself.
        call("DELETE", f"/v1/locks/order-17?token={lock['token']}")
