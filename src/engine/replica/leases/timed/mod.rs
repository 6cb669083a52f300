//! Decides when a timed lock (`POST /v1/locks/{name}?for=5s`) is granted, and when it ends.
//!
//! Each daemon ends its own grants, because only it can read its callers' clocks and see their
//! processes exit. The lease is longer, and ends the lock only if a daemon has failed.
//!
//! A grant is safe because the queue entry outlasts it:
//!
//! - A grant follows a *claim*: a write that this daemon has sent after the request arrived, and
//!   that has started the lease again for long enough, also for all earlier grants (`request.rs`).
//! - A release names the generation of a claim, so any later claim voids it. The daemon grants
//!   nothing more under that generation (`grants.rs`).
//! - So only the daemon of the newest claim can release. It first waits until each earlier daemon
//!   has sent its void release, or until that daemon's claim has run out (`claims.rs`).
//!
//! A grant to an agent's caller has the full margins of a lease, unless the agent reports its end.

pub(crate) mod claims;
pub(crate) mod grants;
pub(crate) mod request;
#[cfg(test)]
mod timed_test;

use quorumd_base::{Instant, Span, mutant};

/// One moment on both clocks by which a caller on this kernel may count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The clock of this node, which runs at the rate of the hardware.
    pub instant: Instant,
    /// `CLOCK_MONOTONIC`, which NTP may slew by up to a tenth.
    pub slewed: Instant,
}

impl Moment {
    /// Returns the time that has passed on the slower clock.
    pub fn since(self, earlier: Self) -> Span {
        mutant!(TimedLockIgnoresWait, return self.instant.since(earlier.instant));
        self.instant.since(earlier.instant).min(self.slewed.since(earlier.slewed))
    }

    /// Returns the time until both clocks have reached `end`.
    pub fn until(self, end: Self) -> Span {
        mutant!(TimedLockIgnoresWait, return end.instant.since(self.instant));
        end.instant.since(self.instant).max(end.slewed.since(self.slewed))
    }

    /// Returns the moment at which both clocks have counted `span` more.
    #[must_use]
    pub fn after(self, span: Span) -> Self {
        Self { instant: self.instant + span, slewed: self.slewed + span }
    }

    /// Returns the moment at which both moments have passed.
    #[must_use]
    pub fn or_later(self, other: Self) -> Self {
        Self { instant: self.instant.max(other.instant), slewed: self.slewed.max(other.slewed) }
    }
}
