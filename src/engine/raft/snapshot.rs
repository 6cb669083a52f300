//! Removes old entries from the log, and installs snapshots in place of the log.
//!
//! `sending` finds the members that need a snapshot. `replica/` and `storage/` transfer a snapshot
//! and make it durable before the log begins after it.

use quorumd_base::{Index, Instant, NodeId, Term, mutant};

use super::roles::State;
use super::{Membership, Raft};

/// The point after which a log begins. The state contains everything up to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogStart {
    /// The last index that the log need not hold.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The configuration in force at `index`: the newest at or below it.
    pub membership: Membership,
}

/// The part of the log that is kept for members that lag behind. The limit that is reached first
/// applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retain {
    /// Maximum number of entries.
    pub entries: u64,
    /// Maximum size of the entries in bytes.
    pub bytes: u64,
    /// Size in bytes up to which the log grows beyond these limits for a member that catches up
    /// from a snapshot. A member that is slower than the writers must not fill the memory.
    pub catch_up_bytes: u64,
}

impl Raft {
    /// Returns the index up to which the log may be removed. Entries up to there are applied and
    /// durable on this node. They are also either durable on every member, as far as the leader has
    /// reported, or more than `retain` before the end of the log. What a member needs
    /// after its snapshot is kept too.
    pub fn compactable(&self, retain: Retain) -> Index {
        let limit = self.applied.min(self.log.durable());
        let unneeded = self.pinned().map_or(limit, |pinned| {
            pinned.max(self.log.beyond(u64::MAX, retain.catch_up_bytes, limit)).min(limit)
        });
        let beyond = self.log.beyond(retain.entries, retain.bytes, unneeded);
        mutant!(CutIgnoresNewMember, let unneeded = limit);
        // What all members had may be more than a member has that was added since.
        self.matched_by_all().max(beyond).min(unneeded)
    }

    /// Removes the log up to `index`. Panics if `index` is not applied or not durable on this node.
    /// A member that lacks one of these entries then needs a snapshot: call
    /// [`compactable`](Raft::compactable) first.
    ///
    /// Returns the term and the configuration at the point after which the log now begins. They
    /// must be stored with it.
    pub fn compact(&mut self, index: Index) -> (Term, Membership) {
        let applied = self.applied;
        assert!(index <= applied, "compaction to {index} beyond the applied index {applied}");
        self.log.compact(index);
        self.configurations.compact(index);
        let (_, oldest) = self.configurations.iter().next().expect("one is always in force");
        (self.log.start_term(), oldest.clone())
    }

    /// Returns the term and index of the last entry that was handed out to be written, if it is
    /// after `index`.
    pub fn last_entry_after(&self, index: Index) -> Option<(Term, Index)> {
        let last = self.log.handed();
        (last > index).then(|| (self.log.term_at(last).unwrap_or_default(), last))
    }

    /// Returns the description of a log that begins after `index`. Returns `None` if `index` is not
    /// committed or no longer in the log: a snapshot must never contain an uncommitted
    /// configuration (canonical/raft#250).
    pub fn log_start(&self, index: Index) -> Option<LogStart> {
        if index > self.commit {
            return None;
        }
        let term = self.log.term_at(index)?;
        let (_, membership) = self.configurations.at(index)?;
        mutant!(SnapshotTakesNewestConfig, let membership = self.membership());
        Some(LogStart { index, term, membership: membership.clone() })
    }

    /// Records on the leader that the snapshot at `index` is being sent to the member `to`, which
    /// was listed in [`Ready::snapshots`](crate::raft::Ready::snapshots). The log keeps the
    /// entries after it.
    pub fn snapshot_started(&mut self, to: NodeId, index: Index) {
        if let State::Leader(leader) = &mut self.state
            && let Some(peer_progress) = leader.progress.get_mut(&to)
        {
            peer_progress.snapshot_started(index);
        }
    }

    /// Records on the leader that the snapshot arrived at `to`, or was given up. The leader then
    /// probes the member after the snapshot's index. If the member still needs a snapshot, it is
    /// listed again.
    pub fn snapshot_ended(&mut self, now: Instant, to: NodeId) {
        self.now = self.now.max(now);
        let last = self.log.last_index();
        if let State::Leader(leader) = &mut self.state
            && let Some(peer_progress) = leader.progress.get_mut(&to)
        {
            peer_progress.snapshot_ended(last, now);
            leader.dirty = true;
        }
    }

    /// Installs a snapshot: the log now begins after `point`. The state at `point.index` is durable
    /// on this node and was committed in the cluster. Returns false and changes nothing if the
    /// commit index has reached that point already. In that case, the entries that the state lacks
    /// will be handed out to be applied.
    ///
    /// Entries after the point are kept only if the log holds the entry at the point itself.
    /// Otherwise they belong to another history, and the whole log is removed with the
    /// configurations in it. Rule 7 of the paper's figure 13 would keep some of them
    /// (hashicorp/raft#697, openraft#1808). The new start of the log is in
    /// [`Ready::cut`](crate::raft::Ready::cut). This node acknowledges the snapshot to the
    /// leader once that is written.
    pub fn install(&mut self, now: Instant, point: LogStart) -> bool {
        self.now = self.now.max(now);
        if point.index <= self.commit {
            return false;
        }

        let LogStart { index, term, membership } = point.clone();
        let is_in_log = self.log.term_at(index) == Some(term);
        mutant!(InstallKeepsLog, let is_in_log = self.log.last_index() >= index);
        if is_in_log {
            self.commit_known(index);
            self.log.begin_after(index, term);
            self.configurations.compact(index);
        } else {
            // A candidate or leader steps down, because the log with which it campaigned is
            // removed.
            let is_follower = matches!(self.state, State::Follower(_));
            if !is_follower || term > self.term {
                self.become_follower(self.term.max(term), None);
            }
            self.log.restart_after(index, term);
            self.configurations.restart(index, membership);
            self.commit = index;
        }

        self.applied = index;
        self.last_led = self.now;
        self.writes.begin_after(index);
        self.out.cut = Some(point);

        if let Some(leader) = self.leader().filter(|leader| *leader != self.node) {
            self.acknowledge_after_persist(leader, index);
        }

        assert!(
            self.commit >= index,
            "{index} is installed, but only {} is committed",
            self.commit
        );
        true
    }

    /// Commits everything up to `index`, which the log holds. On a leader, updates the size of the
    /// uncommitted entries.
    fn commit_known(&mut self, index: Index) {
        let bytes = self.log.bytes_between(self.commit, index);
        self.commit_to(index);
        if let State::Leader(leader) = &mut self.state {
            leader.uncommitted_bytes -= bytes;
            leader.dirty = true;
        }
    }

    /// Returns the lowest index after which a member needs the log to catch up from a snapshot.
    /// Members whose entries are gone already do not count.
    fn pinned(&self) -> Option<Index> {
        let State::Leader(leader) = &self.state else { return None };
        let needed = leader.progress.values().flat_map(|peer| peer.needs_log_after(self.now));
        needed.filter(|index| *index >= self.log.start_index()).min()
    }
}
