//! The formulas for the timing of leases on which daemons, clients and supervisors must agree.
//!
//! `docs/operations/failover.md` explains them. The daemon's margin is
//! [`deadline_margin`](crate::limits::deadline_margin).

use std::time::Duration;

use crate::{Span, limits};

/// The default of `raft.election_timeout`.
pub const ELECTION_TIMEOUT_DEFAULT: Span = Span::from_millis(625);

/// Returns how long a Raft election that succeeds in its first round interrupts renewals.
/// `round_trips` is the total time that its messages and the next renewal spend on the network.
pub const fn election_outage(election_timeout: Span, round_trips: Span) -> Span {
    const WITNESS_DELAY_MS: u64 = 60;
    const FSYNC_MS: u64 = 50;

    let detection_ms = election_timeout.as_millis() * 3 / 2;
    Span::from_millis(detection_ms + WITNESS_DELAY_MS + 3 * FSYNC_MS + round_trips.as_millis())
}

/// Returns how much of a daemon's `valid_for_ms` a client may use.
///
/// NTP can slow `CLOCK_BOOTTIME` down by a tenth, and does not steer the daemon's clock. Fifteen
/// sixteenths then last 104 % of `valid_for_ms`, and the daemon's margin ends at 106.7 %.
pub fn client_validity(valid_for: Duration) -> Duration {
    valid_for - valid_for / 16
}

/// Returns the time between two confirmations of a lease, even if the last one has no response.
pub fn confirmation_interval(ttl: Duration) -> Duration {
    (ttl / 10).clamp(Duration::from_millis(100), Duration::from_secs(5))
}

/// Returns the time between two renewals that succeed at once.
///
/// The time since the last renewal is missing during an election, which a virtual IP barely
/// outlasts. So a short lease is renewed more often.
pub fn renewal_interval(ttl: Duration) -> Duration {
    if ttl < limits::SHORT_TTL.as_duration() {
        limits::SHORT_TTL_RENEWAL_INTERVAL.as_duration()
    } else {
        confirmation_interval(ttl)
    }
}
