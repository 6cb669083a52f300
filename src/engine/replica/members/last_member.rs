//! Makes a new cluster from the last member of an old one, after the quorum was lost permanently.
//!
//! The node does not run meanwhile: `daemon/` opens and writes the files, and asks the operator for
//! confirmation. The protocol is not involved. The data to keep is *chosen*, not agreed upon: other
//! members may have acknowledged more entries, and entries beyond this member's commit index may
//! never have been acknowledged to a client. This code cannot find that out. It can only report
//! exactly what the member has.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{ClusterId, Epoch, Index, RequestId, Revision, Sequence, Term, WallMillis};

use crate::raft::{Entry, HardState, Member, Membership, Payload};
use crate::replica::RecoverError;
use crate::state::{
    Command, EpochStart, Operation, RangeContent, RangeQuery, Selection, StateMachine,
};
use crate::storage::{LogBatch, RecoveredLog};
use crate::wire::{FORMAT, Genesis, decode_stamped, encode_command, stamp_command};

/// A member whose process does not run, as read from its two files.
#[derive(Debug)]
pub struct LastMember {
    log: RecoveredLog,
    genesis: Genesis,
    /// The state at the last index that is known to be committed.
    pub committed: StateSummary,
    /// The state after all entries in the log are applied.
    pub all: StateSummary,
}

/// The position and size of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSummary {
    /// The index of the last applied entry.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The store's revision.
    pub revision: Revision,
    /// The epoch: it names the history to which the revisions belong.
    pub epoch: Epoch,
    /// The number of keys.
    pub keys: u64,
    /// The number of leases.
    pub leases: u64,
    /// The newest stamp of a leader's clock; zero if there is none.
    pub wall: WallMillis,
}

/// The role of a node in the newest configuration that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// It receives the log without a vote: the voters may have committed entries that it lacks.
    Learner,
    /// It was removed: entries that were committed since then are missing here.
    Removed,
    /// It is one of several voters.
    Voter,
    /// It is the only voter and needs no other member.
    OnlyVoter,
}

impl LastMember {
    /// Reads the log to its end, and applies all entries to a copy of the saved state.
    pub fn new(log: RecoveredLog, machine: Option<StateMachine>) -> Result<Self, RecoverError> {
        let genesis = log.genesis.clone().ok_or(RecoverError::NoGenesis)?;
        let mut machine = machine.unwrap_or_else(|| genesis.first_state());
        let applied = machine.applied_index();
        if applied < log.cut.index {
            return Err(RecoverError::Gap { state: applied, log: log.cut.index });
        }
        let commit = log.hard_state.commit.max(applied).max(log.cut.index);
        let mut committed = StateSummary::of(&machine);
        for entry in log.entries.iter().filter(|entry| entry.index > applied) {
            apply(&mut machine, entry)?;
            if entry.index == commit {
                committed = StateSummary::of(&machine);
            }
        }
        Ok(Self { all: StateSummary::of(&machine), committed, genesis, log })
    }

    /// Returns the contents of `raft.log`.
    pub fn log(&self) -> &RecoveredLog {
        &self.log
    }

    /// Returns the identity of the member's cluster.
    pub fn cluster(&self) -> ClusterId {
        self.genesis.cluster
    }

    /// Returns the newest configuration that the member has, committed or not.
    pub fn membership(&self) -> &Membership {
        self.log.membership().unwrap_or(&self.genesis.membership)
    }

    /// Returns the member's role in that configuration.
    pub fn role(&self) -> MemberRole {
        let node = self.log.identity.node;
        if !self.membership().contains(node) {
            MemberRole::Removed
        } else if !self.membership().is_voter(node) {
            MemberRole::Learner
        } else if self.membership().voters().len() == 1 && !self.membership().is_joint() {
            MemberRole::OnlyVoter
        } else {
            MemberRole::Voter
        }
    }

    /// Returns the identity of the new cluster `cluster`, which contains only this node, and the
    /// batch to write to its log. The batch appends the configuration, raises the format, because
    /// no other member has to read it, and begins the next epoch. All is committed, in a new term.
    ///
    /// The node votes for itself in that term, as if it had been elected. All earlier entries are
    /// committed with the new ones, because this log *is* the quorum of the new cluster. `address`
    /// is where other nodes will reach this one.
    pub fn new_cluster(
        &self,
        cluster: ClusterId,
        start: EpochStart,
        address: &str,
    ) -> (Genesis, LogBatch) {
        let identity = &self.log.identity;
        let member = Member { name: identity.name.clone(), address: address.to_owned() };
        let membership = Membership::new(
            BTreeSet::from([identity.node]),
            BTreeSet::new(),
            BTreeSet::new(),
            [(identity.node, member)].into(),
        )
        .expect("one voter is a valid configuration");

        // Votes in the old cluster do not bind anyone in the new one. So the new term follows the
        // last entry and not the recorded term, which a malicious member may have raised to the
        // maximum.
        let term = self.all.term.next();
        let first = self.all.index.next();

        // Opening the files counted as a boot. These are the only requests of that boot.
        let command = |sequence, operation| {
            let request = RequestId { node: identity.node, boot: self.log.boot, sequence };
            let command = Command {
                request,
                floor: sequence,
                idempotency: None,
                agent: None,
                fence: None,
                uid: None,
                operation,
            };
            Payload::Command(stamp_command(self.all.wall, &encode_command(&command)))
        };
        let payloads = [
            Payload::Membership(Box::new(membership.clone())),
            command(Sequence(1), Operation::RaiseFormat { term, format: FORMAT }),
            command(Sequence(2), Operation::StartEpoch { start: Some(start) }),
        ];

        let entries: Vec<Entry> = (0..)
            .zip(payloads)
            .map(|(offset, payload)| Entry { term, index: first.plus(offset), payload })
            .collect();
        let commit = self.all.index.plus(entries.len() as u64);
        let batch = LogBatch {
            hard_state: Some(HardState { term, vote: Some(identity.node), commit }),
            entries: vec![entries],
            must_sync: true,
            ..LogBatch::default()
        };

        // New members may still receive the log from its first entry on.
        (Genesis { cluster, membership, index: Index(0), ..self.genesis }, batch)
    }
}

impl StateSummary {
    fn of(machine: &StateMachine) -> Self {
        let everything = RangeQuery {
            selection: Selection::Prefix(Bytes::new()),
            start_after: None,
            limit: usize::MAX,
            bytes_max: usize::MAX,
            at: None,
            content: RangeContent::Count,
        };
        let page = machine.range(&everything).expect("the newest revision is always readable");
        Self {
            index: machine.applied_index(),
            term: machine.applied_term(),
            revision: machine.revision(),
            epoch: machine.epoch(),
            keys: page.count,
            leases: machine.lease_count() as u64,
            wall: machine.wall(),
        }
    }
}

/// Applies an entry outside of a replica: no caller, watcher or lease holder learns of it.
pub(crate) fn apply(machine: &mut StateMachine, entry: &Entry) -> Result<(), RecoverError> {
    match &entry.payload {
        Payload::Command(bytes) => {
            let (stamp, command) = decode_stamped(bytes)
                .map_err(|error| RecoverError::Entry { index: entry.index, error })?;
            machine.apply(entry.index, entry.term, stamp, &command);
        }
        Payload::Membership(members) => {
            machine.change_members(entry.index, entry.term, |node| members.contains(node));
        }
        Payload::Empty => machine.skip(entry.index, entry.term),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use bytes::Bytes;
    use quorumd_base::{
        Boot, ClusterId, Index, Instant, NodeId, RequestId, Revision, Rng, Sequence, Term,
        WallMillis,
    };

    use super::{LastMember, MemberRole};
    use crate::raft::{Entry, HardState, Member, Membership, Payload, Role};
    use crate::replica::{Action, Event, Now, Options, Recovery, Replica};
    use crate::state::{Command, Condition, EpochStart, Operation};
    use crate::storage::{Identity, LogBatch, LogCut, RecoveredLog};
    use crate::wire::{Genesis, encode_command, stamp_command};

    const WALL: WallMillis = WallMillis(1_000);

    fn put(index: u64) -> Entry {
        let sequence = Sequence(index);
        let command = Command {
            request: RequestId { node: NodeId(9), boot: Boot(1), sequence },
            floor: Sequence(1),
            idempotency: None,
            agent: None,
            fence: None,
            uid: None,
            operation: Operation::Put {
                key: Bytes::from(format!("k{index}")),
                value: Bytes::new(),
                lease: None,
                condition: Condition::None,
            },
        };
        let payload = Payload::Command(stamp_command(WALL, &encode_command(&command)));
        Entry { term: Term(3), index: Index(index), payload }
    }

    /// Returns the log of `node`. Nodes 1 to 3 vote and node 4 learns. Six of ten writes are known
    /// to be committed.
    fn log(node: u64) -> RecoveredLog {
        let member = |node: u64| {
            let name = format!("n{node}");
            (NodeId(node), Member { address: format!("{name}:1"), name })
        };
        let membership = Membership::new(
            BTreeSet::from([1, 2, 3].map(NodeId)),
            BTreeSet::new(),
            BTreeSet::from([NodeId(4)]),
            (1..5).map(member).collect::<BTreeMap<_, _>>(),
        );
        let membership = membership.expect("three voters and a learner are valid");
        let name = format!("n{node}");
        RecoveredLog {
            identity: Identity { node: NodeId(node), name, cluster_name: "c".to_owned() },
            boot: Boot(5),
            genesis: Some(Genesis {
                cluster: ClusterId(7),
                membership,
                index: Index(0),
                epoch: None,
                format: None,
                revision: None,
                awaits_restore: false,
            }),
            hard_state: HardState { term: Term(1 << 62), vote: Some(NodeId(2)), commit: Index(6) },
            cut: LogCut::default(),
            entries: (1..=10).map(put).collect(),
            marks: Vec::new(),
        }
    }

    /// Returns what the disk holds at the next boot, after the batch was written.
    fn after(log: &RecoveredLog, genesis: Genesis, batch: LogBatch) -> RecoveredLog {
        let mut log = log.clone();
        log.boot = log.boot.next();
        log.genesis = Some(genesis);
        log.hard_state = batch.hard_state.expect("the batch has a vote");
        log.entries.extend(batch.entries.concat());
        log
    }

    #[test]
    fn new_cluster_keeps_the_whole_log_in_a_new_epoch() {
        let last_member = LastMember::new(log(1), None).expect("the log is complete");
        assert_eq!(last_member.role(), MemberRole::Voter);
        let (committed, all) = (last_member.committed, last_member.all);
        assert_eq!(
            (committed.index, committed.revision, committed.keys),
            (Index(6), Revision(7), 6)
        );
        assert_eq!((all.index, all.revision, all.keys), (Index(10), Revision(11), 10));
        let start = EpochStart::draw(WALL, 5);
        let (genesis, batch) = last_member.new_cluster(ClusterId(8), start, "n1:1");
        assert_eq!(genesis.cluster, ClusterId(8));
        let left = after(last_member.log(), genesis, batch);

        let now = Now { instant: Instant::from_micros(1_000_000), wall: WallMillis(3_000) };
        let recovery = Recovery { log: left.clone(), machine: None };
        let options = Options::default();
        let mut replica = Replica::recover(recovery, options, Rng::new(1), now.instant)
            .expect("the new log is valid");
        for _ in 0..4 {
            for action in replica.poll(now) {
                if let Action::Write { token, .. } = action {
                    replica.handle(now, Event::Written(token));
                }
            }
        }
        assert_eq!(replica.raft().role(), Role::Leader, "it needs no other vote");
        let view = replica.shared_view();
        let view = view.read().expect("no writer panicked");
        assert_eq!(view.machine.epoch(), start.epoch);
        assert_eq!(view.machine.revision(), Revision(10_000_011));
        assert!(view.machine.get(b"k10", None).unwrap().is_some(), "uncommitted entries are kept");
        crate::state::check(&view.machine);
        assert_eq!(replica.status().members.len(), 1);

        let again = LastMember::new(left, None).expect("the log is complete");
        assert_eq!(again.role(), MemberRole::OnlyVoter);
    }

    #[test]
    fn role_of_a_learner_and_of_a_removed_node() {
        let role = |node| LastMember::new(log(node), None).expect("the log is complete").role();
        assert_eq!(role(4), MemberRole::Learner);
        assert_eq!(role(5), MemberRole::Removed);
    }
}
