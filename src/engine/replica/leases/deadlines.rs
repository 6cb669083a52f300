//! Computes what this node may tell holders about their leases: active, at risk or lost, and for
//! how long they are valid.
//!
//! A lease deadline is the time until which a holder may rely on its lease. The
//! deadline passes before the lease can expire on any leader's clock. The two clocks need not be
//! compared:
//!
//! - The leader counts the full time to live from when it received a keepalive.
//! - This node counts from *before* it sent that keepalive, on a clock that also runs during
//!   suspend, and that NTP does not steer.
//! - This node also subtracts a margin, because the two clocks may run at different rates.
//!
//! A bound lease is renewed by each confirmed keepalive of the host lease. A confirmation counts
//! only if this node knew the bound lease before. If the bound lease is overdue when the
//! confirmation arrives, it is marked as lost first, and stays lost. Otherwise a grant that this
//! node applies late could revive a lease that has already expired in the cluster. The host's
//! keepalives leave a lost lease out, so that it expires.
//!
//! `keepalives.rs` decides when keepalives are sent. `expiry.rs` on the leader decides when a lease
//! expires.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::limits::deadline_margin;
use quorumd_base::{Instant, LeaseId, Span, mutant};

use super::keepalives::Renewal;
use crate::state::{Bind, Lease};

/// The lease deadline that is reported to a holder, with the state of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseDeadline {
    /// The state of the lease.
    pub state: DeadlineState,
    /// Time from now during which nobody else can acquire what the lease protects. Zero if lost.
    pub valid_for: Span,
}

/// The state of a lease, judged by its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeadlineState {
    /// A keepalive was confirmed recently.
    Active,
    /// A confirmation is overdue. The holder may still rely on the lease until the deadline.
    AtRisk,
    /// The deadline has passed. For a bound lease, this state is final.
    Lost,
}

/// The lease deadlines of one node.
///
/// Invariants:
/// - A deadline is set only for a lease that was granted to this node, or whose keepalive was
///   confirmed to it.
/// - The time from which a deadline counts never moves back.
/// - A lost bound lease stays lost: its holder was informed, and may have stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseDeadlines {
    countdowns: BTreeMap<LeaseId, Countdown>,
    /// For each host lease: when its last confirmed keepalive was sent, measured before sending.
    hosts: BTreeMap<LeaseId, Instant>,
    /// For each lease that is not lost, a time at or before its next change of state.
    due: BTreeSet<(Instant, LeaseId)>,
    /// The leases at risk, each after the lease by which it is renewed: its host lease if it has
    /// one, otherwise itself. A late renewal finds what it renews without scanning all others.
    at_risk: BTreeSet<(LeaseId, LeaseId)>,
    /// The bound leases whose holders were told, or may have been told, that they are lost.
    lost: BTreeSet<LeaseId>,
    /// Number of bound leases for each time to live. The shortest one determines how often
    /// keepalives are sent.
    ttls: BTreeMap<Span, usize>,
}

/// What the deadline of one lease is computed from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Countdown {
    ttl: Span,
    bind: Bind,
    parent: Option<LeaseId>,
    /// The time from which the deadline counts, unless the host lease was renewed later.
    counts_from: Instant,
    /// The last confirmation of the host lease that does not renew this lease: it left the lease
    /// out, or came before the first deadline was set. The lease may have expired by then, and this
    /// node may not have applied the expiry yet.
    host_before: Option<Instant>,
    last_state: DeadlineState,
    /// The time of this lease in `due`.
    due: Instant,
}

impl Countdown {
    fn is_bound(&self) -> bool {
        self.bind != Bind::None
    }

    /// Returns the lease whose keepalives renew the deadline of `id`: its host lease, or itself.
    fn renewed_by(&self, id: LeaseId) -> LeaseId {
        self.parent.unwrap_or(id)
    }

    fn at_risk_from(&self, counts_from: Instant) -> Instant {
        counts_from + self.ttl.divided_by(2)
    }

    fn lost_from(&self, counts_from: Instant) -> Instant {
        counts_from + reliable_part(self.ttl)
    }
}

/// Returns the part of a time to live on which a holder may rely.
pub(super) fn reliable_part(ttl: Span) -> Span {
    ttl.less(deadline_margin(ttl))
}

/// Returns the longest that a time on a caller's clock can take here. NTP may slow that clock by a
/// tenth, and does not steer the clock of this node.
pub(super) fn on_own_clock(span: Span) -> Span {
    mutant!(StepIgnoresSlowClock, return span);
    span.times(9).divided_by(8)
}

/// The inverse of [`on_own_clock`].
pub(super) fn on_slowest_clock(span: Span) -> Span {
    span.times(8).divided_by(9)
}

/// Returns the time to live that covers a time on a caller's clock: [`on_own_clock`], and the
/// margin that [`reliable_part`] takes from it.
pub(super) fn ttl_covering(span: Span) -> Span {
    span.times(6).divided_by(5)
}

/// The inverse of [`ttl_covering`].
pub(super) fn covered_by(ttl: Span) -> Span {
    ttl.times(5).divided_by(6)
}

impl LeaseDeadlines {
    /// Returns the deadline of a lease at `now`, or `None` if this node has no deadline for it.
    pub fn lease_deadline(&self, lease: LeaseId, now: Instant) -> Option<LeaseDeadline> {
        let countdown = self.countdowns.get(&lease)?;
        let counts_from = self.counts_from(countdown);
        let lost_from = countdown.lost_from(counts_from);

        let is_final = countdown.last_state == DeadlineState::Lost || self.lost.contains(&lease);
        if is_final || now >= lost_from {
            return Some(LeaseDeadline { state: DeadlineState::Lost, valid_for: Span::ZERO });
        }

        let overdue = now >= countdown.at_risk_from(counts_from);
        let state = if overdue { DeadlineState::AtRisk } else { DeadlineState::Active };
        Some(LeaseDeadline { state, valid_for: lost_from.since(now) })
    }

    /// Returns the deadline of an unbound lease, if its last renewal was sent at `since` or later.
    pub(crate) fn deadline_if_renewed_since(
        &self,
        lease: LeaseId,
        since: Instant,
    ) -> Option<Instant> {
        let countdown = self.countdowns.get(&lease)?;
        (countdown.counts_from >= since).then(|| countdown.lost_from(countdown.counts_from))
    }

    /// Returns the number of lease deadlines.
    pub fn len(&self) -> usize {
        self.countdowns.len()
    }

    /// Returns true if there are no lease deadlines.
    pub fn is_empty(&self) -> bool {
        self.countdowns.is_empty()
    }

    /// Sets or extends the deadline of a lease. Its grant or keepalive was sent at `since` or
    /// later. Returns the lease if it is no longer at risk.
    pub(crate) fn keep(&mut self, lease: &Lease, since: Instant) -> Vec<LeaseId> {
        assert!(lease.bind != Bind::Node, "host lease {} must not have a deadline", lease.id);
        match self.countdowns.get(&lease.id) {
            Some(countdown) if countdown.ttl == lease.ttl => return self.confirm(lease.id, since),
            // The lease got another time to live, which has also started its time again.
            Some(_) => _ = self.end(lease.id),
            None => {}
        }

        let mut countdown = Countdown {
            ttl: lease.ttl,
            bind: lease.bind,
            parent: lease.parent,
            counts_from: since,
            host_before: lease.parent.and_then(|host| self.hosts.get(&host)).copied(),
            last_state: DeadlineState::Active,
            due: since,
        };
        countdown.due = countdown.at_risk_from(since);
        mutant!(EarlierHostRenewalCounts, countdown.host_before = None);

        if countdown.is_bound() {
            *self.ttls.entry(countdown.ttl).or_default() += 1;
        }
        self.due.insert((countdown.due, lease.id));
        self.countdowns.insert(lease.id, countdown);
        Vec::new()
    }

    /// Extends the deadlines that a renewal covers. Returns the leases that are no longer at risk.
    /// The caller has [advanced](Self::advance) to the current time.
    pub(crate) fn renew(&mut self, lease: &Lease, renewal: &Renewal) -> Vec<LeaseId> {
        match lease.bind {
            Bind::None => self.keep(lease, renewal.sent),
            Bind::Node => self.confirm_host(lease.id, &renewal.except, renewal.sent),
            Bind::Connection | Bind::Process | Bind::Restart => {
                self.confirm(lease.id, renewal.sent)
            }
        }
    }

    /// Extends the deadlines of a host lease's children, except those in the list.
    fn confirm_host(&mut self, host: LeaseId, except: &[LeaseId], sent: Instant) -> Vec<LeaseId> {
        for &child in except {
            self.leave_out(child, sent);
        }

        let last_sent = self.hosts.entry(host).or_insert(sent);
        *last_sent = (*last_sent).max(sent);
        self.recover(host, sent)
    }

    /// Keeps the confirmations of the host lease up to `sent` from extending a deadline further.
    fn leave_out(&mut self, lease: LeaseId, sent: Instant) {
        let Some(&countdown) = self.countdowns.get(&lease) else { return };

        // The lease keeps what the earlier confirmations of the host lease have given it.
        let counts_from = self.counts_from(&countdown);
        let host_before = countdown.host_before.max(Some(sent));
        self.countdowns.insert(lease, Countdown { counts_from, host_before, ..countdown });
    }

    /// Marks a bound lease as lost before its deadline. What was reported stays true, because the
    /// lease only expires. Returns false if nothing has changed.
    pub(crate) fn abandon(&mut self, lease: LeaseId) -> bool {
        if !self.countdowns.get(&lease).is_some_and(Countdown::is_bound) {
            return false;
        }

        // No confirmation of the host lease will ever count for this lease again.
        self.leave_out(lease, Instant::from_micros(u64::MAX));
        self.lost.insert(lease)
    }

    /// Returns the bound leases that this node must not renew any more.
    pub(crate) fn lost(&self) -> impl Iterator<Item = LeaseId> {
        let lost = self.lost.iter();
        mutant!(LostLeaseRenewed, let lost = Default::default());
        lost.copied()
    }

    /// Returns true if the lease is bound, and must not be renewed any more.
    pub(crate) fn is_lost(&self, lease: LeaseId) -> bool {
        self.lost.contains(&lease)
    }

    /// Returns true if all that was reported about a bound lease has run out.
    pub(crate) fn has_run_out(&self, lease: LeaseId) -> bool {
        self.lost.contains(&lease) && self.countdowns[&lease].last_state == DeadlineState::Lost
    }

    /// Extends the deadline of one lease, after a keepalive was confirmed that was sent at `sent`.
    fn confirm(&mut self, lease: LeaseId, sent: Instant) -> Vec<LeaseId> {
        // A lost bound lease stays lost, because its holder may have stopped.
        if self.lost.contains(&lease) {
            return Vec::new();
        }
        let Some(countdown) = self.countdowns.get_mut(&lease) else { return Vec::new() };
        countdown.counts_from = countdown.counts_from.max(sent);

        // An unbound lease can come back. It needs a new timer, because a lost lease has none.
        if countdown.last_state == DeadlineState::Lost {
            countdown.last_state = DeadlineState::Active;
            let from = countdown.at_risk_from(countdown.counts_from);
            self.schedule(lease, from);
        }
        self.recover(lease, sent)
    }

    /// Marks the leases as active again that are no longer at risk after a keepalive of `lease`.
    fn recover(&mut self, lease: LeaseId, sent: Instant) -> Vec<LeaseId> {
        let mut recovered = self.at_risk_below(lease);
        recovered.retain(|&id| {
            let countdown = self.countdowns[&id];
            let from = countdown.at_risk_from(self.counts_from(&countdown));
            let is_renewed = from > sent;
            if is_renewed {
                self.set_state(id, DeadlineState::Active);
                self.schedule(id, from);
            }
            is_renewed
        });
        recovered
    }

    /// Extends an existing deadline to the one that would be set at `since` for a lease of `ttl`.
    pub(crate) fn prolong(&mut self, lease: LeaseId, since: Instant, ttl: Span) {
        let more = reliable_part(ttl).less(reliable_part(self.countdowns[&lease].ttl));
        self.confirm(lease, since + more);
    }

    /// Returns the leases at risk that a keepalive of `lease` renews: that lease and its children.
    fn at_risk_below(&self, lease: LeaseId) -> Vec<LeaseId> {
        let own_key =
            self.countdowns.get(&lease).map(|countdown| (countdown.renewed_by(lease), lease));
        let own = own_key.filter(|key| self.at_risk.contains(key));

        // A lease without a parent is listed under itself, and must not be returned twice.
        let children = self.at_risk.range((lease, LeaseId(u64::MIN))..=(lease, LeaseId(u64::MAX)));
        let children = children.filter(|&&(_, id)| id != lease);
        own.iter().chain(children).map(|&(_, id)| id).collect()
    }

    /// Removes the deadline of a lease that has ended in the cluster. Returns true if there was
    /// one.
    pub(crate) fn end(&mut self, lease: LeaseId) -> bool {
        self.hosts.remove(&lease);
        let Some(countdown) = self.countdowns.remove(&lease) else { return false };

        self.at_risk.remove(&(countdown.renewed_by(lease), lease));
        self.due.remove(&(countdown.due, lease));
        self.lost.remove(&lease);
        if countdown.is_bound() {
            let count = self.ttls.get_mut(&countdown.ttl).expect("every bound lease is counted");
            *count -= 1;
            if *count == 0 {
                self.ttls.remove(&countdown.ttl);
            }
        }
        true
    }

    /// Removes the deadline of an unbound lease that a claim has shortened since its renewal here,
    /// perhaps through another member. Returns true if there was one.
    pub(crate) fn end_if_shortened(&mut self, lease: &Lease) -> bool {
        let countdown = self.countdowns.get(&lease.id);
        countdown.is_some_and(|it| !it.is_bound() && it.ttl > lease.ttl) && self.end(lease.id)
    }

    /// Updates the state of all leases to `now`. Returns the leases whose state changed.
    pub(crate) fn advance(&mut self, now: Instant) -> Vec<LeaseId> {
        let mut changed = Vec::new();
        while let Some(&(at, id)) = self.due.first() {
            if at > now {
                break;
            }
            self.due.pop_first();

            // A renewal may have moved the deadline since the timer was set, so compute it again.
            let countdown = self.countdowns[&id];
            let counts_from = self.counts_from(&countdown);
            let at_risk_from = countdown.at_risk_from(counts_from);
            let lost_from = countdown.lost_from(counts_from);
            let state = if now >= lost_from {
                DeadlineState::Lost
            } else if now >= at_risk_from {
                self.schedule(id, lost_from);
                DeadlineState::AtRisk
            } else {
                self.schedule(id, at_risk_from);
                DeadlineState::Active
            };

            if state != countdown.last_state {
                self.set_state(id, state);
                changed.push(id);
            }
        }
        changed
    }

    /// Returns when to call [`advance`](Self::advance) next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.due.first().map(|&(at, _)| at)
    }

    /// Returns the shortest time to live among the bound leases.
    pub(crate) fn shortest_bound_ttl(&self) -> Option<Span> {
        self.ttls.first_key_value().map(|(&ttl, _)| ttl)
    }

    fn set_state(&mut self, id: LeaseId, state: DeadlineState) {
        let countdown =
            self.countdowns.get_mut(&id).expect("only known deadlines change their state");
        countdown.last_state = state;
        if state == DeadlineState::Lost && countdown.is_bound() {
            self.lost.insert(id);
        }

        let element = (countdown.renewed_by(id), id);
        match state {
            DeadlineState::AtRisk => self.at_risk.insert(element),
            DeadlineState::Active | DeadlineState::Lost => self.at_risk.remove(&element),
        };
    }

    /// Sets when the lease may change its state next.
    fn schedule(&mut self, id: LeaseId, at: Instant) {
        let countdown =
            self.countdowns.get_mut(&id).expect("only known deadlines change their state");
        self.due.remove(&(countdown.due, id));
        countdown.due = at;
        self.due.insert((at, id));
    }

    /// Returns the time from which a deadline counts: the last renewal of the lease itself, or a
    /// later one of its host lease that covers it.
    fn counts_from(&self, countdown: &Countdown) -> Instant {
        let host_renewed = countdown.parent.and_then(|parent| self.hosts.get(&parent)).copied();
        match host_renewed {
            Some(sent) if Some(sent) > countdown.host_before => countdown.counts_from.max(sent),
            _ => countdown.counts_from,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, LeaseId, Span};
    use quorumd_testkit::caught_by;

    use super::{DeadlineState, LeaseDeadlines};
    use crate::replica::tests::cluster::lease_record;
    use crate::state::{Bind, Lease};

    fn lease(id: u64, bind: Bind, parent: Option<u64>) -> Lease {
        lease_record(id, Span::from_secs(8), bind, parent)
    }

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Span::from_millis(millis)
    }

    fn state(deadlines: &LeaseDeadlines, id: u64, millis: u64) -> DeadlineState {
        deadlines.lease_deadline(LeaseId(id), at(millis)).expect("the lease has a deadline").state
    }

    #[test]
    fn a_deadline_is_a_margin_before_the_end_of_the_lease() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease(7, Bind::Connection, Some(1)), at(0));
        assert_eq!(state(&deadlines, 7, 3_999), DeadlineState::Active);
        assert_eq!(state(&deadlines, 7, 4_000), DeadlineState::AtRisk);
        assert_eq!(state(&deadlines, 7, 7_499), DeadlineState::AtRisk);
        assert_eq!(state(&deadlines, 7, 7_500), DeadlineState::Lost, "the margin is a sixteenth");
        assert_eq!(deadlines.advance(at(4_000)), vec![LeaseId(7)]);
        assert_eq!(deadlines.advance(at(7_499)), vec![]);
        assert_eq!(deadlines.advance(at(7_500)), vec![LeaseId(7)]);
    }

    #[test]
    fn a_confirmed_host_lease_carries_its_children_and_no_others() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease(7, Bind::Connection, Some(1)), at(0));
        deadlines.keep(&lease(8, Bind::Connection, Some(2)), at(0));
        assert_eq!(deadlines.advance(at(5_000)).len(), 2);
        assert_eq!(deadlines.confirm_host(LeaseId(1), &[], at(4_500)), vec![LeaseId(7)]);
        assert_eq!(state(&deadlines, 7, 5_000), DeadlineState::Active);
        assert_eq!(state(&deadlines, 8, 5_000), DeadlineState::AtRisk);
        assert_eq!(
            deadlines.advance(at(8_000)),
            vec![LeaseId(8)],
            "only the lease without a confirmed host is lost"
        );
    }

    #[test]
    fn earlier_confirmation_does_not_extend_a_deadline() {
        // A host is partitioned while its lock is granted, and the lock expires. When the host is
        // back, its host lease is confirmed before the host has applied the grant.
        let mut deadlines = LeaseDeadlines::default();
        deadlines.confirm_host(LeaseId(1), &[], at(9_000));
        deadlines.keep(&lease(7, Bind::Connection, Some(1)), at(0));
        assert_eq!(state(&deadlines, 7, 9_001), DeadlineState::Lost);
        // A grant that is not overdue is renewed by later confirmations.
        deadlines.keep(&lease(8, Bind::Connection, Some(1)), at(8_000));
        deadlines.confirm_host(LeaseId(1), &[], at(10_000));
        assert_eq!(state(&deadlines, 8, 17_000), DeadlineState::AtRisk);
    }

    caught_by!(EarlierHostRenewalCounts, earlier_confirmation_does_not_extend_a_deadline());

    #[test]
    fn a_loss_is_final_only_for_a_bound_lease() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease(7, Bind::Connection, Some(1)), at(0));
        deadlines.keep(&lease(9, Bind::None, None), at(0));
        deadlines.advance(at(8_000));
        deadlines.confirm_host(LeaseId(1), &[], at(8_000));
        deadlines.confirm(LeaseId(9), at(8_000));
        assert_eq!(state(&deadlines, 7, 8_001), DeadlineState::Lost);
        assert_eq!(state(&deadlines, 9, 8_001), DeadlineState::Active);
        assert_eq!(
            deadlines.next_deadline(),
            Some(at(12_000)),
            "a revived lease has a timer again"
        );
    }

    #[test]
    fn a_child_that_is_left_out_or_abandoned_is_not_extended() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease(7, Bind::Process, Some(1)), at(0));
        deadlines.keep(&lease(8, Bind::Process, Some(1)), at(0));
        deadlines.confirm_host(LeaseId(1), &[], at(1_000));
        deadlines.abandon(LeaseId(8));
        deadlines.confirm_host(LeaseId(1), &[LeaseId(7)], at(2_000));
        assert_eq!(state(&deadlines, 7, 8_499), DeadlineState::AtRisk);
        assert_eq!(state(&deadlines, 7, 8_500), DeadlineState::Lost);
        deadlines.confirm_host(LeaseId(1), &[], at(3_000));
        assert_eq!(state(&deadlines, 7, 8_500), DeadlineState::AtRisk);
        assert_eq!(state(&deadlines, 8, 3_000), DeadlineState::Lost);
        assert_eq!(Vec::from_iter(deadlines.lost()), [LeaseId(8)]);
        deadlines.advance(at(8_499));
        assert!(!deadlines.has_run_out(LeaseId(8)), "its holder may still rely on it");
        deadlines.advance(at(8_500));
        assert!(deadlines.has_run_out(LeaseId(8)));
    }

    #[test]
    fn late_renewal_looks_only_at_what_it_renews() {
        let mut deadlines = LeaseDeadlines::default();
        for id in 100..1_100 {
            deadlines.keep(&lease(id, Bind::None, None), at(0));
            deadlines.keep(&lease(id + 10_000, Bind::Process, Some(id % 10)), at(0));
        }
        assert_eq!(deadlines.advance(at(5_000)).len(), 2_000, "all are at risk");
        let looked_at = (100..1_100).map(|id| deadlines.at_risk_below(LeaseId(id)).len());
        assert_eq!(looked_at.sum::<usize>(), 1_000, "each renews only itself");
        assert_eq!(deadlines.at_risk_below(LeaseId(3)).len(), 100, "a host renews its children");
        assert_eq!(deadlines.at_risk_below(LeaseId(10_103)), vec![LeaseId(10_103)]);
        for id in 100..1_100 {
            assert_eq!(deadlines.confirm(LeaseId(id), at(5_000)), vec![LeaseId(id)]);
        }
        assert_eq!(deadlines.due.len(), 2_000, "each deadline has one timer");
    }

    #[test]
    fn an_ended_lease_leaves_nothing_behind() {
        let mut deadlines = LeaseDeadlines::default();
        let mut long = lease(9, Bind::None, None);
        long.ttl = Span::from_secs(24 * 3_600);
        deadlines.keep(&long, at(0));
        assert!(deadlines.end(LeaseId(9)), "there was a deadline");
        assert_eq!(deadlines.next_deadline(), None);
    }

    #[test]
    fn an_old_confirmation_that_arrives_late_moves_nothing_back() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease(9, Bind::None, None), at(5_000));
        deadlines.confirm(LeaseId(9), at(1_000));
        let lease_deadline =
            deadlines.lease_deadline(LeaseId(9), at(5_000)).expect("the lease has a deadline");
        assert_eq!(lease_deadline.valid_for, Span::from_millis(7_500));
    }

    #[test]
    fn the_shortest_time_to_live_follows_what_is_kept() {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease(7, Bind::Connection, Some(1)), at(0));
        let mut short = lease(8, Bind::Connection, Some(1));
        short.ttl = Span::from_secs(2);
        deadlines.keep(&short, at(0));
        assert_eq!(deadlines.shortest_bound_ttl(), Some(Span::from_secs(2)));
        assert!(deadlines.end(LeaseId(8)), "there was a deadline");
        assert_eq!(deadlines.shortest_bound_ttl(), Some(Span::from_secs(8)));
        assert!(!deadlines.end(LeaseId(8)), "the lease has already ended");
    }
}
