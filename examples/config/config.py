#!/usr/bin/env python3
"""Live configuration without packages. Prints all keys below app/ as they change.

QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock python3 examples/config/config.py
"""

import json
import os
import socket
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any


def get(path: str) -> Any:
    with closing(HTTPConnection("q")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(70)
        connection.sock.connect(os.environ.get("QUORUMD_SOCKET", "/run/quorumd/quorumd.sock"))
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != 200:
            raise HTTPException(response.read().decode().strip())
        return json.load(response)


revision = epoch = 0
while True:
    try:
        state = get(f"/v1/kv?prefix=app/&wait_after={revision}&epoch={epoch}&timeout=50s")
    except (OSError, HTTPException) as error:
        print("keeping the last values:", error, flush=True)
        time.sleep(1)
    else:
        revision, epoch = state["revision"], state["epoch"]
        values = {record.get("key"): record.get("value") for record in state["keys"]}
        print("configuration:", values, flush=True)
