//! The JSON of the cluster's members and of changes to them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Incarnation, Problem};

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// The member receives the log but does not vote.
    Learner,
    /// The member votes.
    Voter,
    /// A role that this program does not know.
    #[serde(other)]
    Unknown,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberView {
    /// The name of the member. While a member is being replaced, the old and the new one have the
    /// same name.
    pub name: String,
    /// The incarnation of the member: the identity of its data directory.
    pub incarnation: Incarnation,
    /// The role of the member.
    pub role: MemberRole,
    /// The address at which other members connect to this one: `host:port`.
    pub address: String,
    /// True if this member is the leader.
    #[serde(default)]
    pub leader: bool,
    /// The role that the member will have after the current change. Absent if its role does not
    /// change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub becomes: Option<RoleAfterChange>,
    /// The last log index that is known to be durable on this member. Only in the leader's
    /// response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched_index: Option<u64>,
    /// True if the member responded to the leader recently. Other nodes than the leader set it only
    /// in their status, and only to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<bool>,
}

/// The role that a member will have after the current change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RoleAfterChange {
    /// The member will receive the log but not vote.
    Learner,
    /// The member will be removed.
    Removed,
    /// The member will vote.
    Voter,
    /// A role that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The phase of a change of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChangePhase {
    /// The new voters receive the log. They get their votes when they have caught up.
    CatchingUp,
    /// The new members are in force, but the change is not committed, or still needs a majority of
    /// the previous voters too.
    Joint,
    /// A phase that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The response to `GET /v1/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MembersAnswer {
    /// The members, in order of their names.
    pub members: Vec<MemberView>,
    /// True while decisions need a majority of both the previous and the new voters.
    pub joint: bool,
    /// The phase of the current change. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<ChangePhase>,
    /// The members that will vote but do not yet. Only in the leader's response.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub newcomers: Vec<NewcomerView>,
    /// The log index of the entry that set these members.
    #[serde(default)]
    pub index: u64,
    /// The store's revision.
    pub revision: u64,
}

/// The progress of a member that will vote but does not yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NewcomerView {
    /// The name of the member.
    pub name: String,
    /// The incarnation of the member: the identity of its data directory.
    pub incarnation: Incarnation,
    /// True if the member responds to the leader.
    pub connected: bool,
    /// The last log index that is known to be durable on this member.
    pub matched_index: u64,
    /// The last log index of the leader.
    pub last_index: u64,
    /// True if the member needs a snapshot of the state before it can receive the log.
    pub snapshot: bool,
    /// True if the member has caught up with the log, so that it may vote.
    pub caught_up: bool,
}

/// A member of the new membership: the name of a current member, or an object with a name and an
/// address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum WantedMember {
    /// The name of a current member.
    Known(String),
    /// A node to connect to. A new node is added. A member that has a new data directory replaces
    /// its old incarnation. A member that is otherwise unchanged gets the new address.
    At(MemberAddress),
}

/// The name and the address of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MemberAddress {
    /// The name of the node, as in its certificate.
    pub name: String,
    /// The address at which other members connect to the node: `host:port`.
    pub address: String,
}

/// The body of `PUT /v1/members`: all members to have after the change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct MembersRequest {
    /// All members that will vote.
    pub voters: Vec<WantedMember>,
    /// All members that will receive the log but not vote.
    pub learners: Vec<WantedMember>,
    /// The `index` of the members that the request is based on. The request fails if they have
    /// changed since then. Default: the current members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// Change the membership even if too few of the new voters are reachable to form a quorum.
    pub force: bool,
    /// Replace a current change whose new voters have not caught up yet.
    pub supersede: bool,
}

/// A message about the progress of `PUT /v1/members`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum MembersMessage {
    /// The new voters receive the log. They get their votes when they have caught up.
    CatchingUp {
        /// The log index of the entry that set the current members.
        index: u64,
        /// The progress of each new voter.
        members: Vec<NewcomerView>,
        /// The condition that the change waits for, with advice. Absent if no operator has to act.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        waits: Option<String>,
    },
    /// The change is complete. This is the last message.
    Done(ChangeDone),
    /// The change failed, or its outcome is unknown. This is the last message.
    Error(Problem),
    /// The new members are in force, but the change is not committed, or still needs a majority of
    /// the previous voters too.
    Joint {
        /// The log index of the entry that set the current members.
        index: u64,
        /// The condition that the change waits for, with advice. Absent if no operator has to act.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        waits: Option<String>,
    },
    /// A message that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The result of a completed change of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChangeDone {
    /// The log index of the entry that set the new members.
    pub index: u64,
    /// The incarnation of each voter, by name.
    pub voters: BTreeMap<String, Incarnation>,
    /// The incarnation of each learner, by name.
    pub learners: BTreeMap<String, Incarnation>,
    /// Advice for the operator, such as to use an odd number of voters.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The body of `POST /v1/leader`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct LeaderRequest {
    /// The name of the voter that will lead. Default: the voter that is best prepared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The response to `POST /v1/leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LeaderAnswer {
    /// The name of the new leader.
    pub leader: String,
    /// The term of the new leader.
    pub term: u64,
}
