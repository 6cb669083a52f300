//! Decides when a timed lock (`POST /v1/locks/{name}?for=5s`) is granted, and when it ends.
//!
//! Each daemon ends its own grants, because only it can read its callers' clocks and see their
//! processes exit. The lease is longer, and ends the lock only if a daemon has failed.
//!
//! A grant is safe because the queue entry outlasts it:
//!
//! - A grant follows a *claim*: a write that this daemon has sent after the request arrived, and
//!   that has started the lease again for long enough, also for all earlier grants (`request.rs`).
//!   A waiter's claim may reach the log early, and then takes effect at its turn
//!   (`state/queue/early_claim.rs`). It still counts from when it was sent.
//! - A release names the generation of a claim, so any later claim voids it. The daemon grants
//!   nothing more under that generation (`grants.rs`).
//! - So only the daemon of the newest claim can release. It first waits until each earlier daemon
//!   has sent its void release, or until that daemon's claim has run out (`claims.rs`).
//!
//! A grant to an agent's caller has the full margins of a lease, unless the agent reports its end.
//! `remote.rs` explains how its time is counted.
//!
//! # An example
//!
//! Alice locks for 10 s on web1, and passes the token to Bob, who extends the lock on web2. The
//! *generation* of the lease grows with each claim, and a release is *void* if it names an old one.
//!
//! ```text
//!  time    log entry                       generation  open claims  owner
//!  0 s     web1: AcquireTimed, TTL 13 s    2           web1         Alice, until 10.8 s
//!  4 s     web2: Claim of 2, TTL 73 s      3           web1, web2   none
//!  5 s     (Bob exits. web2 waits, because Alice may still be working.)
//!  10.8 s  web1: Lapse of 2, which is void 3           web2
//!  10.8 s  web2: Lapse of 3                the lock is free
//! ```
//!
//! If web1 had failed, web2 would have waited until web1's claim ran out, at 13 s. Without Bob,
//! web1's `Lapse` would have freed the lock. And if web1 had restarted, and forgotten its grant, it
//! would have read the owner, and sent `End` at Alice's exit or after that deadline (`ends/`).

pub(crate) mod approach;
pub(crate) mod claims;
pub(crate) mod grants;
pub(crate) mod remote;
pub(crate) mod request;
#[cfg(test)]
mod timed_test;

use quorumd_base::{Instant, Span, mutant};

use super::ends::End;
use crate::state::ClockReading;

/// A lock outlasts its granted time by this much, for an extension that is a little late.
pub(super) const GRACE: Span = Span::from_millis(750);
/// How often a sidecar looks whether a grant is over, once that is near.
const LOOK_EVERY: Span = Span::from_millis(50);

/// One moment on both clocks by which a caller on this kernel may count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

    /// Returns when to look again whether `end` is reached, or `None` if it is. The two clocks can
    /// run apart, so a long time is approached in steps.
    pub(super) fn pause_before(self, end: Self) -> Option<Span> {
        let left = self.until(end);
        (left > Span::ZERO).then(|| left.min(left.times(3).divided_by(4) + LOOK_EVERY))
    }
}

impl End for Moment {
    fn or_later(self, later: Self) -> Self {
        Self { instant: self.instant.max(later.instant), slewed: self.slewed.max(later.slewed) }
    }
}

impl From<ClockReading> for Moment {
    fn from(ClockReading { raw_us, slewed_us }: ClockReading) -> Self {
        Self { instant: Instant::from_micros(raw_us), slewed: Instant::from_micros(slewed_us) }
    }
}

impl From<Moment> for ClockReading {
    fn from(Moment { instant, slewed }: Moment) -> Self {
        Self { raw_us: instant.as_micros(), slewed_us: slewed.as_micros() }
    }
}
