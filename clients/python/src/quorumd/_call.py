"""Builds requests, sends them, and repeats them while that is safe."""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Literal, TypedDict, TypeVar
from urllib.parse import quote, urlencode

from ._codec import Data, Duration, Json, decode, duration_text, parse, problem, seconds, to_bytes
from ._errors import Broken, Error, Invalid, TimedOut
from ._http import Connection, Pool, Response
from ._wait import NEVER, DeadlinePassed, now, sleep_until

T = TypeVar("T")

# Additional time for a response that the daemon sends just before the time limit.
ANSWER_GRACE = 2.0
# The cluster remembers an idempotency key for ten minutes, which leaves one for a delayed attempt.
_REPEAT_WITHIN = 9 * 60.0
# These refusals arise before the cluster looks for an earlier attempt, and say nothing about it.
_REFUSED_UNSEEN = ("forbidden", "too_large")
# The daemon refuses a longer head without saying why.
_TARGET_BYTES_MAX = 60_000


class ReadOptions(TypedDict, total=False):
    """The keyword arguments that reads have in common."""

    consistency: Literal["linearizable", "local"]
    """A local read is fast and needs no leader, but may be stale. An agent refuses it."""
    min_revision: int | None
    """Wait until this node has applied this revision."""
    timeout: Duration | None
    retry_for: Duration | None


class WriteOptions(TypedDict, total=False):
    """The keyword arguments that writes have in common."""

    idempotency_key: str | None
    """The cluster applies writes with the same key once. With `retry_for`, a random one."""
    timeout: Duration | None
    retry_for: Duration | None


def trusted_seconds(valid_for_ms: int) -> float:
    """Returns the part of a validity that may be counted on `now()`.

    NTP can slow that clock down by a tenth, and does not steer the daemon's clock. Fifteen
    sixteenths then last 104 % of `valid_for_ms`, and the daemon's margin ends at 106.7 %.
    """
    return valid_for_ms / 1000 * 15 / 16


def random_key() -> str:
    return os.urandom(16).hex()


def pauses() -> Iterator[float]:
    """Yields the pauses between the attempts of one request."""
    pause = 0.05
    while True:
        yield pause
        pause = min(pause * 2, 1.0)


class Daemon:
    """The connections to one daemon, and the defaults for requests."""

    def __init__(self, path: str, timeout: Duration, retry_for: Duration) -> None:
        self.pool = Pool(path)
        self.timeout = seconds(timeout)
        self.retry_for = seconds(retry_for)
        self.sends_pid = False

    def call(self, method: str, path: str, name: Data = "", /, **query: Data | int | None) -> Call:
        return Call(self, method, path + quote(to_bytes(name), safe=""), query)

    async def unless_agent(self, request: Callable[[], Awaitable[T]]) -> T | None:
        """Sends a request that only members serve. Returns None if the daemon is an agent."""
        try:
            return None if self.pool.is_agent else await request()
        except Error:
            if not self.pool.is_agent:
                raise
            return None


class Call:
    """A request, which can be sent several times."""

    def __init__(
        self, daemon: Daemon, method: str, path: str, query: dict[str, Data | int | None]
    ) -> None:
        self.headers: dict[str, str] = {}
        self.body = b""
        self._daemon = daemon
        self._method = method
        self._path = path
        self._query = query
        self._timeout = daemon.timeout
        self._retry_for = daemon.retry_for if method == "GET" else 0.0
        self._wait = 0.0

    def json(self, **fields: object) -> Call:
        self.headers["content-type"] = "application/json"
        present = {name: value for name, value in fields.items() if value is not None}
        self.body = to_bytes(json.dumps(present, ensure_ascii=False))
        return self

    def if_revision(self, revision: int | None) -> Call:
        if revision is not None:
            self.headers["if-match"] = f'"{revision:d}"'
        return self

    def within(self, timeout: Duration | None = None, retry_for: Duration | None = None) -> Call:
        """Sets the limits. Without `write`, only a request that is harmless twice may retry."""
        if timeout is not None:
            self._timeout = seconds(timeout)
        if retry_for is not None:
            self._retry_for = seconds(retry_for)
        return self

    def waiting(self, wait: float) -> Call:
        """Lets the daemon delay its response for `wait`, in addition to the time limit."""
        self._wait = wait
        self._query.update(wait=duration_text(wait))
        return self

    def read(
        self,
        consistency: str | None = None,
        min_revision: int | None = None,
        timeout: Duration | None = None,
        retry_for: Duration | None = None,
    ) -> Call:
        self._query.update(consistency=consistency, min_revision=min_revision)
        return self.within(timeout, retry_for)

    def write(
        self,
        idempotency_key: str | None = None,
        timeout: Duration | None = None,
        retry_for: Duration | None = None,
    ) -> Call:
        self.within(timeout, self._daemon.retry_for if retry_for is None else retry_for)
        if idempotency_key is not None and not re.fullmatch("[!-~]{1,128}", idempotency_key):
            raise Invalid("an idempotency key must have 1 to 128 visible ASCII characters")
        if idempotency_key or self._retry_for:
            self.headers["idempotency-key"] = idempotency_key or random_key()
        return self

    async def answer(self, kind: type[T], deadline: float = NEVER) -> T:
        return decode(kind, parse(await self.fetch(deadline)))

    async def nearest(self, kind: type[T]) -> T:
        """Reads the state of this node, or that of the cluster if the daemon is an agent."""
        local = await self._daemon.unless_agent(lambda: self.read("local").answer(kind))
        return await self.read().answer(kind) if local is None else local

    async def grant(self, kind: type[T]) -> T:
        """Requests a step or a timed lock, with `pid` if the client sends it."""
        if self._daemon.sends_pid:
            self._query["pid"] = os.getpid()
        return await self.answer(kind)

    async def with_validity(self, kind: type[T], deadline: float = NEVER) -> T:
        """Adds `valid_until`, counted from before the request, because the response may be old."""
        before = now()
        document = parse(await self.fetch(deadline))
        document["valid_until"] = before + trusted_seconds(document.get("valid_for_ms") or 0)
        return decode(kind, document)

    async def fetch(self, deadline: float = NEVER) -> bytes:
        """Returns the body of a successful response."""
        return await self.retrying(self._once, deadline)

    async def retrying(self, attempt: Callable[[float, float], Awaitable[T]], deadline: float) -> T:
        """Repeats `attempt`, which takes a timeout and a deadline, after transient errors."""
        give_up, pause = now() + self._retry_for, pauses()
        unknown: Error | None = None
        key_expires = NEVER
        while True:
            sent = now()
            # The last pause can have taken any time, if this process was stopped.
            if unknown and key_expires - sent < 1:
                raise unknown
            try:
                return await attempt(min(self._timeout, key_expires - sent), deadline)
            except Error as error:
                if unknown and error.code in _REFUSED_UNSEEN:
                    raise unknown from error
                if not error.is_transient:
                    raise
                if error.applied == "maybe" and "idempotency-key" in self.headers:
                    unknown, key_expires = error, min(key_expires, sent + _REPEAT_WITHIN)
                again = now() + next(pause)
                if again >= give_up:
                    if unknown and unknown is not error:
                        raise unknown from error
                    raise
            await sleep_until(again)

    async def _once(self, timeout: float, deadline: float) -> bytes:
        deadline = min(deadline, now() + self._wait + timeout + ANSWER_GRACE)
        response = await self._send(timeout, deadline)
        with _closed_on_failure(response.connection):
            await response.head(deadline)
            body = await response.rest(deadline)
        if response.headers.get("connection") == "close" or response.status in (400, 413):
            response.connection.close()  # The daemon may not have read the whole request.
        else:
            self._daemon.pool.keep(response.connection)
        if response.status >= 300:
            raise problem(parse(body))
        return body

    async def start(self, deadline: float = NEVER) -> Lines:
        """Requests a stream. If the daemon refuses, the first read reports the error."""
        self.headers["accept"] = "application/x-ndjson"
        due = now() + self._timeout + ANSWER_GRACE
        return Lines(await self._send(self._timeout, min(deadline, due)), due)

    async def stream(self) -> Lines:
        """Requests a stream, and waits until the daemon has accepted the request."""
        lines = await self.start()
        with _closed_on_failure(lines.response.connection):
            await lines.accepted(NEVER)
        return lines

    async def stream_with_lease(self, timeout: float, deadline: float) -> tuple[Lines, str]:
        """Requests a stream once. Also returns the lease that its first message names."""
        self.headers["accept"] = "application/x-ndjson"
        deadline = min(deadline, now() + timeout + ANSWER_GRACE)
        lines = Lines(await self._send(timeout, deadline), deadline)
        with _closed_on_failure(lines.response.connection):
            first = lines.unread = await lines.expect(deadline)
            if not (lease := first.get("lease")):
                raise Broken(f"the queue entry was lost: {first.get('reason')}")
        return lines, lease

    async def upload(self, kind: type[T], chunks: Iterable[bytes]) -> T:
        """Sends a body of any length. The time limit applies to each chunk."""
        self.headers["transfer-encoding"] = "chunked"
        limit = self._timeout + ANSWER_GRACE
        response = await self._send(self._timeout, now() + limit)
        connection = response.connection
        with contextlib.closing(connection), _closed_on_failure(connection):
            with contextlib.suppress(Broken):  # The answer says why.
                for chunk in filter(None, chunks):
                    await connection.send(b"%x\r\n%b\r\n" % (len(chunk), chunk), now() + limit)
                await connection.send(b"0\r\n\r\n", now() + limit)
            await Lines(response, now() + limit).accepted(NEVER)
            return decode(kind, parse(await response.rest(now() + limit)))

    async def _send(self, timeout: float, deadline: float) -> Response:
        request = self._head(timeout) + self.body
        connection = await self._daemon.pool.take(deadline)
        # A daemon that stops reading may still have sent its reason.
        with _closed_on_failure(connection), contextlib.suppress(Broken):
            await connection.send(request, deadline)
        return Response(connection, self._daemon.pool)

    def _head(self, timeout: float) -> bytes:
        query = {
            name: "true" if value is True else value
            for name, value in {**self._query, "timeout": duration_text(timeout)}.items()
            if value is not None and value is not False
        }
        target = f"{self._path}?{urlencode(query, errors='surrogateescape')}"
        if len(target) > _TARGET_BYTES_MAX:
            raise Invalid("the name is too long: a key has at most 4 KiB, and other names 1 KiB")
        headers = {"host": "quorumd", "user-agent": "quorumd-python", **self.headers}
        if "transfer-encoding" not in headers:
            headers["content-length"] = str(len(self.body))
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"{self._method} {target} HTTP/1.1\r\n{fields}\r\n".encode()


@contextlib.contextmanager
def _closed_on_failure(connection: Connection) -> Iterator[None]:
    began = now()
    try:
        yield
    except BaseException as error:
        connection.close()
        if isinstance(error, DeadlinePassed):
            raise TimedOut(f"the daemon did not respond within {now() - began:.1f} s") from None
        raise


class Lines:
    """A response with one JSON message per line. Reading can continue after DeadlinePassed."""

    def __init__(self, response: Response, head_due: float) -> None:
        self.response = response
        self._head_due = head_due
        # True after the first message.
        self.has_begun = False
        # A message that the next read returns once more.
        self.unread: Json | None = None

    async def accepted(self, deadline: float) -> None:
        try:
            await self.response.head(min(deadline, self._head_due))
            if self.response.status >= 300:
                raise problem(parse(await self.response.rest(min(deadline, self._head_due))))
        except DeadlinePassed:
            if deadline < self._head_due:
                raise
            raise TimedOut("the daemon did not respond in time") from None

    async def next(self, deadline: float) -> Json | None:
        """Returns the next message, or None at the end. Raises a message that is a problem."""
        if message := self.unread:
            self.unread = None
            return message
        await self.accepted(deadline)
        while line := await self.response.line(deadline):
            if line.isspace():
                continue
            message = parse(line)
            if message.get("type", message.get("state")) == "error" and "code" in message:
                raise problem(message)
            self.has_begun = True
            return message
        return None

    async def expect(self, deadline: float) -> Json:
        """As `next`, for a stream that must not end here."""
        if (message := await self.next(deadline)) is None:
            raise Broken("the daemon ended the stream")
        return message

    def close(self) -> None:
        self.response.connection.close()
