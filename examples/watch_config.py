#!/usr/bin/env python3
"""A service follows its configuration while it runs. It begins with the current settings, then
receives each change once and in order, even if the daemon restarts. Standard library only.

    QUORUMD_SOCKET=/run/quorumd/quorumd.sock ./watch_config.py config/   # messages: docs/api.md
"""

import base64
import http.client
import json
import os
import socket
import sys
import time
import urllib.parse

SOCKET = os.environ.get("QUORUMD_SOCKET", "/run/quorumd/quorumd.sock")
SILENCE = 15  # Seconds. The daemon sends a message at least every 10 s.


class Daemon(http.client.HTTPConnection):
    """HTTP over the daemon's unix socket."""

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(SILENCE)
        self.sock.connect(SOCKET)


def messages(query):
    connection = Daemon("quorumd")
    try:
        connection.request("GET", "/v1/watch?" + urllib.parse.urlencode(query))
        response = connection.getresponse()
        if response.status == 200:
            yield from map(json.loads, response)
        else:
            yield {**json.load(response), "type": "error"}
    finally:
        connection.close()


def field(record, name):
    """Returns a key or a value: as text if it is UTF-8, and otherwise as bytes."""
    return record[name] if name in record else base64.b64decode(record[name + "_base64"])


def follow(prefix):
    """Yields (revision, settings) after each change."""
    settings, resume, epoch = {}, None, None
    while True:
        # If there is no revision to resume from, reads the whole state first, then its changes.
        query = {"initial": "true"} if resume is None else {"from": resume, "epoch": epoch}
        try:
            for message in messages({"prefix": prefix, **query}):
                kind, revision = message["type"], message.get("revision")
                if kind == "resync" or (kind == "error" and message["code"] == "compacted"):
                    settings, resume = {}, None
                elif kind == "snapshot":
                    for record in message["keys"]:
                        settings[field(record, "key")] = field(record, "value")
                elif kind == "synced":
                    epoch = message["epoch"]
                    if resume is None:
                        resume = revision + 1
                        yield revision, settings
                elif kind == "changes":
                    for event in message["events"]:
                        settings.pop(field(event, "key"), None)
                        if event["type"] == "put":
                            settings[field(event, "key")] = field(event, "value")
                    resume = revision + 1
                    yield revision, settings
                elif kind == "progress" and resume is not None:
                    resume = max(resume, revision + 1)
                elif kind == "error":
                    print(message["code"], message["detail"], file=sys.stderr)
        except (OSError, http.client.HTTPException, ValueError) as error:
            print("interrupted, resuming:", error, file=sys.stderr)
        settings = settings if resume else {}
        time.sleep(0.5)


for at, found in follow(sys.argv[1] if len(sys.argv) > 1 else "config/"):
    print(f"revision {at}: {found}", flush=True)
