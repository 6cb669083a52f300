"""The client for asyncio."""

from __future__ import annotations

import copy
import os
from typing import TYPE_CHECKING

from ._admin import AdminRequests
from ._call import Daemon
from ._codec import Duration
from ._coordination import CoordinationRequests
from ._keys import KeyRequests

if TYPE_CHECKING:
    from typing_extensions import Self

_SOCKET_DEFAULT = "/run/quorumd/quorumd.sock"


class AsyncClient(KeyRequests, CoordinationRequests, AdminRequests):
    """A client of the daemon on this host, for asyncio. The arguments are those of `Client`.

    It belongs to no event loop. Every call may be cancelled; a write may then have been applied.
    """

    def __init__(
        self,
        socket: str | os.PathLike[str] | None = None,
        *,
        timeout: Duration = 5,
        retry_for: Duration = 0,
    ) -> None:
        if socket is None:
            socket = os.environ.get("QUORUMD_SOCKET") or _SOCKET_DEFAULT
        self.socket = os.fspath(socket)
        self._daemon = Daemon(self.socket, timeout, retry_for)

    def __repr__(self) -> str:
        return f"AsyncClient({self.socket!r})"

    def with_pid(self) -> Self:
        """Returns a client whose locks, steps and leaderships all end when this process exits.

        Use it only for fenced or idempotent work within one process: a dead process's last write
        can still arrive, and its children keep running. Both clients share their connections.
        """
        client = copy.copy(self)
        client._daemon = copy.copy(self._daemon)
        client._daemon.sends_pid = True
        return client

    async def close(self) -> None:
        """Closes the idle connections. Holds and streams continue, and the client stays usable."""
        self._daemon.pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
