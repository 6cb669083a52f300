"""Derives the times of `candidate.lead` from its grace and its TTL.

A step has two parts. A renewal must be granted within the first, and the second is the grace.
`timing.rs` in the Rust client has the same rules, and its `timings.txt` checks both.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from ._errors import Invalid
from ._wait import NEVER

# The first part of a step without a TTL.
_RENEW_WITHIN_MS = 4000
# Bounds the time until a leader learns of a move or a pause.
_RENEW_EVERY_MAX_MS = 500
# How long a Raft election interrupts renewals at the default timings: 1.5 election timeouts, the
# delay of a witness, three fsyncs and five round trips (docs/internals/supervisor.md).
_ELECTION_MS = 1200
# Sidecars refuse a shorter TTL.
_TTL_MIN_MS = 2000
# Sidecars refuse a longer step. Their error names `for`, which the caller of `lead` does not know.
_STEP_MAX_MS = 12 * 60 * 60 * 1000


@dataclass(frozen=True)
class Timing:
    """The times of the steps that one call of `lead` requests, in seconds."""

    ttl: float | None
    """None leaves the TTL to the sidecar."""
    grace: float
    _renew_within_ms: int

    @staticmethod
    def without_ttl(grace: float) -> Timing:
        return Timing(None, grace, _RENEW_WITHIN_MS)

    @staticmethod
    def with_ttl(grace: float, ttl: float) -> Timing:
        """Uses the longest step that the TTL covers, which is five sixths of it."""
        if grace * 1000 == NEVER:
            raise Invalid("grace must be finite")
        largest = _STEP_MAX_MS * 6 // 5 // 1000
        if ttl > largest:
            raise Invalid(f"ttl={ttl} seconds is too long: use at most ttl={largest}")

        grace_ms, ttl_ms = math.ceil(round(grace * 1000, 3)), math.floor(round(ttl * 1000, 3))

        # The outage is three quarters of a short `renew_within`.
        shortest_step_ms = grace_ms + _ELECTION_MS * 4 // 3
        smallest_ms = max((shortest_step_ms * 6 + 4) // 5, _TTL_MIN_MS)
        if ttl_ms < smallest_ms:
            raise Invalid(
                f"ttl={ttl} is too short for grace={grace}, because a Raft election could stop "
                f"the work: use at least ttl={smallest_ms / 1000}"
            )

        return Timing(ttl_ms / 1000, grace_ms / 1000, ttl_ms * 5 // 6 - grace_ms)

    @property
    def renew_within(self) -> float:
        """The work stops this long after the last granted request was sent."""
        return self._renew_within_ms / 1000

    @property
    def length(self) -> float:
        """The parameter `for`."""
        return self.renew_within + self.grace

    @property
    def _renew_every_ms(self) -> int:
        return min(self._renew_within_ms // 8, _RENEW_EVERY_MAX_MS)

    @property
    def renew_every(self) -> float:
        return self._renew_every_ms / 1000

    @property
    def retry_every(self) -> float:
        """The shortest time from a renewal that has failed to the next one."""
        return self._renew_every_ms * 2 // 5 / 1000

    @property
    def tolerated_outage(self) -> float:
        # An outage may begin just when a renewal is due. After it, a retry and its response get the
        # same time again.
        return (self._renew_within_ms - 2 * self._renew_every_ms) / 1000

    @property
    def first_step_age_max(self) -> float:
        """The age from which a first step begins no work.

        A step can be old, because an agent repeats a waiting request at its next member. With a
        TTL, the step must leave time for a renewal that is just as slow.
        """
        return self.renew_within if self.ttl is None else self.renew_within / 2
