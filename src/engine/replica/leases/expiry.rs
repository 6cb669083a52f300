//! The leader's table of leases: decides which ones are overdue.
//!
//! Only a leader that has applied an entry of its own term has this table. It counts each lease
//! from its last renewal, even if an earlier leader confirmed that one (`renewal_times.rs`). A
//! lease is renewed only by a keepalive that a quorum confirmed after the keepalive arrived. A
//! lease whose expiry is under way is not renewed any more. The expiry itself is a log entry
//! (`state::Operation::ExpireLeases`), and `state/` decides what that entry does.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Instant, LeaseId, Span, mutant};

use super::renewal_times::{RenewalTimes, Timed};
use crate::state::{Bind, StateMachine};
use crate::wire::KeepaliveRequest;

/// After an election, holders need time to renew their leases. No lease expires before the election
/// plus a grace period: the time without a leader, but at most the lease's TTL divided by this
/// number. A lease that ends later anyway is not extended.
const PART_LEFT_BY_NEW_LEADER: u64 = 3;

/// When to look at each lease, by the clock of one leader during one term.
///
/// Invariants:
/// - `timers` and `due` have the same elements: one for each lease that is not expiring, at or
///   before its end.
/// - A lease never ends before its last confirmed renewal plus its time to live. The exception is
///   the host lease of a removed host: nobody relies on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ExpiryTable {
    timers: BTreeMap<LeaseId, Instant>,
    due: BTreeSet<(Instant, LeaseId)>,
    /// The host leases of hosts that are no longer members. They are not renewed, and end with the
    /// last of their children.
    departed: BTreeSet<LeaseId>,
    /// Leases that were last renewed before this time were not renewed by this leader.
    elected: Instant,
    /// For how long no lease could be renewed before that.
    leaderless: Span,
}

impl ExpiryTable {
    /// Creates the table of a leader that has just applied the first entry of its own term.
    pub(crate) fn open(times: &RenewalTimes, leaderless: Span, now: Instant) -> Self {
        let mut table = Self { elected: now, leaderless, ..Self::default() };
        for (lease, timed) in times.all() {
            table.schedule(lease, times.renewed(lease) + timed.ttl);
        }
        table
    }

    /// Returns true if a lease of at most `ttl` was not renewed since this leader's election.
    pub(crate) fn has_unrenewed(&self, times: &RenewalTimes, ttl: Span) -> bool {
        times.all().any(|(lease, timed)| timed.ttl <= ttl && times.renewed(lease) < self.elected)
    }

    /// Sets when to look at a lease next. Also ends an expiry that was under way.
    pub(crate) fn schedule(&mut self, lease: LeaseId, at: Instant) {
        if let Some(before) = self.timers.insert(lease, at) {
            self.due.remove(&(before, lease));
        }
        self.due.insert((at, lease));
    }

    /// Sets the timers of these leases again, because their times have turned out to be earlier.
    pub(crate) fn reschedule(&mut self, times: &RenewalTimes, leases: &[LeaseId]) {
        for &lease in leases {
            // A host lease may have been waiting for this child.
            let host = times.get(lease).and_then(|timed| timed.parent);
            for lease in host.into_iter().chain([lease]) {
                let Some((&at, timed)) = self.timers.get(&lease).zip(times.get(lease)) else {
                    continue;
                };
                self.schedule(lease, at.min(times.renewed(lease) + timed.ttl));
            }
        }
    }

    /// Removes a lease that has ended.
    pub(crate) fn end(&mut self, lease: LeaseId) {
        if let Some(at) = self.timers.remove(&lease) {
            self.due.remove(&(at, lease));
        }
        self.departed.remove(&lease);
    }

    /// Looks again at the leases that may have waited for an announced restart, if that ends early.
    /// Call this before [`end`](Self::end).
    pub(crate) fn restart_ended(&mut self, times: &RenewalTimes, announcement: LeaseId) {
        if self.timers.contains_key(&announcement) {
            self.reschedule(times, &Vec::from_iter(self.timers.keys().copied()));
        }
    }

    /// Sets the host leases of all hosts that are not members now.
    pub(crate) fn set_departed(&mut self, hosts: BTreeSet<LeaseId>, now: Instant) {
        // These leases may end earlier than before, so check them at once.
        let newly_departed =
            hosts.difference(&self.departed).filter(|host| self.timers.contains_key(host));
        for host in newly_departed.copied().collect::<Vec<_>>() {
            self.schedule(host, now);
        }
        self.departed = hosts;
    }

    /// Renews the leases of a keepalive that arrived at `received` and was confirmed by a quorum.
    /// Returns those that have ended, are expiring, or belong to a host that was removed.
    pub(crate) fn renew(
        &self,
        times: &mut RenewalTimes,
        request: &KeepaliveRequest,
        received: Instant,
    ) -> Vec<LeaseId> {
        let mut gone = Vec::new();
        for &lease in &request.leases {
            if self.timers.contains_key(&lease) && !self.departed.contains(&lease) {
                times.renew(lease, &request.except, received);
            } else {
                gone.push(lease);
            }
        }
        gone
    }

    /// Returns the leases that are overdue at `now`, and marks them as expiring. The caller must
    /// propose their end until it is applied, or until this node no longer leads and drops the
    /// table.
    pub(crate) fn take_overdue(
        &mut self,
        times: &RenewalTimes,
        machine: &StateMachine,
        now: Instant,
    ) -> Vec<LeaseId> {
        let mut overdue = Vec::new();
        while let Some(&(at, lease)) = self.due.first()
            && at <= now
        {
            // A renewal does not move the timer, so the lease may have more time by now.
            let end = self.overdue_from(times, machine, lease);
            if end > now {
                self.schedule(lease, end);
            } else {
                self.due.pop_first();
                self.timers.remove(&lease);
                overdue.push(lease);
            }
        }
        overdue
    }

    /// Returns the next time at which a lease may be overdue.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.due.first().map(|&(at, _)| at)
    }

    /// Returns when an existing lease is overdue. A host lease never ends before its children: it
    /// would end them too, although their holders rely on their own time to live.
    pub(crate) fn overdue_from(
        &self,
        times: &RenewalTimes,
        machine: &StateMachine,
        lease: LeaseId,
    ) -> Instant {
        let must_end_first = times.children(lease).chain(machine.restarts_before(lease));

        // Nobody relies on the host lease of a removed host, so its own time does not count.
        let own = if self.departed.contains(&lease) { None } else { Some(lease) };
        let ends = must_end_first.chain(own).map(|lease| self.end_of(times, lease));
        ends.fold(Instant::ZERO, Instant::max)
    }

    /// Returns when the time of one lease runs out, regardless of other leases.
    fn end_of(&self, times: &RenewalTimes, lease: LeaseId) -> Instant {
        let &Timed { ttl, bind, .. } = times.get(lease).expect("each applied lease has a time");
        let end = times.renewed(lease) + ttl;

        // Nobody renews the announcement of a restart, so it needs no time for that.
        if bind == Bind::Restart {
            return end;
        }

        // Nobody could renew the lease while there was no leader.
        mutant!(NewLeaderRestartsLeases, return end.max(self.elected + ttl));
        let grace = self.leaderless.min(ttl.divided_by(PART_LEFT_BY_NEW_LEADER));
        end.max(self.elected + grace)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, LeaseId, Span};

    use super::ExpiryTable;
    use crate::replica::leases::renewal_times::RenewalTimes;
    use crate::replica::tests::cluster::lease_record;
    use crate::state::{Bind, StateMachine};
    use crate::wire::KeepaliveRequest;

    #[derive(Default)]
    struct Leader {
        table: ExpiryTable,
        times: RenewalTimes,
    }

    impl Leader {
        fn begin(&mut self, id: u64, ttl: u64, parent: Option<u64>, now: u64) {
            let bind = if parent.is_some() { Bind::Connection } else { Bind::None };
            self.times.begin(&lease_record(id, Span::from_secs(ttl), bind, parent), at(now));
            self.table.schedule(LeaseId(id), at(now + ttl));
        }

        fn renew(&mut self, id: u64, now: u64) -> bool {
            let request = KeepaliveRequest { leases: vec![LeaseId(id)], ..Default::default() };
            self.table.renew(&mut self.times, &request, at(now)).is_empty()
        }

        fn overdue(&mut self, now: u64) -> Vec<u64> {
            let machine = StateMachine::founded(None);
            let overdue = self.table.take_overdue(&self.times, &machine, at(now));
            overdue.into_iter().map(LeaseId::get).collect()
        }
    }

    const NONE: [u64; 0] = [];

    fn at(secs: u64) -> Instant {
        Instant::ZERO + Span::from_secs(secs)
    }

    #[test]
    fn lease_ends_one_ttl_after_its_last_renewal() {
        let mut leader = Leader::default();
        leader.begin(5, 10, None, 0);
        assert!(leader.renew(5, 7), "the lease is alive");
        assert_eq!(leader.overdue(16), NONE, "renewed at 7 s, it ends at 17 s");
        assert_eq!(leader.overdue(17), [5]);
        assert!(!leader.renew(5, 18), "the lease is expiring");
        assert_eq!(leader.overdue(40), NONE, "its end is proposed once");
    }

    #[test]
    fn a_new_leader_makes_up_for_the_outage_with_at_most_a_third_of_the_ttl() {
        let mut leader = Leader::default();
        leader.begin(5, 30, None, 0);
        leader.begin(6, 30, None, 15);
        leader.table = ExpiryTable::open(&leader.times, Span::from_secs(20), at(25));
        assert_eq!(leader.overdue(34), NONE);
        assert_eq!(leader.overdue(35), [5]);
        assert_eq!(leader.overdue(45), [6], "the election has added nothing");

        let mut leader = Leader::default();
        leader.begin(5, 30, None, 0);
        leader.table = ExpiryTable::open(&leader.times, Span::from_secs(2), at(29));
        assert_eq!(leader.overdue(30), NONE);
        assert_eq!(leader.overdue(31), [5]);
    }

    #[test]
    fn an_ended_lease_leaves_nothing_behind() {
        let mut leader = Leader::default();
        leader.begin(1, 60, None, 0);
        leader.begin(5, 86_400, Some(1), 0);
        leader.begin(5, 86_400, Some(1), 10);
        assert_eq!(leader.table.due.len(), 2, "a lease that begins anew has one timer");
        leader.table.set_departed([LeaseId(1)].into(), at(11));
        leader.table.end(LeaseId(5));
        leader.table.end(LeaseId(1));
        assert_eq!(leader.table, ExpiryTable::default());
    }

    #[test]
    fn keepalive_of_a_host_renews_its_child_leases() {
        let mut leader = Leader::default();
        leader.begin(1, 60, None, 0);
        leader.begin(5, 10, Some(1), 2);
        assert!(leader.renew(1, 9), "the host is alive");
        assert_eq!(leader.overdue(18), NONE);
        assert_eq!(leader.overdue(19), [5], "10 s after the host at 9 s");
    }

    #[test]
    fn child_lease_may_have_a_longer_ttl_than_its_host() {
        // The host is partitioned, and the holder relies on the lease's own time. If the lease
        // ended with the host's 60 seconds, somebody else could hold the lock meanwhile.
        let mut leader = Leader::default();
        leader.begin(1, 60, None, 0);
        leader.begin(5, 200, Some(1), 0);
        assert!(leader.renew(1, 10), "the host's last keepalive counts");
        assert_eq!(leader.overdue(209), NONE);
        assert_eq!(leader.overdue(210), [1, 5]);
    }

    #[test]
    fn host_lease_of_a_removed_host_ends_with_its_last_child() {
        let mut leader = Leader::default();
        leader.begin(1, 60, None, 0);
        leader.begin(5, 10, Some(1), 2);
        assert!(leader.renew(1, 9), "the host is still a member");
        leader.table.set_departed([LeaseId(1)].into(), at(11));
        assert!(!leader.renew(1, 12), "a removed host renews nothing");
        assert_eq!(leader.overdue(18), NONE, "the holder relies on it until 19 s");
        assert_eq!(leader.overdue(19), [1, 5]);

        let mut leader = Leader::default();
        leader.begin(1, 60, None, 0);
        leader.table.set_departed([LeaseId(1)].into(), at(11));
        assert_eq!(leader.overdue(11), [1], "the host has no children");
    }

    #[test]
    fn new_child_lease_gets_its_full_ttl() {
        let mut leader = Leader::default();
        leader.begin(1, 60, None, 0);
        leader.begin(5, 10, Some(1), 30);
        assert_eq!(leader.overdue(39), NONE);
        assert_eq!(leader.overdue(40), [5]);
    }
}
