//! Compares the digests of the members' states, and stops this node if its state is wrong.
//!
//! The leader starts a comparison by sending the digest of its state to all members. Each voter
//! then sends its own digest at the same index to all members. The leader does that after each
//! entry whose index is a multiple of [`Options::digest_every`](crate::replica::Options),
//! and within seconds after any other entry. A comparison writes nothing to a disk or to the log.
//!
//! If a quorum of the voters has one digest and this node has another, this node has *diverged*: it
//! transfers leadership if it leads, and then stops. It never starts again with this state
//! (`node/threads/diverged_file.rs`), so an operator has to replace the member.
//!
//! If no quorum has the same digest, nobody can tell which state is right. Then no member stops,
//! and all log an error.
//!
//! A lost message does no harm, because the leader repeats the comparison even in an idle cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorumd_base::{Index, Instant, NodeId, Span, log};

use super::{Action, Replica};
use crate::state::StateMachine;
use crate::wire::{DigestReport, PeerMessage};

/// The number of digests that are remembered for each node.
const DIGESTS_KEPT: usize = 16;
/// The number of entries by which this node may be ahead of a comparison and still take part.
const RECENT_KEPT: usize = 4_096;
/// The time between two comparisons while the state changes.
const COMPARE_INTERVAL: Span = Span::from_secs(2);
/// The time between two comparisons of the same state.
const REPEAT_INTERVAL: Span = Span::from_secs(10);
/// The time for which a voter's different digest counts as a dispute after its last report.
const DISPUTE_AGE_MAX: Span = Span::from_secs(10);
/// The minimum time between two errors in the log about voters whose states differ.
const LOG_INTERVAL: Span = Span::from_secs(60);

/// The proof that the state of this node is wrong: a quorum of the voters got another state from
/// the same log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the state of this node is wrong: after log entry {index} its digest is {own:016x}, but the \
     majority's digest is {expected:016x}; check the memory and the disk of this host, move the \
     data directory away, and start this daemon again: `quorumctl status` then shows the command \
     that replaces this member"
)]
pub struct Divergence {
    /// The index of the entry after which the digests differed.
    pub index: Index,
    /// This node's digest at that index.
    pub own: u64,
    /// The digest of a quorum of the voters at that index.
    pub expected: u64,
}

/// The digests that this node knows.
///
/// Invariants:
/// - `known` contains the newest digests of this node and of each voter, at most `DIGESTS_KEPT` of
///   each. So the reports of one voter cannot displace the reports of another.
/// - `recent` has consecutive indexes, and ends at the applied index.
#[derive(Debug, Default)]
pub(super) struct Digests {
    known: BTreeMap<NodeId, BTreeMap<Index, u64>>,
    /// The time of the last report of each voter in `known`.
    reported_at: BTreeMap<NodeId, Instant>,
    /// This node's digests after its last entries. The leader may choose any of them.
    recent: VecDeque<DigestReport>,
    /// The indexes of the leader's comparisons in which this node has yet to take part.
    requested: BTreeSet<Index>,
    /// The index and the time of the last comparison that this node started.
    started: Option<(Index, Instant)>,
    /// True if a digest arrived since the last comparison.
    is_new: bool,
    agreed: Index,
    /// The divergence of this node, and the time at which it stops even if it still leads.
    found: Option<(Divergence, Instant)>,
    /// The time of the last error in the log about differing voters.
    logged_at: Option<Instant>,
}

impl Digests {
    /// Returns the last index at which a quorum had the same digest as this node.
    pub(super) fn agreed(&self) -> Index {
        self.agreed
    }

    fn note(&mut self, node: NodeId, report: DigestReport) {
        let digests = self.known.entry(node).or_default();
        digests.insert(report.index, report.digest);
        if digests.len() > DIGESTS_KEPT {
            digests.pop_first();
        }
        self.is_new = true;
    }

    fn digest(&self, node: NodeId, index: Index) -> Option<u64> {
        self.known.get(&node)?.get(&index).copied()
    }

    fn note_recent(&mut self, report: DigestReport) {
        if self.recent.len() == RECENT_KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(report);
    }

    /// Removes the next requested index that is applied, and returns this node's digest there.
    fn take_requested(&mut self) -> Option<DigestReport> {
        if self.requested.is_empty() {
            return None;
        }

        let first = self.recent.front()?.index;
        let last = self.recent.back()?.index;
        self.requested.retain(|&index| index >= first);
        let index = *self.requested.first().filter(|&&index| index <= last)?;
        self.requested.remove(&index);
        self.recent.get(index.since(first) as usize).copied()
    }
}

fn report_of(machine: &StateMachine) -> DigestReport {
    DigestReport { index: machine.applied_index(), digest: machine.digest() }
}

impl Replica {
    /// Notes the digest after the entry that was just applied.
    pub(super) fn note_digest(&mut self, machine: &StateMachine) {
        let report = report_of(machine);
        self.digests.note_recent(report);
        let is_due = report.index.get().is_multiple_of(self.options.digest_every.max(1));
        if is_due && self.leadership.leads {
            self.report_digest(report);
        }
    }

    /// Enters this node's digest into a comparison. A voter also sends it to the other members.
    fn report_digest(&mut self, report: DigestReport) {
        self.digests.note(self.node, report);
        let membership = self.raft.membership();
        self.digests.known.retain(|&node, _| node == self.node || membership.contains(node));
        self.digests.reported_at.retain(|&node, _| membership.contains(node));
        if membership.is_voter(self.node) {
            let mut others: Vec<NodeId> = membership.members().keys().copied().collect();
            others.retain(|&other| other != self.node);
            for to in others {
                self.send(to, PeerMessage::Digest(report));
            }
        }
    }

    /// Handles the digest of another voter.
    pub(super) fn receive_digest(&mut self, from: NodeId, report: DigestReport) {
        if !self.raft.membership().is_voter(from) {
            return;
        }
        self.digests.note(from, report);
        self.digests.reported_at.insert(from, self.now);
        if self.raft.leader() == Some(from) {
            self.digests.requested.insert(report.index);
            if self.digests.requested.len() > DIGESTS_KEPT {
                self.digests.requested.pop_first();
            }
        }
    }

    /// Forgets the digests of entries that this node has not applied, if a voter has connected. The
    /// voters may have been rolled back, and other entries will then get those indexes.
    pub(super) fn forget_unapplied_digests(&mut self, peer: NodeId) {
        if self.raft.membership().is_voter(peer) {
            let applied = self.view().machine.applied_index();
            for digests in self.digests.known.values_mut() {
                digests.retain(|&index, _| index <= applied);
            }
        }
    }

    /// Starts a comparison of the current state, unless one was started within `interval`.
    pub(super) fn start_comparison(&mut self, now: Instant, interval: Span) {
        if self.digests.started.is_none_or(|(_, at)| now.since(at) >= interval) {
            let report = report_of(&self.view().machine);
            self.digests.started = Some((report.index, now));
            self.report_digest(report);
        }
    }

    /// Takes part in the leader's comparisons, or starts one if this node leads. This needs no
    /// deadline, because a leader is polled with every heartbeat.
    fn exchange_digests(&mut self, now: Instant) {
        if self.digests.recent.is_empty() {
            let current = report_of(&self.view().machine);
            self.digests.note_recent(current);
        }
        while let Some(report) = self.digests.take_requested() {
            self.report_digest(report);
        }
        if self.leadership.leads {
            let applied = self.view().machine.applied_index();
            let is_idle = self.digests.started.is_some_and(|(index, _)| index == applied);
            self.start_comparison(now, if is_idle { REPEAT_INTERVAL } else { COMPARE_INTERVAL });
        }
    }

    /// Returns true if a voter has recently reported another state, and no quorum has confirmed
    /// this node's state since.
    pub(super) fn is_state_disputed(&self, now: Instant) -> bool {
        let digests = &self.digests;
        let own = digests.known.get(&self.node).into_iter().flatten();
        let mut undecided = own.filter(|(index, _)| **index > digests.agreed);
        undecided.any(|(&index, &own)| {
            digests.reported_at.iter().any(|(&voter, &at)| {
                now.since(at) < DISPUTE_AGE_MAX
                    && digests.digest(voter, index).is_some_and(|digest| digest != own)
            })
        })
    }

    /// Compares the digests if new ones have arrived.
    pub(super) fn compare_new_digests(&mut self, now: Instant) {
        if std::mem::take(&mut self.digests.is_new) && self.digests.found.is_none() {
            self.compare_digests(now);
        }
    }

    /// Exchanges and compares digests. If this node has diverged, stops it, but a leader first gets
    /// an election timeout to transfer its leadership.
    pub(super) fn stop_if_diverged(&mut self, now: Instant) {
        self.exchange_digests(now);
        self.compare_new_digests(now);
        if let Some((divergence, deadline)) = self.digests.found
            && !self.stopped
            && (!self.leadership.leads || now >= deadline)
        {
            self.stopped = true;
            self.actions.push(Action::Diverged(divergence));
        }
    }

    fn compare_digests(&mut self, now: Instant) {
        let membership = self.raft.membership();
        let own_digests = self.digests.known.get(&self.node).into_iter().flatten();
        let mut differing = BTreeSet::new();
        let mut agreed = self.digests.agreed;
        let mut found = None;
        for (&index, &own) in own_digests.filter(|(index, _)| **index > self.digests.agreed) {
            let has = |node, digest| self.digests.digest(node, index) == Some(digest);
            let others = self.digests.known.iter().filter_map(|(node, digests)| {
                let digest = *digests.get(&index)?;
                (digest != own).then_some((node, digest))
            });
            for (node, expected) in others {
                differing.extend(membership.members().get(node).map(|member| &member.name));
                if membership.is_quorum(|node| has(node, expected)) {
                    found = Some(Divergence { index, own, expected });
                }
            }
            if membership.is_quorum(|node| has(node, own)) {
                agreed = index;
            }
        }

        let is_quiet = self.digests.logged_at.is_some_and(|at| now.since(at) < LOG_INTERVAL);
        if !differing.is_empty() && !is_quiet {
            log::error!(
                voters = ?differing,
                "these voters have a different state from this node after the same log entry: \
                 check the memory and the disks of all voters"
            );
            self.digests.logged_at = Some(now);
        }

        self.digests.agreed = agreed;
        if let Some(divergence) = found {
            self.digests.found = Some((divergence, now + self.options.raft.election_timeout));
            self.draining = true;
            self.transfer.stop_leading();
        }
    }
}
