//! Remembers the last entries that affected each lease or its locks.
//!
//! The leader tells a node that renews a lease which of these entries it has not applied. The node
//! waits for them, and for no other entry, before it extends the lease's validity. Every node keeps
//! this table, because it may be the next leader.

use std::collections::{BTreeMap, VecDeque};

use quorumd_base::{Index, LeaseId, limits, mutant};

use crate::wire::KeepaliveRequest;

/// For each lease, the last entry that began it, removed one of its queue entries, or made one of
/// them a lock holder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LeaseEntries {
    /// This process has not seen the entries up to this index, which may have affected any lease.
    unseen: Index,
    /// For a host lease: the newest entry that was dropped from `of_children`.
    last: BTreeMap<LeaseId, Index>,
    /// The newest entries that affected the children of each host lease, oldest first. They outlast
    /// the children, because the host must also learn that a child has ended.
    of_children: BTreeMap<LeaseId, VecDeque<(LeaseId, Index, Effect)>>,
}

/// What an entry has done to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Effect {
    /// It has granted or adopted the lease.
    Began,
    /// It has removed a queue entry of the lease, or made one a lock holder.
    Changed,
    /// It has ended the lease.
    Ended,
}

impl LeaseEntries {
    /// Returns the table of a state that ends at `applied`.
    pub(crate) fn after(applied: Index) -> Self {
        Self { unseen: applied, ..Self::default() }
    }

    /// Notes that the entry at `index` has affected a lease.
    pub(crate) fn note(
        &mut self,
        lease: LeaseId,
        parent: Option<LeaseId>,
        index: Index,
        effect: Effect,
    ) {
        if effect == Effect::Ended {
            self.last.remove(&lease);
            self.of_children.remove(&lease);
        } else {
            self.last.insert(lease, index);
        }
        let Some(host) = parent else { return };
        let entries = self.of_children.entry(host).or_default();
        entries.push_back((lease, index, effect));
        if entries.len() > limits::HOST_LEASE_ENTRIES_MAX {
            self.last.extend(entries.pop_front().map(|(_, dropped, _)| (host, dropped)));
        }
    }

    /// Returns the children that the sender of a keepalive may not know yet. Nobody relies on them,
    /// so the keepalive must not renew them. If the sender lacks entries that this process has not
    /// seen, any of the `children` of its host lease may be such a lease.
    pub(crate) fn unknown_children<I: Iterator<Item = LeaseId>>(
        &self,
        request: &KeepaliveRequest,
        children: impl Fn(LeaseId) -> I,
    ) -> Vec<LeaseId> {
        let Some(applied) = request.applied else { return Vec::new() };
        mutant!(RestartRenewsUnknownLease, let applied = applied.max(self.unseen));
        if applied < self.unseen {
            let all = request.leases.iter().copied().flat_map(children);
            return all.filter(|child| !request.leases.contains(child)).collect();
        }
        let entries = request.leases.iter().filter_map(|host| self.of_children.get(host)).flatten();
        let unknown =
            entries.filter(|&&(_, index, effect)| effect == Effect::Began && index > applied);
        unknown.map(|&(lease, ..)| lease).collect()
    }

    /// Returns what a node that has applied the log up to `applied` must wait for, before it relies
    /// on a renewal of these leases and their children.
    pub(crate) fn unapplied(
        &self,
        leases: impl Iterator<Item = LeaseId>,
        applied: Index,
    ) -> Vec<(LeaseId, Index)> {
        let mut unapplied = BTreeMap::new();
        for lease in leases {
            let last = self.last.get(&lease).copied().unwrap_or(self.unseen);
            let children = self.of_children.get(&lease).into_iter().flatten();
            let all = children.map(|&(child, index, _)| (child, index)).chain([(lease, last)]);
            unapplied.extend(all.filter(|&(_, index)| index > applied));
        }
        unapplied.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Index, LeaseId, limits};
    use quorumd_testkit::caught_by;

    use super::{Effect, LeaseEntries};
    use crate::wire::KeepaliveRequest;

    const HOST: LeaseId = LeaseId(1);

    #[test]
    fn a_host_waits_only_for_the_children_that_were_affected() {
        let mut entries = LeaseEntries::after(Index(3));
        entries.note(LeaseId(5), Some(HOST), Index(4), Effect::Began);
        entries.note(LeaseId(6), Some(HOST), Index(5), Effect::Began);
        entries.note(LeaseId(6), Some(HOST), Index(9), Effect::Ended);
        let unapplied = |applied| entries.unapplied([HOST].into_iter(), Index(applied));
        assert_eq!(unapplied(9), []);
        assert_eq!(unapplied(4), [(LeaseId(6), Index(9))]);
        assert_eq!(unapplied(2)[0], (HOST, Index(3)), "earlier entries are unknown");
    }

    #[test]
    fn after_a_restart_a_lagging_host_renews_only_the_children_that_it_names() {
        let entries = LeaseEntries::after(Index(3));
        let unknown = |applied| {
            let (leases, applied) = (vec![HOST, LeaseId(5)], Some(Index(applied)));
            let request = KeepaliveRequest { leases, applied, ..Default::default() };
            let children = |of| [5, 6].map(LeaseId).into_iter().filter(move |_| of == HOST);
            entries.unknown_children(&request, children)
        };
        assert_eq!(unknown(2), [LeaseId(6)]);
        assert_eq!(unknown(3), []);
    }

    caught_by!(
        RestartRenewsUnknownLease,
        after_a_restart_a_lagging_host_renews_only_the_children_that_it_names()
    );

    #[test]
    fn a_host_that_lacks_too_many_entries_waits_as_a_whole() {
        let mut entries = LeaseEntries::default();
        for index in 1..=limits::HOST_LEASE_ENTRIES_MAX as u64 + 2 {
            entries.note(LeaseId(100 + index), Some(HOST), Index(index), Effect::Ended);
        }
        assert_eq!(entries.unapplied([HOST].into_iter(), Index(1))[0], (HOST, Index(2)));
        assert_ne!(entries.unapplied([HOST].into_iter(), Index(2))[0].0, HOST);
        entries.note(HOST, None, Index(999), Effect::Ended);
        assert_eq!(entries, LeaseEntries::default());
    }
}
