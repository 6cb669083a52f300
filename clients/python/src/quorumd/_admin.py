"""Requests about the node and its cluster, most of them for administrators."""

from __future__ import annotations

import io
from collections.abc import Iterable
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Literal

from ._call import Daemon, ReadOptions, WriteOptions
from ._codec import Duration, duration_text
from ._errors import Error
from ._stream import AsyncStream, Chunks, States, opening
from .messages import (
    AccessAnswer,
    AccessCheckAnswer,
    CaAnswer,
    ChangeDone,
    ChangeProgress,
    ClusterAnswer,
    CompactAnswer,
    LeaderAnswer,
    MemberAddress,
    MembersAnswer,
    MembersMessage,
    ReloadAnswer,
    RestoreAnswer,
    StatusAnswer,
    TokenAnswer,
    TokensAnswer,
    TokenView,
)

if TYPE_CHECKING:
    from typing_extensions import Unpack

# The daemon waits for members that do not respond.
_CLUSTER_TIMEOUT = 60
# The daemon first connects to the new nodes.
_CHANGE_TIMEOUT = 15
_RESTORE_TIMEOUT = 60
_RESTORE_CHUNK_BYTES = 256 * 1024
_CHANGE_STATES: dict[str, type[MembersMessage]] = {
    "catching_up": ChangeProgress,
    "done": ChangeDone,
    "joint": ChangeProgress,
}


class AdminRequests:
    _daemon: Daemon

    async def is_alive(self) -> bool:
        """Returns True if the daemon responds."""
        try:
            await self._daemon.call("GET", "/healthz").within(retry_for=0).fetch()
        except Error:
            return False
        return True

    async def ready(self, *, retry_for: Duration | None = None) -> None:
        """Raises the reason unless this node knows a leader and has caught up with it."""
        await self._daemon.call("GET", "/readyz").within(retry_for=retry_for).fetch()

    async def status(self) -> StatusAnswer:
        """Returns the status of this node. Needs no leader."""
        return await self._daemon.call("GET", "/v1/status").answer(StatusAnswer)

    async def cluster(self) -> ClusterAnswer:
        """Returns the status of all members. The node queries each of them."""
        call = self._daemon.call("GET", "/v1/cluster")
        return await call.within(_CLUSTER_TIMEOUT).answer(ClusterAnswer)

    async def metrics(self) -> str:
        """Returns the metrics of this node, as text for Prometheus."""
        return (await self._daemon.call("GET", "/metrics").fetch()).decode(errors="replace")

    async def members(self) -> MembersAnswer:
        """Returns the members of the cluster."""
        return await self._daemon.call("GET", "/v1/members").answer(MembersAnswer)

    @opening
    async def change_members(
        self,
        *,
        voters: Iterable[str | MemberAddress],
        learners: Iterable[str | MemberAddress],
        index: int | None = None,
        force: bool = False,
        supersede: bool = False,
    ) -> AsyncStream[MembersMessage]:
        """Makes these the only members. The change continues if its stream is closed."""

        def named(members: Iterable[str | MemberAddress]) -> list[object]:
            return [member if isinstance(member, str) else asdict(member) for member in members]

        call = self._daemon.call("PUT", "/v1/members").within(_CHANGE_TIMEOUT)
        call.json(
            voters=named(voters),
            learners=named(learners),
            index=index,
            force=force,
            supersede=supersede,
        )
        return States(await call.stream(), _CHANGE_STATES)

    async def cancel_change(self) -> ChangeDone:
        """Cancels a change whose new voters have not caught up."""
        call = self._daemon.call("POST", "/v1/members/cancel")
        return await call.within(_CHANGE_TIMEOUT).answer(ChangeDone)

    async def move_leader(self, to: str | None = None) -> LeaderAnswer:
        """Transfers the leadership of the cluster to this voter, or to the best prepared one."""
        call = self._daemon.call("POST", "/v1/leader").json(to=to)
        return await call.within(_CHANGE_TIMEOUT).answer(LeaderAnswer)

    async def compact(self, revision: int, **options: Unpack[WriteOptions]) -> CompactAnswer:
        """Deletes the history before `revision`."""
        call = self._daemon.call("POST", "/v1/compact").json(revision=revision)
        return await call.write(**options).answer(CompactAnswer)

    async def reload(self) -> ReloadAnswer:
        """Reloads the daemon's configuration and certificates, unless one of them is wrong."""
        return await self._daemon.call("POST", "/v1/reload").answer(ReloadAnswer)

    @opening
    async def backup(self, **options: Unpack[ReadOptions]) -> AsyncStream[bytes]:
        """Delivers a backup of all keys without a lease. It is cut short if the daemon stops."""
        return Chunks(await self._daemon.call("GET", "/v1/backup").read(**options).stream())

    async def restore(self, backup: bytes | Iterable[bytes]) -> RestoreAnswer:
        """Replaces all keys without a lease by those of a backup, such as an open binary file."""
        if isinstance(backup, str | io.TextIOBase):
            raise TypeError('a backup is not text: open its file in binary mode, with "rb"')
        call = self._daemon.call("PUT", "/v1/backup").within(_RESTORE_TIMEOUT)
        if isinstance(backup, io.BufferedIOBase | io.RawIOBase):
            # Iterating over a file would send a chunk for each line feed.
            backup = iter(partial(backup.read, _RESTORE_CHUNK_BYTES), b"")
        return await call.upload(RestoreAnswer, [backup] if isinstance(backup, bytes) else backup)

    async def access_rules(self) -> AccessAnswer:
        """Returns the access rules of this host."""
        return await self._daemon.call("GET", "/v1/access").answer(AccessAnswer)

    async def check_access(
        self,
        right: Literal["admin", "campaign", "lock", "read", "write"],
        name: str | None = None,
        *,
        prefix: bool = False,
        uid: int | None = None,
        gids: Iterable[int] = (),
        cgroup: str | None = None,
        unit: str | None = None,
    ) -> AccessCheckAnswer:
        """Checks if the rules allow something to the caller, or to the described process."""
        call = self._daemon.call("POST", "/v1/access/check")
        call.json(
            right=right,
            name=name,
            prefix=prefix,
            uid=uid,
            gids=list(gids),
            cgroup=cgroup,
            unit=unit,
        )
        return await call.answer(AccessCheckAnswer)

    async def create_token(
        self,
        *,
        role: Literal["learner", "voter"] | None = None,
        ttl: Duration | None = None,
        name: str | None = None,
        replace: bool = False,
        hosts: int | None = None,
        ephemeral: Duration | None = None,
    ) -> TokenAnswer:
        """Creates a join token. If the response is lost, an unknown token may exist until it
        expires.

        The token admits up to `hosts` learners. With `ephemeral`, it admits any number until it
        is revoked, and each is removed after it has been silent for that long.
        """
        silence = duration_text(ephemeral)
        call = self._daemon.call("POST", "/v1/tokens", hosts=hosts, ephemeral=silence)
        call.json(role=role, ttl=duration_text(ttl), name=name, replace=replace)
        return await call.answer(TokenAnswer)

    async def tokens(self) -> TokensAnswer:
        """Returns the join tokens that the cluster still remembers."""
        return await self._daemon.call("GET", "/v1/tokens").answer(TokensAnswer)

    async def revoke_token(self, id: str) -> TokenView:
        """Revokes a join token. Has no effect if a host has already used it."""
        return await self._daemon.call("DELETE", "/v1/tokens/", id).answer(TokenView)

    async def ca(self) -> CaAnswer:
        """Returns what this node knows about the CA, its rotation and all certificates."""
        return await self._daemon.call("GET", "/v1/ca").answer(CaAnswer)

    async def rotate_ca(self) -> CaAnswer:
        """Starts a CA rotation. This node must have the CA key."""
        return await self._daemon.call("POST", "/v1/ca/rotate").answer(CaAnswer)

    async def force_ca(self) -> CaAnswer:
        """Ends the current phase of a rotation even if some members have not completed it."""
        return await self._daemon.call("POST", "/v1/ca/finish").json(force=True).answer(CaAnswer)
