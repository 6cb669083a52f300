//! Checks each node after each step, and each message, write and response.
//!
//! The oracle knows what no node knows: true time, the content of all disks, and all entries that
//! were ever committed. `invariants/` contains the checks.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Index, LeaseId, NodeId, Term, Token};
use quorumd_engine::raft::{Body, Entry, Membership, Payload, Raft, Role};
use quorumd_engine::replica::Published;
use quorumd_engine::state::StateMachine;
use quorumd_engine::state::{Applied, Command, LeaseChange};
use quorumd_engine::storage::LogBatch;
use quorumd_engine::wire::PeerMessage;

use crate::expected_log::ExpectedLog;
use crate::invariants::catches_up::CatchesUp;
use crate::invariants::committed_kept::CommittedKept;
use crate::invariants::config_safety::ConfigSafety;
use crate::invariants::durable_before_send;
use crate::invariants::election_safety::ElectionSafety;
use crate::invariants::entry_bounded;
use crate::invariants::histories::Histories;
use crate::invariants::hold_time::HoldTime;
use crate::invariants::holder_exclusive::HolderExclusive;
use crate::invariants::lease_ends::LeaseEnds;
use crate::invariants::lock_order::LockOrder;
use crate::invariants::log_matching::LogMatching;
use crate::invariants::numbers_fresh::NumbersFresh;
use crate::invariants::order::Order;
use crate::invariants::progress_true;
use crate::invariants::read_confirmed::ReadConfirmed;
use crate::invariants::restart_covers::RestartCovers;
use crate::invariants::rollback_safe::RollbackSafe;
use crate::invariants::state_agrees::StateAgrees;
use crate::invariants::steps_exclusive::StepsExclusive;
use crate::invariants::store_model::StoreModel;
use crate::invariants::vote_legal::VoteLegal;
use crate::invariants::vote_unique::VoteUnique;

/// Everything that the checks know about a run.
#[derive(Debug, Default)]
pub struct Oracle {
    /// True if only committed entries are checked, as in clusters of hundreds of members.
    pub committed_only: bool,
    /// The leader of each term.
    pub elections: ElectionSafety,
    votes: VoteUnique,
    legal: VoteLegal,
    logs: LogMatching,
    /// The applied index of each node.
    pub order: Order,
    /// The messages by which followers have followed a leader.
    pub followed: ReadConfirmed,
    /// The committed configurations.
    pub configs: ConfigSafety,
    /// The keys, computed a second time.
    pub store: StoreModel,
    locks: LockOrder,
    /// The committed entries.
    pub committed: CommittedKept,
    /// The state that the committed entries produce.
    pub truth: StateAgrees,
    /// The requests of clients and their responses.
    pub histories: Histories,
    /// The promises to lock holders.
    pub holders: HolderExclusive,
    /// The steps that candidates were granted.
    pub steps: StepsExclusive,
    /// The times by which leases must end.
    pub lease_ends: LeaseEnds,
    /// The leases that an announced restart may prolong.
    pub restart_covers: RestartCovers,
    /// The numbers that this cluster and those before it have given out.
    pub numbers: NumbersFresh,
    /// What a lost history has issued, once all volumes have gone back.
    pub rollback: Option<RollbackSafe>,
    /// The members that catch up from a snapshot.
    pub catching_up: CatchesUp,
    /// The times at which leaders appended their entries.
    pub times: HoldTime,
    /// Number of snapshots that were installed.
    pub installs: u64,
    checked: BTreeMap<NodeId, (Index, u64)>,
    ended: BTreeSet<LeaseId>,
}

impl Oracle {
    /// Returns the oracle of a cluster whose log begins with this state and these members.
    pub fn new(state: StateMachine, members: &Membership) -> Self {
        let store = StoreModel::at(state.revision());
        let mut oracle = Self { truth: StateAgrees::founded(state), store, ..Self::default() };
        oracle.configs.begin(Index(0), members);
        oracle
    }

    /// Takes the next entry of a recovered node's log as committed.
    pub fn inherit(&mut self, node: NodeId, entry: &Entry) {
        self.committed.commits(node, entry.term, entry);
        if let Payload::Membership(members) = &entry.payload {
            self.configs.begin(entry.index, members);
        }
        self.apply(entry);
        self.histories.inherited = self.truth.machine().revision();
    }

    /// Applies a committed entry, and checks what it does.
    fn apply(&mut self, entry: &Entry) -> Option<(Command, Applied)> {
        let (command, applied) = self.truth.committed(entry)?;
        entry_bounded::check(entry, &applied);
        self.lease_ends.applied(&command.operation, &applied, self.truth.machine());
        self.store.applied(entry, &command, &applied, self.truth.machine());
        self.locks.applied(entry, &command, &applied, self.truth.machine());
        Some((command, applied))
    }

    /// Checks a token with which a caller is told that it holds.
    pub fn granted(&mut self, token: Token) {
        if let Some(rollback) = &mut self.rollback {
            rollback.granted(token);
        }
    }

    /// Checks a batch that a node hands to its disk, and adds it to `issued`.
    pub fn writes(
        &mut self,
        node: NodeId,
        issued: &mut ExpectedLog,
        batch: &LogBatch,
        raft: &Raft,
    ) {
        if let Some(state) = &batch.hard_state {
            self.votes.written(node, state);
        }
        // If the batch begins a new log, this comes before everything else in it.
        issued.apply(&LogBatch { begin: batch.begin.clone(), ..LogBatch::default() });
        for entry in batch.entries.iter().flatten() {
            // A leader never replaces entries of its own log (Raft paper, 5.3).
            let own = raft.role() == Role::Leader && entry.term == raft.term();
            crate::ensure!(
                !own || issued.entries.last_key_value().is_none_or(|(last, _)| *last < entry.index),
                "leader_append_only",
                "n{node} leads term {} and replaces entry {} of its own log",
                raft.term(),
                entry.index
            );
            let before = entry.index.previous();
            let previous = if before == Index(0) { Some(Default::default()) } else { None };
            let previous = previous.or_else(|| issued.term_at(before));
            crate::ensure!(
                previous.is_some(),
                "log_matching",
                "n{node} writes entry {}, but has no entry before it",
                entry.index
            );
            self.configs.appended(node, entry, raft);
            self.logs.appended(node, previous.unwrap_or_default(), entry);
            self.committed.appended(
                node,
                issued.hard_state.term,
                issued.term_at(entry.index),
                entry,
            );
            issued.apply(&LogBatch { entries: vec![vec![entry.clone()]], ..LogBatch::default() });
        }
        let rest = LogBatch { begin: None, entries: Vec::new(), ..batch.clone() };
        issued.apply(&rest);
        crate::ensure!(
            issued.hard_state.term <= raft.term(),
            "term_monotone",
            "n{node} writes term {} in term {}",
            issued.hard_state.term,
            raft.term()
        );
    }

    /// Checks a message before it leaves a node. `durable` is the log on the node's disk.
    pub fn sends(
        &mut self,
        message: &PeerMessage,
        durable: &ExpectedLog,
        issued: &ExpectedLog,
        raft: &Raft,
    ) {
        let Some(message) = message.raft() else { return };
        durable_before_send::check(message, durable, raft);
        self.votes.sent(message);
        self.legal.sent(message, issued, raft);
        if let Body::AppendRequest { prev_index, entries, .. } = &message.body {
            let mut next = prev_index.next();
            for entry in entries {
                crate::ensure!(
                    entry.index == next,
                    "contiguous_append",
                    "n{} sends entry {} in an append after {prev_index}",
                    message.from,
                    entry.index
                );
                next = next.next();
            }
        }
    }

    /// Checks a node after a poll. `disk` returns the log on a member's disk.
    pub fn polled<'a>(
        &mut self,
        node: NodeId,
        boot: u64,
        raft: &Raft,
        disk: impl Fn(NodeId) -> Option<&'a ExpectedLog>,
    ) {
        self.votes.term(node, raft.term());
        if raft.role() == Role::Leader && self.elections.leads(node, raft.term()) {
            self.committed.leads(node, raft.term(), raft);
            self.votes.leads(node, raft.term(), raft.membership());
        }
        if raft.role() == Role::Leader {
            self.catching_up.leads(raft);
        }
        let (mut checked, before) = self.checked.get(&node).copied().unwrap_or_default();
        if before != boot {
            checked = raft.first_index().previous();
        }
        let commit = raft.commit();
        crate::ensure!(commit >= checked || before != boot, "commit_monotone", "n{node}: {commit}");
        let mut newly_committed = false;
        while checked < commit {
            checked = checked.next();
            let Some(entry) = raft.entry(checked) else { continue };
            if self.committed.commits(node, raft.term(), entry) {
                newly_committed = true;
                self.configs.committed(entry);
                if let Some((command, applied)) = self.apply(entry) {
                    self.restart_covers.applied(&command, &applied, self.truth.machine());
                    self.numbers.applied(&applied, self.truth.machine());
                    if let Some(rollback) = &mut self.rollback {
                        rollback.applied(&applied, self.truth.machine());
                    }
                    self.times.applied(entry, &applied, self.truth.machine());
                }
            }
        }
        self.checked.insert(node, (checked.max(commit), boot));
        if !self.committed_only {
            progress_true::check(raft, &disk);
        }
        if newly_committed {
            let leads = raft.role() == Role::Leader;
            let found = raft.term_at(commit);
            // The leader is the first to know that an entry is committed, and it counts only
            // entries of its own term (Raft paper, figure 8).
            crate::ensure!(
                !leads || found == Some(raft.term()),
                "commit_rule",
                "n{node} leads term {} and commits {commit} of term {found:?}",
                raft.term()
            );
            let term = raft.term_at(commit);
            let holds = |member: NodeId| {
                disk(member).is_some_and(|d| d.term_at(commit) == term || d.cut.0 >= commit)
            };
            // The leader may have appended the next configuration after it counted.
            let configurations = [raft.membership(), self.configs.at(commit)];
            self.committed.check_quorum(commit, holds, &configurations);
        }
    }

    /// Checks a snapshot that was installed. It must end at a committed entry and contain the
    /// configuration that was committed there. Its rows are checked when the node publishes the
    /// state.
    pub fn installed(&mut self, node: NodeId, (index, term): (Index, Term), members: &Membership) {
        self.installs += 1;
        let known = self.committed.entry(index).map(|entry| entry.term);
        crate::ensure!(
            known == Some(term) && self.configs.may_be_at(index, members),
            "snapshot_sound",
            "n{node} installs {index}@{term} with {members:?}; committed is {known:?} with {:?}",
            self.configs.at(index)
        );
    }

    /// Checks the events that a node publishes, and records which leases have ended.
    pub fn published(&mut self, now: u64, node: NodeId, published: &Published) {
        for events in &published.events {
            self.truth.published(node, events);
        }
        for change in &published.leases {
            if let LeaseChange::Ended(lease) = change
                && self.ended.insert(*lease)
            {
                self.holders.ended(now, *lease);
            }
        }
    }

    /// Returns true if a node has published the end of this lease.
    pub fn has_ended(&self, lease: LeaseId) -> bool {
        self.ended.contains(&lease)
    }

    /// Records that a node has crashed. Its disk still holds `durable`.
    pub fn crashed(&mut self, node: NodeId, durable: &ExpectedLog) {
        self.votes.crashed(node, &durable.hard_state);
    }
}
