//! Streams the state of a request for a lock, an election or a barrier: first while the request
//! waits, then while it holds.

use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::Revision;
use quorumd_client::messages::{BarrierMessage, HexId, LeaseState, PlaceMessage};
use quorumd_engine::replica::{LOST_MESSAGE_MARGIN, Loss, RequestEnd, Standing};
use quorumd_engine::state::QueueKind;
use tokio::time::{Duration, Instant};

use super::changes::{Changes, Ending};
use super::progress::Progress;
use super::validity::{ENDED, LeaseReport, UNCONFIRMED, report_due, takeover, wait_for_deadline};
use super::waiter::{Observed, RELEASED, Tenure, Waiting};
use crate::api::tables::bound::ReleaseGuard;
use crate::node::Topic;
use crate::sidecar::http::connection::Activity;
use crate::sidecar::http::problem::{ApiError, NamedHolders};
use crate::sidecar::http::stream::{Framing, MessageSender};

/// Longest time between two `waiting` messages. Common HTTP clients cut a connection after five
/// seconds of silence.
const WAITING_SILENCE_MAX: Duration = Duration::from_secs(3);

impl Waiting {
    /// Sends a message for every change, until the lock is lost or the barrier opens.
    pub(super) async fn stream(
        mut self,
        sender: &MessageSender,
        framing: Framing,
        connection: &Arc<Activity>,
        guard: &mut ReleaseGuard,
    ) {
        let mut changes = self.subscribe_to_turn();
        let mut seen = match self.stream_wait(sender, framing, &mut changes, guard).await {
            Ok(seen) => seen,
            // For example, the daemon stops. The guard then removes the queue entry.
            Err(failure) => return sender.send(error(failure, framing)).await,
        };

        // Other entries do not concern a holder. Its own may have ended before this subscription.
        if let Standing::Held(_) = seen.standing {
            let entry = Topic::Entry(self.waiter.queue.clone(), self.waiter.token);
            changes = changes.and_queue(&self.context, entry);
            seen = self.observe();
        }

        if let Standing::Held(_) | Standing::Ready(_) = seen.standing {
            self.context.metrics.held(self.waiter.queue.kind, self.requested_at.elapsed());
            if self.tenure != Tenure::Request {
                guard.end(RequestEnd::HandedOver);
            }
        }

        // While the caller holds the lock, it must always know a recent lease deadline.
        let mut reported = None;
        let mut taken_over = None;
        while let Standing::Held(deadline) = seen.standing {
            if taken_over.is_none() {
                taken_over = takeover(&self.context.node, self.waiter.lease);
                // A holder that is already at risk must learn the new reason too.
                reported = reported.filter(|_| taken_over.is_none());
            }
            let report = LeaseReport::of(deadline).after(taken_over.clone());
            let now = Instant::now();
            let (is_due, next_check) = report_due(reported, report.state, report.valid_for, now);
            if is_due {
                // The guard must know first, because the caller may start to work at once.
                guard.report_to(connection);
                let message = self.held_message(&report, taken_over.as_deref(), seen.revision);
                sender.send(framing.encode(None, &message)).await;
                let valid_for = Duration::from_millis(deadline.valid_for.as_millis());
                reported = Some((report.state, now, valid_for));
            }

            match changes.next(next_check).await {
                Ok(()) => seen = self.observe(),
                // The caller still holds the lock.
                Err(ending) if self.tenure != Tenure::Request => {
                    return sender.send(error(ending.failure, framing)).await;
                }
                // The caller may still be working, so the lock is not released before the deadline.
                Err(Ending { reason, .. }) => {
                    sender.send(lost(reason, framing)).await;
                    return wait_for_deadline(&self.context.node, self.waiter.lease).await;
                }
            }
        }

        sender.send(self.last_message(seen.standing, taken_over.as_deref(), framing)).await;
    }

    /// Sends `waiting` messages, and returns the state in which the wait has ended.
    async fn stream_wait(
        &mut self,
        sender: &MessageSender,
        framing: Framing,
        changes: &mut Changes,
        guard: &mut ReleaseGuard,
    ) -> Result<Observed, ApiError> {
        let mut progress = Progress::new(&self.context.node, &self.waiter.queue);
        let mut may_have_moved = false;
        let mut sent_at = None;
        let mut sent_position = None;
        loop {
            let now = Instant::now();
            let seen = self.observe();
            self.context.node.view().gate.check_not_blocked()?;
            let ahead = match seen.standing {
                Standing::Waiting(ahead) => ahead,
                Standing::NeedsNewToken => {
                    self.requeue(guard).await?;
                    *changes = self.subscribe_to_turn();
                    may_have_moved = true;
                    continue;
                }
                Standing::TimedOut => {
                    self.cancel().await?;
                    continue;
                }
                _ => return Ok(seen),
            };

            let (is_due, next_check) = waiting_due(sent_at, &seen, now);
            if is_due || may_have_moved {
                let holders = self.holders();
                let tokens = Vec::from_iter(holders.first.iter().map(|holder| holder.token));
                let position = Some((ahead, holders.count, tokens));
                if is_due || position != sent_position {
                    // A waiter must not miss its turn because its message waits for memory.
                    let unnamed = NamedHolders { first: Vec::new(), count: holders.count };
                    let full =
                        self.account.try_fit_message(self.waiting_message(ahead, holders, framing));
                    let message =
                        full.unwrap_or_else(|| self.waiting_message(ahead, unnamed, framing));
                    sender.send(message).await;
                    sent_at = Some(now);
                    sent_position = position;
                    progress.pause();
                }
            }

            self.check_not_behind()?;
            may_have_moved = tokio::select! {
                biased;
                next = changes.next(next_check) => {
                    next.map_err(|ending| ending.failure)?;
                    false
                }
                () = progress.changed() => true,
            };
        }
    }

    fn last_message(&self, standing: Standing, takeover: Option<&str>, framing: Framing) -> Bytes {
        match standing {
            Standing::Ready(released) => {
                let token = released.get();
                let place = self.waiter.token.get();
                framing.encode(None, &BarrierMessage::Ready { token, count: self.slots, place })
            }
            Standing::Lost(Loss::LeaseEnded) => lost(takeover.unwrap_or(ENDED), framing),
            Standing::Lost(Loss::Released) | Standing::NeedsNewToken => lost(RELEASED, framing),
            _ => lost(takeover.unwrap_or(UNCONFIRMED), framing),
        }
    }

    fn waiting_message(&self, ahead: u64, holders: NamedHolders, framing: Framing) -> Bytes {
        let token = self.waiter.token.get();
        let lease = HexId(self.waiter.lease.get());
        if self.waiter.queue.kind != QueueKind::Barrier {
            let message = PlaceMessage::Waiting {
                position: ahead,
                token,
                lease,
                holder_count: holders.count_if_cut(),
                holders: holders.first,
            };
            return framing.encode(None, &message);
        }

        let present = u64::from(self.slots).saturating_sub(ahead);
        let message = BarrierMessage::Waiting { present, count: self.slots, place: token, lease };
        framing.encode(None, &message)
    }

    fn held_message(
        &self,
        report: &LeaseReport,
        takeover: Option<&str>,
        revision: Revision,
    ) -> PlaceMessage {
        let token = self.waiter.token.get();
        let lease = HexId(self.waiter.lease.get());
        let valid_for_ms = report.valid_for.unwrap_or_default().as_millis();
        let revision = revision.get();
        match (report.state, self.waiter.queue.kind) {
            (LeaseState::AtRisk, _) => {
                let (reason, taken_over) = (report.reason.clone(), takeover.is_some());
                PlaceMessage::AtRisk { token, lease, valid_for_ms, reason, taken_over }
            }
            (_, QueueKind::Election) => {
                PlaceMessage::Leader { token, lease, valid_for_ms, revision }
            }
            (_, QueueKind::Barrier | QueueKind::Lock) => {
                PlaceMessage::Held { token, lease, valid_for_ms, revision }
            }
        }
    }
}

/// Encodes the last message of a stream whose queue entry is lost. Barriers have the same message.
fn lost(reason: &str, framing: Framing) -> Bytes {
    framing.encode(None, &PlaceMessage::Lost { reason: reason.to_owned() })
}

/// Encodes the last message of a stream that failed. Barriers have the same message.
fn error(failure: ApiError, framing: Framing) -> Bytes {
    framing.encode(None, &PlaceMessage::Error(failure.with_applied().into_problem()))
}

/// Decides if a `waiting` message is due without a change, and returns when to decide again at the
/// latest.
fn waiting_due(sent_at: Option<Instant>, seen: &Observed, now: Instant) -> (bool, Instant) {
    // Often enough that a caller can renew its lease with each message, and needs no timer.
    let silence = WAITING_SILENCE_MAX.min(seen.ttl.as_duration() / 3);
    let (is_due, next) = match sent_at {
        Some(at) if now < at + silence => (false, at + silence),
        _ => (true, now + silence),
    };

    // The waiter must also wake up in time to report a lost lease or a timeout.
    let left = seen.valid_for.less(LOST_MESSAGE_MARGIN).min(seen.wait_left);
    (is_due, next.min(now + left.as_duration()))
}

#[cfg(test)]
mod tests {
    use quorumd_base::Span;

    use super::*;

    fn waiting(ttl_ms: u64, wait_left_ms: u64) -> Observed {
        let (ttl, wait_left) = (Span::from_millis(ttl_ms), Span::from_millis(wait_left_ms));
        Observed {
            standing: Standing::Waiting(2),
            ttl,
            valid_for: ttl,
            wait_left,
            revision: Revision(3),
        }
    }

    #[test]
    fn a_waiter_wakes_up_at_its_deadline() {
        let (now, seen) = (Instant::now(), waiting(10_000, 300));
        assert_eq!(waiting_due(None, &seen, now), (true, now + Duration::from_millis(300)));
    }

    #[test]
    fn waiting_is_repeated_after_three_seconds_or_a_third_of_the_time_to_live() {
        let (now, ms) = (Instant::now(), Duration::from_millis);
        for (ttl, silence) in [(60_000, ms(3_000)), (1_500, ms(500))] {
            let (seen, due) = (waiting(ttl, 3_600_000), now + silence);
            assert_eq!(waiting_due(None, &seen, now), (true, due));
            assert_eq!(waiting_due(Some(now), &seen, due - ms(1)), (false, due));
            assert_eq!(waiting_due(Some(now), &seen, due), (true, due + silence));
        }
    }
}
