//! Computes the time to live with which work survives the election of a Raft leader on a slow link.

use std::time::Duration;

use quorumd_base::Span;
use quorumd_base::limits::deadline_margin;
use quorumd_base::timing::renewal_interval;
use quorumd_client::BootInstant;

use super::timing::{Validity, WorkKind};

/// The kernel removes a virtual IP this long before the lease deadline (`address/lifetime.rs`).
const ADDRESS_RESERVE: Duration = Duration::from_secs(1);
/// The longest `ttl` of a service file.
const TTL_SECONDS_MAX: u64 = 3_600;

/// Returns the first whole second that suffices if an election delays a renewal by `delay`, or
/// `None` if `ttl` suffices.
pub(super) fn needed_ttl(ttl: Duration, kind: WorkKind, delay: Duration) -> Option<Duration> {
    if tolerated_delay(ttl, kind) >= delay {
        return None;
    }
    let mut longer = (ttl.as_secs() + 1..=TTL_SECONDS_MAX).map(Duration::from_secs);
    longer.find(|&ttl| tolerated_delay(ttl, kind) >= delay)
}

/// Returns how late a renewal may be before the work is interrupted.
fn tolerated_delay(ttl: Duration, kind: WorkKind) -> Duration {
    let renewed_at = BootInstant::default();
    let valid_for = ttl.saturating_sub(deadline_margin(Span::from_duration(ttl)).as_duration());
    let validity = Validity { ttl, until: renewed_at.plus_validity(valid_for) };

    // Units may have virtual IPs too.
    let mut interrupted_at = validity.terminate_at(kind);
    if kind != WorkKind::Command {
        interrupted_at = interrupted_at.min(validity.until - ADDRESS_RESERVE);
    }
    interrupted_at.since(renewed_at + renewal_interval(ttl))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_link_needs_more_than_the_default() {
        let seconds = Duration::from_secs;
        for (kind, ttl_ms, renewal_ms, wanted) in [
            (WorkKind::Address, 2_800, 50, None),
            (WorkKind::Address, 2_800, 200, Some(4)),
            (WorkKind::Address, 2_800, 700, Some(7)),
            (WorkKind::Address, 7_000, 700, None),
            (WorkKind::Command, 6_000, 200, None),
            (WorkKind::Units(seconds(0)), 8_000, 200, None),
            (WorkKind::Units(seconds(0)), 8_000, 700, Some(10)),
            (WorkKind::Units(seconds(5)), 10_000, 700, Some(13)),
            (WorkKind::FencedUnits(seconds(5)), 15_000, 1_000, Some(17)),
        ] {
            let delay = Duration::from_millis(1_148 + 4 * renewal_ms);
            let needed = needed_ttl(Duration::from_millis(ttl_ms), kind, delay);
            assert_eq!(needed, wanted.map(seconds), "{kind:?}, {ttl_ms} ms, {renewal_ms} ms");
        }
    }
}
