"""A faulty lock, as a first attempt has it: only the sidecar's response ends the work."""

import http.client
import json
import os
import socket
import sys
import threading
import time
from typing import Any

from driver import say


def post(path: str, **body: str) -> Any:
    connection = http.client.HTTPConnection("q")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(os.environ["QUORUMD_SOCKET"])
    connection.request("POST", path, json.dumps(body) if body else None)
    return json.load(connection.getresponse())


def until_granted(field: str, path: str, **body: str) -> Any:
    while field not in (response := post(path, **body)):
        time.sleep(0.1)
    return response[field]


def renew(lease: str) -> None:
    while post(f"/v1/leases/{lease}/keepalive").get("code") != "lease_not_found":
        time.sleep(0.5)


call, _, name, ttl, _ = sys.stdin.readline().split()
lease = until_granted("lease", "/v1/leases", ttl=f"{ttl}ms")
renewals = threading.Thread(target=renew, args=[lease], daemon=True)
renewals.start()
say(call, f"began {until_granted('token', f'/v1/locks/{name}', lease=lease)}")
while renewals.is_alive():
    say(call, "works 0")
    time.sleep(0.05)
