//! Decides when this node sends keepalives, for its own host lease and for its callers' leases.
//!
//! A host sends one keepalive for its own lease, not one for each lease: what is bound on this host
//! is a child of the host lease. `promises.rs` decides what this node may promise after a
//! confirmation. `admission.rs` handles keepalives on the leader.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::{Boot, Instant, LeaseId, Span, limits};
use crate::replica::Ticket;
use crate::replica::callers::Callers;
use crate::replica::requests::first_number;
use crate::wire::{KeepaliveAnswer, KeepaliveRequest};

/// Keepalives that this node must send, and those that wait for an answer.
///
/// Invariants:
/// - A context is never used twice, not even by another boot, so that a late answer confirms only
///   the keepalive that it answers.
/// - A confirmation counts from an instant before the keepalive was sent.
#[derive(Debug, Default)]
pub(super) struct Keepalives {
    host: Option<LeaseId>,
    host_due: Option<Instant>,
    last_heartbeat: Option<Instant>,
    queued: Vec<(Ticket, LeaseId)>,
    unanswered: BTreeMap<u64, SentKeepalive>,
    contexts_used: u64,
}

#[derive(Debug)]
struct SentKeepalive {
    sent: Instant,
    leases: Vec<LeaseId>,
    callers: Vec<(Ticket, LeaseId)>,
}

/// The result of the leader's answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Confirmed {
    /// The instant from which the confirmation counts.
    pub(super) sent: Instant,
    /// The leases that are still alive.
    pub(super) alive: Vec<LeaseId>,
    /// The callers to answer, each with true if its lease is alive.
    pub(super) callers: Vec<(Ticket, LeaseId, bool)>,
}

/// Number of keepalives within the shortest time to live that depends on them. What has passed
/// since the last one is missing during an election: see `docs/failover.md`.
const KEEPALIVES_PER_TTL: u64 = 10;
/// The time without an answer after which a keepalive counts as lost and is forgotten.
const FORGET_AFTER: Span = Span::from_secs(30);

impl Keepalives {
    /// Creates the empty table of one boot.
    pub(super) fn of_boot(boot: Boot) -> Self {
        Self { contexts_used: first_number(boot), ..Self::default() }
    }

    /// Sets this node's host lease, which was granted or has ended.
    pub(super) fn set_host(&mut self, host: Option<LeaseId>, now: Instant) {
        if self.host != host {
            self.host = host;
            self.host_due = host.map(|_| now);
        }
    }

    /// Returns this node's host lease while it is alive.
    pub(super) fn host(&self) -> Option<LeaseId> {
        self.host
    }

    /// Moves the next keepalive forward if the shortest time to live of the host's children
    /// requires it.
    pub(super) fn send_earlier(&mut self, shortest_ttl: Option<Span>, now: Instant) {
        let next = now + Self::interval(shortest_ttl);
        if let Some(due) = &mut self.host_due {
            *due = (*due).min(next);
        }
    }

    /// Sends the host's keepalive with the answer to this heartbeat, if it is due well before the
    /// next one. The leader then reads both at once, and one round confirms those of many hosts.
    pub(super) fn heartbeat_arrived(&mut self, now: Instant) {
        let gap = now.since(self.last_heartbeat.replace(now).unwrap_or(now));
        if self.is_host_due(now + gap.times(3).divided_by(4)) {
            self.host_due = Some(now);
        }
    }

    /// Queues a keepalive for a caller.
    pub(super) fn queue(&mut self, ticket: Ticket, lease: LeaseId) {
        self.queued.push((ticket, lease));
    }

    /// Removes and returns the callers whose keepalives are not sent yet.
    pub(super) fn take_queued(&mut self) -> Vec<Ticket> {
        self.queued.drain(..).map(|(ticket, _)| ticket).collect()
    }

    /// Sends the host's next keepalive at once, and ignores late answers to earlier ones. Called
    /// when the leader changed or can be reached again, after [`resend`](Self::resend).
    pub(super) fn restart(&mut self, now: Instant) {
        self.unanswered.clear();
        self.host_due = self.host.map(|_| now);
    }

    /// Queues the callers again whose keepalive was sent before `sent_before` and never answered,
    /// and forgets the callers that have left.
    pub(super) fn resend(&mut self, sent_before: Instant, callers: &Callers) {
        for way in self.unanswered.values_mut().filter(|way| way.sent < sent_before) {
            self.queued.append(&mut way.callers);
        }
        self.queued.retain(|&(ticket, _)| callers.contains(ticket));
    }

    fn is_host_due(&self, now: Instant) -> bool {
        self.host_due.is_some_and(|due| due <= now)
    }

    /// Returns the next keepalive to send, if one is due at `now`.
    pub(super) fn take_due(
        &mut self,
        shortest_ttl: Option<Span>,
        now: Instant,
    ) -> Option<KeepaliveRequest> {
        let host_is_due = self.is_host_due(now);
        if !host_is_due && self.queued.is_empty() {
            return None;
        }
        self.unanswered.retain(|_, way| now.since(way.sent) < FORGET_AFTER);
        let callers = std::mem::take(&mut self.queued);
        let mut leases: Vec<LeaseId> = callers.iter().map(|&(_, lease)| lease).collect();
        if host_is_due {
            leases.extend(self.host);
            self.host_due = Some(now + Self::interval(shortest_ttl));
        }
        leases.sort_unstable();
        leases.dedup();
        self.contexts_used += 1;
        let context = self.contexts_used;
        let way = SentKeepalive { sent: now, leases: leases.clone(), callers };
        self.unanswered.insert(context, way);
        Some(KeepaliveRequest { context, leases })
    }

    /// Handles an answer. Returns `None` if no keepalive waits for it, for example if it arrived
    /// twice.
    ///
    /// A caller is not answered yet if its lease is alive but this node has not applied the grant:
    /// the promise depends on the lease's time to live. The next [`resend`](Self::resend) asks for
    /// that lease again.
    pub(super) fn answered(
        &mut self,
        answer: &KeepaliveAnswer,
        is_known: impl Fn(LeaseId) -> bool,
    ) -> Option<Confirmed> {
        let way = self.unanswered.remove(&answer.context)?;
        let gone: BTreeSet<LeaseId> = answer.gone.iter().copied().collect();
        let is_alive = |lease: &LeaseId| !gone.contains(lease);
        let alive = way.leases.iter().filter(|lease| is_alive(lease)).copied().collect();
        let is_early = |lease: &LeaseId| is_alive(lease) && !is_known(*lease);
        let (early, answerable): (Vec<_>, Vec<_>) =
            way.callers.iter().copied().partition(|(_, lease)| is_early(lease));
        let answerable = answerable.into_iter();
        let callers = answerable.map(|(ticket, lease)| (ticket, lease, is_alive(&lease))).collect();
        if !early.is_empty() {
            // Nobody will answer this context, so `resend` queues these callers again.
            self.contexts_used += 1;
            let way = SentKeepalive { sent: way.sent, leases: Vec::new(), callers: early };
            self.unanswered.insert(self.contexts_used, way);
        }
        Some(Confirmed { sent: way.sent, alive, callers })
    }

    /// Returns when the host's next keepalive is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.host_due
    }

    fn interval(shortest_ttl: Option<Span>) -> Span {
        let ttl = shortest_ttl.unwrap_or(limits::HOST_LEASE_TTL).min(limits::HOST_LEASE_TTL);
        ttl.divided_by(KEEPALIVES_PER_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::Keepalives;
    use crate::base::{Instant, LeaseId, Span};
    use crate::replica::Ticket;
    use crate::replica::callers::Callers;
    use crate::wire::KeepaliveAnswer;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Span::from_millis(millis)
    }

    #[test]
    fn one_keepalive_renews_the_host_lease_and_all_callers_leases() {
        let mut keepalives = Keepalives::default();
        keepalives.set_host(Some(LeaseId(1)), at(0));
        keepalives.queue(Ticket(10), LeaseId(7));
        keepalives.queue(Ticket(11), LeaseId(7));
        let ttl = Some(Span::from_secs(10));
        let request = keepalives.take_due(ttl, at(0)).expect("both are due");
        assert_eq!(request.leases, vec![LeaseId(1), LeaseId(7)]);
        assert_eq!(keepalives.take_due(ttl, at(999)), None);
        assert_eq!(keepalives.next_deadline(), Some(at(1_000)));

        let answer = KeepaliveAnswer { context: request.context, gone: vec![LeaseId(7)] };
        let confirmed = keepalives.answered(&answer, |_| true).expect("a keepalive waits for it");
        assert_eq!(confirmed.alive, vec![LeaseId(1)]);
        assert_eq!(confirmed.sent, at(0), "counted from the time of sending");
        let answerable = vec![(Ticket(10), LeaseId(7), false), (Ticket(11), LeaseId(7), false)];
        assert_eq!(confirmed.callers, answerable);
        assert_eq!(keepalives.answered(&answer, |_| true), None, "an answer counts once");
    }

    #[test]
    fn keepalives_fall_in_step_with_heartbeats_and_are_never_late() {
        for (ttl, start) in [(3_000, 10), (3_000, 150), (3_000, 290), (8_000, 77), (20_000, 200)] {
            let mut keepalives = Keepalives::default();
            keepalives.set_host(Some(LeaseId(1)), at(start));
            let mut sent = Vec::new();
            for now in start..60_000 {
                // A timer fires a little late.
                let is_timer = keepalives.next_deadline() < Some(at(now));
                if now % 300 == 0 {
                    keepalives.heartbeat_arrived(at(now));
                } else if !is_timer {
                    continue;
                }
                sent.extend(
                    keepalives.take_due(Some(Span::from_millis(ttl)), at(now)).map(|_| now),
                );
            }
            assert!(sent.windows(2).all(|pair| pair[1] - pair[0] <= ttl / 10 + 1), "{sent:?}");
            assert!(sent[20..].iter().all(|now| now % 300 == 0), "{sent:?}");
        }
    }

    #[test]
    fn unanswered_keepalives_are_sent_to_the_new_leader() {
        let (mut keepalives, mut callers) = (Keepalives::default(), Callers::default());
        callers.add(Ticket(10), at(60_000));
        keepalives.queue(Ticket(10), LeaseId(7));
        keepalives.queue(Ticket(11), LeaseId(8));
        let lost = keepalives.take_due(None, at(0)).expect("two callers wait");
        keepalives.resend(at(50), &callers);
        keepalives.restart(at(50));
        let again = keepalives.take_due(None, at(50)).expect("one caller still waits");
        assert_eq!((lost.leases.len(), again.leases), (2, vec![LeaseId(7)]));
        assert!(again.context > lost.context, "a late answer to the first must not count");
        let late = KeepaliveAnswer { context: lost.context, gone: vec![] };
        assert_eq!(keepalives.answered(&late, |_| true), None);
    }
}
