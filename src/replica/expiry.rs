//! The leader's table of leases: decides which ones are overdue.
//!
//! Only a leader that has applied an entry of its own term has this table. It counts every lease
//! from the last moment at which an earlier leader can have renewed it (`Raft::last_led`). A
//! lease is renewed only by a keepalive that a quorum confirmed after the keepalive arrived. A
//! lease whose expiry is under way is not renewed any more. The expiry itself is a log entry
//! (`state::Operation::ExpireLeases`), and `state/` decides what that entry does.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::mutation::{self, Mutation};
use crate::base::{Instant, LeaseId, Span};
use crate::state::{Lease, StateMachine};

/// A new leader leaves each lease at least this part of its time, so that the leases of living
/// holders do not all end after a long time without a leader.
const PART_LEFT_BY_NEW_LEADER: u64 = 3;

/// When each lease ends, by the clock of one leader during one term.
///
/// Invariants:
/// - Every lease of the applied state has exactly one element in `entries`, and there are no
///   others.
/// - `children` has a pair (parent, lease) for exactly those leases that have a parent.
/// - Each lease that is not expiring has one element in `due`, at or before its end. There are no
///   others.
/// - The end of a lease only moves later. The exception is the host lease of a removed host: nobody
///   relies on it.
#[derive(Debug, Default)]
pub(super) struct ExpiryTable {
    entries: BTreeMap<LeaseId, Timed>,
    children: BTreeSet<(LeaseId, LeaseId)>,
    due: BTreeSet<(Instant, LeaseId)>,
    /// The host leases of hosts that are no longer members. They are not renewed, and end with the
    /// last of their children.
    departed: BTreeSet<LeaseId>,
    /// Leases that were last renewed before this time were not renewed by this leader.
    elected: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Timed {
    ttl: Span,
    parent: Option<LeaseId>,
    renewed: Instant,
    /// The time of this lease in `due`.
    due: Instant,
    expiring: bool,
}

impl ExpiryTable {
    /// Creates the table of a leader that has just applied the first entry of its own term. No
    /// holder counts from a time after `last_led`.
    pub(super) fn open(machine: &StateMachine, last_led: Instant, now: Instant) -> Self {
        let mut table = Self { elected: now, ..Self::default() };
        for lease in machine.leases() {
            let used_max = lease.ttl.less(lease.ttl.divided_by(PART_LEFT_BY_NEW_LEADER));
            let used = match () {
                () if mutation::active(Mutation::NewLeaderRestartsLeases) => Span::ZERO,
                () if mutation::active(Mutation::NewLeaderShortensLeases) => lease.ttl,
                () => now.since(last_led).min(used_max),
            };
            table.begin(lease, now - used);
        }
        table
    }

    /// Returns true if a lease of at most `ttl` was not renewed since this leader's election.
    pub(super) fn has_unrenewed(&self, ttl: Span) -> bool {
        self.entries.values().any(|timed| timed.ttl <= ttl && self.renewed(timed) < self.elected)
    }

    /// Starts the full time of a lease whose grant or change was applied at `now`.
    pub(super) fn begin(&mut self, lease: &Lease, now: Instant) {
        self.remove(lease.id);
        let (ttl, parent, due) = (lease.ttl, lease.parent, now + lease.ttl);
        let timed = Timed { ttl, parent, renewed: now, due, expiring: false };
        self.entries.insert(lease.id, timed);
        self.children.extend(parent.map(|parent| (parent, lease.id)));
        self.due.insert((due, lease.id));
    }

    /// Removes a lease that has ended.
    pub(super) fn end(&mut self, lease: LeaseId) {
        self.remove(lease);
        self.departed.remove(&lease);
    }

    fn remove(&mut self, lease: LeaseId) {
        let Some(timed) = self.entries.remove(&lease) else { return };
        self.due.remove(&(timed.due, lease));
        if let Some(parent) = timed.parent {
            self.children.remove(&(parent, lease));
        }
    }

    /// Sets when to look at the lease next.
    fn schedule(&mut self, lease: LeaseId, at: Instant) {
        let Some(timed) = self.entries.get_mut(&lease).filter(|timed| !timed.expiring) else {
            return;
        };
        self.due.remove(&(timed.due, lease));
        timed.due = at;
        self.due.insert((at, lease));
    }

    /// Sets the host leases of all hosts that are not members now.
    pub(super) fn set_departed(&mut self, hosts: BTreeSet<LeaseId>, now: Instant) {
        // These leases may end earlier than before, so check them at once.
        let left: Vec<LeaseId> = hosts.difference(&self.departed).copied().collect();
        for host in left {
            self.schedule(host, now);
        }
        self.departed = hosts;
    }

    /// Renews a lease whose keepalive arrived at `received` and was confirmed by a quorum. Returns
    /// false if the lease has ended, is expiring, or belongs to a host that was removed.
    pub(super) fn renew(&mut self, lease: LeaseId, received: Instant) -> bool {
        match self.entries.get_mut(&lease) {
            Some(timed) if !timed.expiring && !self.departed.contains(&lease) => {
                timed.renewed = timed.renewed.max(received);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns the leases that are overdue at `now`, and marks them as expiring. The caller must
    /// propose their end until it is applied, or until this node no longer leads and drops the
    /// table.
    pub(super) fn take_overdue(&mut self, machine: &StateMachine, now: Instant) -> Vec<LeaseId> {
        let mut overdue = Vec::new();
        while let Some(&(at, id)) = self.due.first() {
            if at > now {
                break;
            }
            self.due.pop_first();
            let end = self.overdue_from(machine, id);
            if end > now {
                self.schedule(id, end);
            } else {
                self.entries.get_mut(&id).expect("the entry was just looked up").expiring = true;
                overdue.push(id);
            }
        }
        overdue
    }

    /// Returns the time until a lease is overdue, or `None` if it does not exist.
    pub(super) fn time_left(
        &self,
        machine: &StateMachine,
        lease: LeaseId,
        now: Instant,
    ) -> Option<Span> {
        self.entries.contains_key(&lease).then(|| self.overdue_from(machine, lease).since(now))
    }

    /// Returns the next time at which a lease may be overdue.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.due.first().map(|&(at, _)| at)
    }

    fn overdue_from(&self, machine: &StateMachine, id: LeaseId) -> Instant {
        machine.restarts_before(id).map(|it| self.end_of(it)).fold(self.end_of(id), Instant::max)
    }

    /// Returns when a lease was last renewed, by a keepalive of its own or of its host lease.
    fn renewed(&self, timed: &Timed) -> Instant {
        let host = timed.parent.and_then(|parent| self.entries.get(&parent));
        host.map_or(timed.renewed, |host| timed.renewed.max(host.renewed))
    }

    /// Returns when a lease ends. A host lease never ends before its children: it would end them
    /// too, although their holders were promised their own time. The host lease of a removed host
    /// ends with its last child.
    fn end_of(&self, id: LeaseId) -> Instant {
        let timed = &self.entries[&id];
        let own = if self.departed.contains(&id) { Span::ZERO } else { timed.ttl };
        let children = self.children.range((id, LeaseId(u64::MIN))..=(id, LeaseId(u64::MAX)));
        let children = children.filter_map(|(_, child)| self.entries.get(child));
        let ends = children.map(|child| self.renewed(child) + child.ttl);
        ends.fold(self.renewed(timed) + own, Instant::max)
    }
}

#[cfg(test)]
mod tests {
    use super::ExpiryTable;
    use crate::base::{Instant, LeaseId, Span};
    use crate::replica::cluster_test::lease_record;
    use crate::state::{Bind, Lease, StateMachine};

    fn lease(id: u64, ttl: u64, parent: Option<u64>) -> Lease {
        let bind = if parent.is_some() { Bind::Connection } else { Bind::None };
        lease_record(id, Span::from_secs(ttl), bind, parent)
    }

    fn overdue(table: &mut ExpiryTable, now: Instant) -> Vec<LeaseId> {
        table.take_overdue(&StateMachine::founded(None), now)
    }

    fn at(secs: u64) -> Instant {
        Instant::ZERO + Span::from_secs(secs)
    }

    #[test]
    fn lease_ends_one_ttl_after_its_last_renewal() {
        let mut table = ExpiryTable::default();
        table.begin(&lease(5, 10, None), at(0));
        assert!(table.renew(LeaseId(5), at(7)), "the lease is alive");
        assert_eq!(overdue(&mut table, at(16)), vec![], "renewed at 7 s, it ends at 17 s");
        assert_eq!(overdue(&mut table, at(17)), vec![LeaseId(5)]);
        assert!(!table.renew(LeaseId(5), at(18)), "the lease is expiring");
        assert_eq!(overdue(&mut table, at(40)), vec![], "its end is proposed once");
    }

    #[test]
    fn an_ended_lease_leaves_nothing_behind() {
        let mut table = ExpiryTable::default();
        table.begin(&lease(1, 60, None), at(0));
        table.begin(&lease(5, 86_400, Some(1)), at(0));
        table.begin(&lease(5, 86_400, Some(1)), at(10));
        assert_eq!(table.due.len(), 2, "a lease that begins anew has one timer");
        table.set_departed([LeaseId(1)].into(), at(11));
        table.end(LeaseId(5));
        table.end(LeaseId(1));
        assert!(table.due.is_empty() && table.children.is_empty() && table.departed.is_empty());
    }

    #[test]
    fn keepalive_of_a_host_renews_its_child_leases() {
        let mut table = ExpiryTable::default();
        table.begin(&lease(1, 60, None), at(0));
        table.begin(&lease(5, 10, Some(1)), at(2));
        assert!(table.renew(LeaseId(1), at(9)), "the host is alive");
        assert_eq!(overdue(&mut table, at(18)), vec![]);
        assert_eq!(overdue(&mut table, at(19)), vec![LeaseId(5)], "10 s after the host at 9 s");
    }

    #[test]
    fn child_lease_may_have_a_longer_ttl_than_its_host() {
        // The host is cut off, and the holder was promised the lease's own time. If the lease ended
        // with the host's 60 seconds, somebody else could hold the lock while the promise lasts.
        let mut table = ExpiryTable::default();
        table.begin(&lease(1, 60, None), at(0));
        table.begin(&lease(5, 200, Some(1)), at(0));
        assert!(table.renew(LeaseId(1), at(10)), "the host's last keepalive counts");
        assert_eq!(overdue(&mut table, at(209)), vec![]);
        assert_eq!(overdue(&mut table, at(210)), vec![LeaseId(1), LeaseId(5)]);
    }

    #[test]
    fn host_lease_of_a_removed_host_ends_with_its_last_child() {
        let mut table = ExpiryTable::default();
        table.begin(&lease(1, 60, None), at(0));
        table.begin(&lease(5, 10, Some(1)), at(2));
        assert!(table.renew(LeaseId(1), at(9)), "the host is still a member");
        table.set_departed([LeaseId(1)].into(), at(11));
        assert!(!table.renew(LeaseId(1), at(12)), "a removed host renews nothing");
        assert_eq!(overdue(&mut table, at(18)), vec![], "the promise lasts until 19 s");
        assert_eq!(overdue(&mut table, at(19)), vec![LeaseId(1), LeaseId(5)]);

        let mut table = ExpiryTable::default();
        table.begin(&lease(1, 60, None), at(0));
        table.set_departed([LeaseId(1)].into(), at(11));
        assert_eq!(overdue(&mut table, at(11)), vec![LeaseId(1)], "the host has no children");
    }

    #[test]
    fn new_child_lease_gets_its_full_ttl() {
        let mut table = ExpiryTable::default();
        table.begin(&lease(1, 60, None), at(0));
        table.begin(&lease(5, 10, Some(1)), at(30));
        assert_eq!(overdue(&mut table, at(39)), vec![]);
        assert_eq!(overdue(&mut table, at(40)), vec![LeaseId(5)]);
    }
}
