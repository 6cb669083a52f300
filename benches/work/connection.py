"""A minimal HTTP client, which can send a request now and read its response later."""

import json
import socket
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 60


class Failure(Exception):
    """The benchmark cannot continue. The message says why."""


class Connection:
    """One connection to a daemon's socket."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(TIMEOUT_SECONDS)
        self._socket.connect(str(path))
        self._input = self._socket.makefile("rb")

    def send(self, method: str, target: str, body: bytes = b"") -> None:
        """Sends a request with one write, so that the daemon needs one read for it."""
        head = f"{method} {target} HTTP/1.1\r\nhost: q\r\ncontent-length: {len(body)}\r\n\r\n"
        self._socket.sendall(head.encode() + body)

    def receive(self) -> bytes:
        """Returns the body of the next response, or nothing if the response is a stream."""
        status = self._read_line()
        length = 0
        while (header := self._read_line()) != b"\r\n":
            name, _, value = header.partition(b":")
            if name == b"content-length":
                length = int(value)
        body = self._input.read(length)

        # A refusal costs less than the work, and would look like a gain.
        if not status.startswith(b"HTTP/1.1 2"):
            raise Failure(f"the daemon responded with {status.decode().strip()}: {body.decode()}")
        return body

    def call(self, method: str, target: str, body: bytes = b"") -> Any:
        """Sends a request, and returns the JSON of its response."""
        self.send(method, target, body)
        return json.loads(self.receive())

    def next_message(self) -> Any:
        """Returns the next message of a stream. The daemon writes each one as a chunk."""
        size = int(self._read_line(), 16)
        return json.loads(self._input.read(size + len(b"\r\n")))

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def _read_line(self) -> bytes:
        line = self._input.readline()
        if not line:
            raise Failure("the daemon closed the connection")
        return line
