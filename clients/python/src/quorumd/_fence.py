"""The lock or election under which keys are written."""

from dataclasses import dataclass
from typing import Literal

from ._codec import Data, to_bytes
from ._errors import Invalid
from ._txn import Compare


@dataclass(frozen=True)
class Fence:
    """The condition that a token holds a lock or leads an election.

    With `fence=`, `put`, `delete` and `txn` raise `LockNotHeld` unless it holds.
    """

    kind: Literal["election", "lock"]
    name: Data
    token: int


@dataclass(frozen=True)
class HoldFence(Fence, Compare):
    """The fence of a `Hold`, which is also a comparison for `txn`."""


def fence_query(fence: Fence | None) -> dict[str, Data | int]:
    if fence is None:
        return {}
    if not isinstance(fence, Fence):
        raise Invalid(f"`fence` must be a Fence, such as `hold.fence()`, not {fence!r}")
    return {fence.kind: to_bytes(fence.name), "token": fence.token}
