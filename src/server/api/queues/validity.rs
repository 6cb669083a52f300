//! Decides what a stream tells the holder of a lease about the lease deadline, and when.

use quorumd_base::{LeaseId, Span};
use quorumd_client::messages::{HexId, LeaseMessage, LeaseState};
use quorumd_engine::replica::{DeadlineState, LOST_MESSAGE_MARGIN, LeaseDeadline};
use tokio::time::{Duration, Instant};

use crate::node::{Clock, Node};

/// How long a stopping daemon waits for a holder's connection while other holders need its
/// successor to renew their leases.
const WAIT_BEFORE_RESTART_MAX: Span = Span::from_secs(1);

/// The reason for a lease that no longer exists.
pub const ENDED: &str = "the lease has ended";

/// The reason for a lease whose deadline has passed.
pub const UNCONFIRMED: &str = "the lease could not be confirmed in time";

/// The reason for a lease whose confirmation is late.
pub const OVERDUE: &str = "a confirmation of the lease is overdue";

/// Says who has taken a lease over. Returns `None` if nobody has.
pub fn takeover(node: &Node, lease: LeaseId) -> Option<String> {
    let by = node.view().machine.lease(lease)?.taken_over_by?;
    let status = node.status();
    let host = status.recorded_name(&node.view().machine, by.node);
    let on_host = host.map(|host| format!(" on {host}")).unwrap_or_default();
    Some(format!("an operator has taken this lease over (user {}{on_host})", by.uid))
}

/// The state of a lease that this node may report now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseReport {
    pub state: LeaseState,
    /// Time until the lease deadline. `None` if this node has no deadline for the lease.
    pub valid_for: Option<Span>,
    /// The reason for the state. `None` if the lease is simply active.
    pub reason: Option<String>,
}

impl LeaseReport {
    pub fn lost(reason: &str) -> Self {
        Self {
            state: LeaseState::Lost,
            valid_for: Some(Span::ZERO),
            reason: Some(reason.to_owned()),
        }
    }

    /// Returns the state for a lease deadline. The lease counts as lost shortly before the
    /// deadline.
    pub fn of(lease_deadline: LeaseDeadline) -> Self {
        let valid_for = Some(lease_deadline.valid_for);
        if lease_deadline.is_ending() {
            return Self::lost(UNCONFIRMED);
        }
        match lease_deadline.state {
            DeadlineState::Active => Self { state: LeaseState::Active, valid_for, reason: None },
            _ => Self { state: LeaseState::AtRisk, valid_for, reason: Some(OVERDUE.to_owned()) },
        }
    }

    /// Gives a [`takeover`] as the reason. That is no loss before the lease deadline, because a
    /// client responds to a loss by revoking its lease, without waiting for its work.
    pub fn after(self, takeover: Option<String>) -> Self {
        match (takeover, self.state) {
            (None, _) => self,
            (reason, LeaseState::Lost) => Self { reason, ..self },
            (reason, _) => Self { state: LeaseState::AtRisk, reason, ..self },
        }
    }

    pub fn message(&self, lease: LeaseId) -> LeaseMessage {
        LeaseMessage {
            state: self.state,
            lease: HexId(lease.get()),
            valid_for_ms: self.valid_for.unwrap_or_default().as_millis(),
            ttl_ms: None,
            bind: None,
            revision: None,
            reason: self.reason.clone(),
        }
    }
}

/// Returns the time until a lease deadline in milliseconds, or 0 if there is no deadline.
pub fn valid_for(lease_deadline: Option<LeaseDeadline>) -> u64 {
    lease_deadline.map_or(0, |lease_deadline| lease_deadline.valid_for.as_millis())
}

/// Stops renewing a lease, and waits until its deadline.
///
/// The holder has just been informed that the daemon stops. It can still finish its work before
/// anyone else holds. When it has finished, it closes its connection, which drops this future and
/// releases the lock at once. Otherwise the lease expires, whether or not this daemon still runs.
pub async fn wait_for_deadline(node: &Node, lease: LeaseId) {
    let mut wait =
        node.lease_deadline(lease).map_or(Span::ZERO, |lease_deadline| lease_deadline.valid_for);
    node.abandon_lease(lease);

    // The next boot cannot renew the other leases before this daemon has stopped.
    if node.is_draining() && node.view().awaits_next_boot(Clock.instant()) {
        wait = wait.min(WAIT_BEFORE_RESTART_MAX);
    }
    tokio::time::sleep(wait.as_duration()).await;
}

/// Decides if a message about the state is due, and when to check again.
///
/// The next check is before the lease deadline. An active lease is reported again when half of the
/// last reported time has passed, so that the reader always knows a recent deadline, and at once if
/// the deadline has moved by more than a keepalive adds, as it does before a restart.
pub fn report_due(
    reported: Option<(LeaseState, Instant, Duration)>,
    state: LeaseState,
    valid_for: Option<Span>,
    now: Instant,
) -> (bool, Instant) {
    let far = now + Duration::from_secs(3_600);
    let lost_at = valid_for.map_or(far, |span| now + span.less(LOST_MESSAGE_MARGIN).as_duration());
    let refresh_at = |reported_at: Instant, valid_for: Duration| {
        if valid_for.is_zero() { far } else { reported_at + valid_for / 2 }
    };
    let has_grown =
        |before: Duration| valid_for.is_some_and(|span| span.as_duration() > before * 5 / 4);

    if let Some((reported_state, reported_at, reported_valid_for)) = reported
        && reported_state == state
    {
        // Only the active state is reported again while it lasts.
        if state != LeaseState::Active {
            return (false, lost_at);
        }

        let refresh_due = refresh_at(reported_at, reported_valid_for);
        if refresh_due > now && !has_grown(reported_valid_for) {
            return (false, lost_at.min(refresh_due));
        }
    }

    let valid_for = valid_for.map_or(Duration::ZERO, Span::as_duration);
    (true, lost_at.min(refresh_at(now, valid_for)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_reported_when_it_changes_and_at_half_of_an_active_validity() {
        use LeaseState::{Active, AtRisk};
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let margin = LOST_MESSAGE_MARGIN.as_millis();
        for (reported, state, valid_ms, now_ms, is_due, next_ms) in [
            (None, Active, 9_000, 0, true, 4_500),
            (Some((Active, 9_000)), Active, 9_000, 0, false, 4_500),
            (Some((Active, 9_000)), Active, 9_000, 4_500, true, 9_000),
            (Some((Active, 9_000)), AtRisk, 4_000, 0, true, 2_000),
            (Some((AtRisk, 4_000)), Active, 9_000, 0, true, 4_500),
            (Some((AtRisk, 100)), AtRisk, 100, 0, false, 100 - margin),
        ] {
            let reported = reported.map(|(state, valid_ms)| (state, start, ms(valid_ms)));
            let valid_for = Some(Span::from_millis(valid_ms));
            let decision = report_due(reported, state, valid_for, start + ms(now_ms));
            assert_eq!(decision, (is_due, start + ms(next_ms)), "{state:?} after {reported:?}");
        }
    }
}
