//! The format of log entries, hard state, configurations and the identity of a cluster.
//!
//! `storage/` decides where they are stored. `command.rs` encodes the commands inside entries.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Feature, Index, NodeId, Term, limits};

use super::codec::{Field, Reader, Value, Writer, message, one_of};
use super::command::check_epoch;
use super::seal::{open, seal, seal_with};
use super::values::Size;
use super::{Genesis, WireError};
use crate::raft::{Entry, Goal, HardState, Member, Membership, Payload};

const BATCH_VERSION: u8 = 1;
const HARD_STATE_VERSION: u8 = 1;
const MEMBERSHIP_VERSION: u8 = 1;
const GENESIS_VERSION: u8 = 1;

/// Encodes consecutive entries as one batch: version, checksum, content.
///
/// Panics if there is no entry, if there are more than [`limits::APPEND_ENTRIES_MAX`], or if an
/// index is missing between them.
pub fn encode_entry_batch(entries: &[Entry]) -> Vec<u8> {
    let first_index = entries.first().expect("a batch has at least one entry").index;
    assert_consecutive(first_index, entries);

    // These are the fields of `Batch`, which would need a copy of the entries.
    seal_with(BATCH_VERSION, &[], |out| {
        first_index.write_field(1, &(), out);
        entries.iter().for_each(|entry| out.value(2, entry, &()));
    })
}

/// Decodes one batch of entries. The payloads share one copy of `bytes`.
///
/// Errors if the checksum does not match, or if the version or an entry is unknown or invalid. The
/// result is never empty, its indexes are consecutive from at least 1, and its terms do not
/// decrease.
pub fn decode_entry_batch(bytes: &[u8]) -> Result<Vec<Entry>, WireError> {
    open(BATCH_VERSION, &[], bytes).map(|batch: Batch| batch.entries)
}

/// Encodes term, vote and commit index: version, checksum, content.
pub fn encode_hard_state(state: &HardState) -> Vec<u8> {
    seal(HARD_STATE_VERSION, &[], state)
}

/// Decodes term, vote and commit index.
pub fn decode_hard_state(bytes: &[u8]) -> Result<HardState, WireError> {
    open(HARD_STATE_VERSION, &[], bytes)
}

/// Encodes a configuration: version, checksum, content.
pub fn encode_membership(membership: &Membership) -> Vec<u8> {
    seal(MEMBERSHIP_VERSION, &[], membership)
}

/// Decodes a configuration. Errors if it violates an invariant of [`Membership`].
pub fn decode_membership(bytes: &[u8]) -> Result<Membership, WireError> {
    open(MEMBERSHIP_VERSION, &[], bytes)
}

/// Encodes the identity of a cluster: version, checksum, content.
pub fn encode_genesis(genesis: &Genesis) -> Vec<u8> {
    seal(GENESIS_VERSION, &[], genesis)
}

/// Decodes the identity of a cluster.
pub fn decode_genesis(bytes: &[u8]) -> Result<Genesis, WireError> {
    open(GENESIS_VERSION, &[], bytes)
}

struct Batch {
    first_index: Index,
    entries: Vec<Entry>,
}

message! {
    Batch, checked by check_batch { 1 first_index, 2 entries: 1..=limits::APPEND_ENTRIES_MAX }
    Entry { _ index, 1 term, .. payload }
    HardState { 1 term, 2 vote, 3 commit }
    Genesis, checked by check_genesis {
        1 cluster,
        2 membership,
        3 index,
        4 epoch,
        5 format,
        6 revision,
        7 awaits_restore,
    }
}

one_of! {
    Payload { 2 Command(0: 0..=limits::FRAME_BYTES_MAX), 3 Membership(0), 4 Empty {} }
}

fn check_batch(mut batch: Batch) -> Result<Batch, WireError> {
    set_indexes(batch.first_index, &mut batch.entries)?;
    Ok(batch)
}

fn check_genesis(genesis: Genesis) -> Result<Genesis, WireError> {
    if genesis.cluster.0 == 0 {
        return Err(WireError::Malformed("a cluster identity of zero"));
    }
    if genesis
        .format
        .is_some_and(|format| !Feature::InitialFormat.is_in(format) || genesis.epoch.is_none())
    {
        return Err(WireError::Malformed("a first format below 3, or without an epoch"));
    }
    if let Some(revision) = genesis.revision
        && (revision.get() > limits::EXACT_NUMBER_MAX
            || !Feature::InitialRevision.is_in(genesis.format.unwrap_or(1)))
    {
        return Err(WireError::Malformed("a first revision that is too large, or before format 5"));
    }
    if genesis.awaits_restore && !Feature::AwaitsRestore.is_in(genesis.format.unwrap_or(1)) {
        return Err(WireError::Malformed("a wait for a restore before format 7"));
    }
    check_epoch(genesis.epoch).map(|()| genesis)
}

/// Panics if entries cannot be written without their indexes, or are too many for one message.
pub(super) fn assert_consecutive(first: Index, entries: &[Entry]) {
    let count = entries.len();
    let limit = limits::APPEND_ENTRIES_MAX;
    assert!(count <= limit, "a batch of {count} entries exceeds the limit of {limit}");
    for (entry, index) in entries.iter().zip(first.0..) {
        assert_eq!(entry.index.0, index, "the entries of one message are consecutive");
    }
}

/// Gives decoded entries their indexes, which follow from the first one. Errors if the indexes or
/// the terms are invalid.
pub(super) fn set_indexes(first: Index, entries: &mut [Entry]) -> Result<(), WireError> {
    if first.0 == 0 {
        return Err(WireError::Malformed("an entry at index zero"));
    }
    if first.0.checked_add(entries.len() as u64).is_none() {
        return Err(WireError::Malformed("an index beyond 64 bits"));
    }
    let mut term = Term(1);
    for (entry, index) in entries.iter_mut().zip(first.0..) {
        if entry.term < term {
            return Err(WireError::Malformed("the terms of consecutive entries decrease"));
        }
        term = entry.term;
        entry.index = Index(index);
    }
    Ok(())
}

/// A member with the sum of its roles.
struct MemberRow {
    node: NodeId,
    member: Member,
    roles: u32,
}

message! {
    MemberRow { 1 node, .. member, 4 roles }
    Member { 2 name: 1..=limits::NODE_NAME_BYTES_MAX, 3 address: 1..=limits::ADDRESS_BYTES_MAX }
}

const MEMBERS: Size = 0..=limits::MEMBERS_MAX;

const VOTER: u32 = 1;
const OUTGOING: u32 = 2;
const LEARNER: u32 = 4;
/// The roles after the change of members that is in progress. A configuration has a goal only if
/// some member has `GOAL_VOTER`.
const GOAL_VOTER: u32 = 8;
const GOAL_LEARNER: u32 = 16;

/// A configuration is a message with the repeated field 1: one [`MemberRow`] for each member.
impl Value for Membership {
    fn write(&self, out: &mut Writer) {
        let none = Goal::default();
        let goal = self.goal().unwrap_or(&none);
        let sets = [
            (VOTER, self.voters()),
            (OUTGOING, self.outgoing()),
            (LEARNER, self.learners()),
            (GOAL_VOTER, &goal.voters),
            (GOAL_LEARNER, &goal.learners),
        ];
        write_members(self.members(), 1, out, |node| {
            sets.iter().filter(|(_, set)| set.contains(&node)).map(|(role, _)| role).sum()
        });
    }

    fn read(reader: &mut Reader, _: &()) -> Result<Self, WireError> {
        let roles = [VOTER, OUTGOING, LEARNER, GOAL_VOTER, GOAL_LEARNER];
        let mut sets = roles.map(|role| (role, BTreeSet::new()));
        let rows = read_members(reader, 1)?;
        for &MemberRow { node, roles, .. } in &rows {
            if roles >= 2 * GOAL_LEARNER {
                return Err(WireError::UnknownKind("member role"));
            }
            for (role, set) in &mut sets {
                if roles & *role != 0 {
                    set.insert(node);
                }
            }
        }

        // The log keeps a configuration for each join. Inserting the members in order would leave
        // the nodes of each tree half empty, while `collect` fills them.
        let members = rows.into_iter().map(|row| (row.node, row.member)).collect();
        let [voters, outgoing, learners, goal_voters, goal_learners] = sets.map(|(_, set)| set);
        let goal = Goal { voters: goal_voters, learners: goal_learners };
        let goal = (goal != Goal::default()).then_some(goal);
        Membership::new(voters, outgoing, learners, members)
            .and_then(|membership| membership.with_goal(goal))
            .map_err(|_| WireError::Malformed("the members do not form a valid configuration"))
    }
}

/// Members without roles.
impl Field for BTreeMap<NodeId, Member> {
    fn write_field(&self, number: u32, _: &(), out: &mut Writer) {
        write_members(self, number, out, |_| 0);
    }

    fn read_field(reader: &mut Reader, number: u32, _: &()) -> Result<Self, WireError> {
        let rows = read_members(reader, number)?;
        if rows.iter().any(|row| row.roles != 0) {
            return Err(WireError::UnknownKind("member role"));
        }
        Ok(rows.into_iter().map(|row| (row.node, row.member)).collect())
    }
}

fn write_members(
    members: &BTreeMap<NodeId, Member>,
    number: u32,
    out: &mut Writer,
    roles: impl Fn(NodeId) -> u32,
) {
    for (&node, member) in members {
        out.value(number, &MemberRow { node, member: member.clone(), roles: roles(node) }, &());
    }
}

fn read_members(reader: &mut Reader, number: u32) -> Result<Vec<MemberRow>, WireError> {
    let rows: Vec<MemberRow> = Field::read_field(reader, number, &MEMBERS)?;
    if !rows.is_sorted_by(|a, b| a.node < b.node) {
        return Err(WireError::Malformed("the members are not sorted"));
    }
    Ok(rows)
}
