"""HTTP/1.1 on the daemon's unix socket.

`http.client` cannot wait in an event loop, and loses data when a read times out. Here all that was
received is kept in objects, so that a read continues after a cancellation or a passed deadline.
"""

import _socket
import collections
import contextlib
import os
import weakref
from collections.abc import Callable
from typing import TypeVar

from ._errors import Broken, Connect, Invalid, Unexpected
from ._wait import POLLIN, POLLOUT, DeadlinePassed, now, ready, sleep_until

T = TypeVar("T")

_IDLE_CONNECTIONS_MAX = 8
# The daemon closes idle connections after 300 s. A write at that moment has an unknown outcome.
_IDLE_FOR_MAX = 60.0
_HEAD_BYTES_MAX = 64 * 1024
# The largest messages are changes with 16 MiB of previous values, which become longer in JSON.
_MESSAGE_BYTES_MAX = 128 * 1024 * 1024
_RECEIVE_BYTES = 64 * 1024
_BACKLOG_PAUSE = 0.01


class Socket(_socket.socket):
    """A socket that gevent and eventlet have not patched, so that every thread can use it.

    Finalizers here run no Python code, in which the exception of a signal handler would be lost.
    """

    __del__ = _socket.socket.close

    @classmethod
    def pair(cls) -> tuple["Socket", "Socket"]:
        near, far = (cls(fileno=end.detach()) for end in _socket.socketpair())
        near.setblocking(True)  # The program may have set a default timeout.
        far.setblocking(True)
        return near, far


def _raise_if_from_handler(error: OSError) -> None:
    """A time limit often raises TimeoutError from a signal handler, which is an OSError too."""
    if isinstance(error, TimeoutError) and error.errno is None:
        raise error


class Connection:
    """A socket that one thread or task uses, and that any other may close."""

    def __init__(self, sock: Socket) -> None:
        self._socket = sock
        self.used_at = now()
        self._pid = os.getpid()
        self._is_busy = False
        self._is_closed = False
        _connections.add(weakref.ref(self, _connections.discard))

    def close(self) -> None:
        self._is_closed = True
        if self._is_busy and self._pid == os.getpid():
            # This wakes the user of the descriptor, which then closes it.
            try:
                self._socket.shutdown(_socket.SHUT_RDWR)
            except OSError as error:
                _raise_if_from_handler(error)
        else:
            self._socket.close()

    def is_reusable(self) -> bool:
        # Servers such as uWSGI fork without running Python's hooks.
        if self._is_closed or self._pid != os.getpid():
            return False
        try:
            self._socket.recv(1)
        except OSError as error:
            _raise_if_from_handler(error)
            return isinstance(error, BlockingIOError)
        return False

    async def send(self, data: bytes, deadline: float) -> None:
        rest = memoryview(data)

        def send_some() -> int:
            return self._socket.send(rest, _socket.MSG_NOSIGNAL)

        while rest:
            rest = rest[await self._when(POLLOUT, send_some, deadline) :]

    async def receive(self, deadline: float) -> bytes:
        data = await self._when(POLLIN, lambda: self._socket.recv(_RECEIVE_BYTES), deadline)
        if not data:
            raise Broken("the daemon closed the connection before its response was complete")
        return data

    async def _when(self, direction: int, action: Callable[[], T], deadline: float) -> T:
        if self._is_busy and not self._is_closed:
            raise Invalid("another thread or task is reading this stream")
        try:
            self._is_busy = True
            while not self._is_closed:
                # Waiting first gives other tasks a turn, however fast a stream is.
                await ready(self._socket, direction, deadline)
                is_late = now() >= deadline
                try:
                    result = action()
                    self.used_at = now()
                    return result
                except BlockingIOError:
                    if is_late:
                        raise DeadlinePassed from None
                except OSError as error:
                    _raise_if_from_handler(error)
                    raise Broken(f"the connection to the daemon broke: {error}") from error
            raise Broken("the connection to the daemon is closed")
        finally:
            self._is_busy = False
            if self._is_closed:
                self._socket.close()


_connections: set[weakref.ref[Connection]] = set()


def _close_inherited() -> None:
    """Keeps a child from reading its parent's responses or prolonging its parent's streams."""
    for reference in list(_connections):
        if connection := reference():
            connection.close()


os.register_at_fork(after_in_child=_close_inherited)


class Pool:
    """The idle connections to one socket. It has no mutex, which a fork could leave locked."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.is_agent = False
        """True if the latest response came from an agent."""
        self._idle = collections.deque[Connection](maxlen=_IDLE_CONNECTIONS_MAX)

    def __reduce__(self) -> tuple[type["Pool"], tuple[str]]:
        return Pool, (self.path,)

    async def take(self, deadline: float) -> Connection:
        with contextlib.suppress(IndexError):
            while True:
                connection = self._idle.pop()
                if now() - connection.used_at < _IDLE_FOR_MAX and connection.is_reusable():
                    return connection
                connection.close()
        try:
            return await self._connect(deadline)
        except OSError as error:
            _raise_if_from_handler(error)
            raise Connect(
                f"cannot reach the daemon at {self.path}: {error.strerror or error}; "
                "is quorumd running, and may this user open its socket?"
            ) from error

    async def _connect(self, deadline: float) -> Connection:
        sock = Socket(_socket.AF_UNIX)
        connection = Connection(sock)
        sock.setblocking(False)
        while True:
            try:
                sock.connect(self.path)
                return connection
            except BlockingIOError:
                # The daemon's backlog is full. A unix socket does not signal when there is room.
                if now() >= deadline:
                    raise
            await sleep_until(now() + _BACKLOG_PAUSE)

    def keep(self, connection: Connection) -> None:
        self._idle.append(connection)

    def close(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()


class Response:
    """A response that is still arriving. Call `head` before reading the body."""

    def __init__(self, connection: Connection, pool: Pool) -> None:
        self.connection = connection
        self._pool = pool
        self.status = 0
        self.headers: dict[str, str] = {}
        self._received = bytearray()
        self._body = bytearray()
        # The bytes still to be read from the current chunk, or from a body that has no chunks.
        self._missing = 0
        self._has_more_chunks = False

    async def head(self, deadline: float) -> None:
        if self.status:
            return
        end = await self._find(b"\r\n\r\n", 0, deadline)
        first, *fields = self._received[:end].decode("latin-1").split("\r\n")
        for field in fields:
            name, _, value = field.partition(":")
            self.headers[name.lower()] = value.strip()
        self._pool.is_agent = "quorumd-agent" in self.headers
        self._has_more_chunks = self.headers.get("transfer-encoding") == "chunked"
        self._missing = _number(self.headers.get("content-length", "0"), 10)
        self.status = _number(first.removeprefix("HTTP/1.1 ")[:3], 10)
        # One line end stays, so that the size of every chunk follows one.
        del self._received[: end + (2 if self._has_more_chunks else 4)]

    async def rest(self, deadline: float) -> bytes:
        while await self._read(deadline):
            pass
        return self._take(len(self._body))

    async def chunk(self, deadline: float) -> bytes | None:
        await self._read(deadline)
        return self._take(len(self._body)) or None

    async def line(self, deadline: float) -> bytes | None:
        searched = 0
        while (end := self._body.find(b"\n", searched)) < 0:
            searched = len(self._body)
            if not await self._read(deadline):
                return None
        return self._take(end + 1)

    def _take(self, length: int) -> bytes:
        taken = bytes(self._body[:length])
        del self._body[:length]
        return taken

    async def _read(self, deadline: float) -> bool:
        """Adds some bytes to the body. Returns False at its end."""
        if not self._missing and self._has_more_chunks:
            end = await self._find(b"\r\n", 2, deadline)
            size = _number(self._received[2:end].decode("latin-1"), 16)
            if size == 0:
                end = await self._find(b"\r\n", end + 2, deadline)
            self._missing, self._has_more_chunks = size, size > 0
            del self._received[: end + 2]
        if not self._missing:
            return False
        if len(self._body) > _MESSAGE_BYTES_MAX:
            raise Unexpected(f"the daemon's message is longer than {_MESSAGE_BYTES_MAX} bytes")
        if not self._received:
            self._received += await self.connection.receive(deadline)
        part = self._received[: self._missing]
        del self._received[: self._missing]
        self._body += part
        self._missing -= len(part)
        return True

    async def _find(self, mark: bytes, start: int, deadline: float) -> int:
        while (at := self._received.find(mark, start)) < 0:
            if len(self._received) > _HEAD_BYTES_MAX:
                raise Unexpected(f"the response headers exceed {_HEAD_BYTES_MAX} bytes")
            self._received += await self.connection.receive(deadline)
        return at


def _number(text: str, base: int) -> int:
    with contextlib.suppress(ValueError):
        if text.isalnum():
            return int(text, base)
    raise Unexpected(f"the response is not HTTP/1.1: {text[:80]!r} is not a number")
