"""The lock or election under which keys are written."""

from dataclasses import dataclass
from typing import Literal

from ._codec import Data, to_bytes
from ._errors import Invalid


@dataclass(frozen=True)
class Fence:
    """The condition that a token holds a lock or leads an election.

    With `fence=`, `put`, `delete` and `txn` raise `LockNotHeld` unless it holds.
    """

    kind: Literal["election", "lock"]
    name: Data
    token: int


def fence_query(fence: Fence | None) -> dict[str, Data | int]:
    if fence is None:
        return {}
    if not isinstance(fence, Fence):
        raise Invalid(
            f"`fence` must be a Fence, not {fence!r}; `Hold.fence()` is a comparison for `txn`"
        )
    return {fence.kind: to_bytes(fence.name), "token": fence.token}
