//! Decides when the fencer resets the host and when it feeds the watchdog, without any I/O.
//!
//! The watchdog is fed for as long as it would still expire by the deadline. A renewal or a
//! completed stop saves the host until the very end, so the timeout costs the units no time.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::time::Duration;

use quorumd_client::BootInstant;

use super::Fence;

/// Longest pause while there is a deadline. The fencer's timer does not count a suspend.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The last feeding is planned this early, so that a late timer does not miss it.
const LAST_FEEDING_AHEAD: Duration = Duration::from_millis(100);

/// The time by which the host must be reset, unless the units of one lease stop before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    pub(super) fence: Fence,
    pub(super) at: BootInstant,
}

/// What to do with an armed watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feeding {
    Disarm,
    Feed,
    /// The kernel also feeds a watchdog when the process that has it open dies. That would be too
    /// late for this deadline, so the device must not stay open.
    FeedAndClose,
    Starve,
}

/// Returns the shortest time to live for a watchdog. With it, feeding ends only after the units
/// were told to stop, which is at least three eighths of the time to live before the deadline.
pub(super) const fn least_ttl(timeout: Duration) -> Duration {
    timeout.saturating_mul(3)
}

pub(super) fn must_reset(now: BootInstant, deadlines: &[Deadline]) -> bool {
    deadlines.iter().any(|deadline| deadline.at <= now)
}

pub(super) fn feeding(now: BootInstant, deadlines: &[Deadline], timeout: Duration) -> Feeding {
    // Without sysrq, the watchdog also carries out the reset for `fence: reboot`.
    if must_reset(now, deadlines) {
        return Feeding::Starve;
    }

    let watched = deadlines.iter().filter(|deadline| deadline.fence == Fence::Watchdog);
    match watched.map(|deadline| deadline.at.since(now)).min() {
        None => Feeding::Disarm,
        Some(left) if left >= timeout * 2 => Feeding::Feed,
        Some(left) if left >= timeout => Feeding::FeedAndClose,
        Some(_) => Feeding::Starve,
    }
}

/// Returns how long the fencer may sleep unless a deadline changes.
pub(super) fn pause(now: BootInstant, deadlines: &[Deadline], timeout: Duration) -> Duration {
    let pauses = deadlines.iter().flat_map(|deadline| {
        let left = deadline.at.since(now);
        [PAUSE_MAX, left, left.saturating_sub(timeout + LAST_FEEDING_AHEAD)]
    });
    pauses.filter(|pause| !pause.is_zero()).min().unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn at(millis: u64) -> BootInstant {
        BootInstant::from_since_boot(Duration::from_millis(millis))
    }

    #[test]
    fn the_watchdog_expires_just_before_the_earliest_deadline_whenever_the_fencer_dies() {
        for earliest in (5_000..30_000).step_by(37).map(at) {
            let deadlines =
                [at(60_000), earliest].map(|at| Deadline { fence: Fence::Watchdog, at });
            let mut now = at(0);
            let mut expiry = now;

            while !must_reset(now, &deadlines) {
                let feeding = feeding(now, &deadlines, TIMEOUT);
                if feeding != Feeding::Starve {
                    assert!(now <= expiry, "it was fed too late");
                    expiry = now + TIMEOUT;
                }
                // The worst case: the fencer hangs from now on, and is killed at the last moment.
                let latest = if feeding == Feeding::Feed { expiry + TIMEOUT } else { expiry };
                assert!(latest <= earliest, "{feeding:?} at {now:?} for {earliest:?}");
                now = now + pause(now, &deadlines, TIMEOUT);
            }
            assert_eq!(now, earliest);
            assert!(earliest.since(expiry) <= LAST_FEEDING_AHEAD);
        }
    }

    #[test]
    fn the_watchdog_is_off_unless_a_service_needs_it() {
        let reboot = [Deadline { fence: Fence::Reboot, at: at(1_000) }];
        assert_eq!(feeding(at(0), &[], TIMEOUT), Feeding::Disarm);
        assert_eq!(feeding(at(0), &reboot, TIMEOUT), Feeding::Disarm);
        assert_eq!(feeding(at(1_000), &reboot, TIMEOUT), Feeding::Starve);
        assert_eq!(pause(at(0), &[], TIMEOUT), Duration::MAX);
    }
}
