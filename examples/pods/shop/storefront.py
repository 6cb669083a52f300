"""Serves the setting shop/greeting. Responds with 503 until it has first read that setting."""

import json
import socket
import threading
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

greeting = None


class Page(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if greeting is None:
            self.send_error(503, "waiting for shop/greeting")
            return
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(greeting.encode())


def get(path: str) -> Any:
    with closing(HTTPConnection("q")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(70)
        connection.sock.connect("/run/quorumd/quorumd.sock")
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != 200:
            raise HTTPException(response.read().decode().strip())
        return json.load(response)


threading.Thread(target=ThreadingHTTPServer(("", 8080), Page).serve_forever, daemon=True).start()
revision = epoch = 0
while True:
    try:
        state = get(f"/v1/kv?prefix=shop/&wait_after={revision}&epoch={epoch}&timeout=50s")
    except (OSError, HTTPException) as error:
        print("cannot read the settings:", error, flush=True)
        time.sleep(1)
    else:
        revision, epoch = state["revision"], state["epoch"]
        settings = {record.get("key"): record.get("value") for record in state["keys"]}
        # Neither an outage nor a deleted key may make all pods unready at once.
        greeting = settings.get("shop/greeting") or greeting
