//! The JSON of access rules, access checks and reservations.

use serde::{Deserialize, Serialize};

/// A right that an access rule can grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum AccessRight {
    /// Administration of the cluster: members, leader, history, tokens and certificates.
    Admin,
    /// Taking part in an election.
    Campaign,
    /// Use of a lock or a barrier.
    Lock,
    /// Reading a key.
    Read,
    /// Writing or deleting a key.
    Write,
}

/// The body of `POST /v1/access/check`. Without `uid`, the check is about the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AccessCheckRequest {
    /// The right to check.
    pub right: AccessRight,
    /// The name of the key, lock or election. Absent for `admin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// With `read` or `write`: check all keys that begin with `name`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prefix: bool,
    /// The id of the user to check. Default: the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// The ids of all groups of that user's process.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gids: Vec<u32>,
    /// The control group of that user's process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<String>,
    /// The systemd unit of that user's process. Default: the unit that `cgroup` names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
}

/// The response to `POST /v1/access/check`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AccessCheckAnswer {
    /// True if a rule allows the request, and its name is not reserved for the daemons or for other
    /// nodes.
    pub allowed: bool,
    /// The name of the first rule that allows the request. Null if there is none.
    pub rule: Option<String>,
    /// The names of all rules that apply to the subject.
    pub applies: Vec<String>,
    /// What those rules allow, without their conditions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rights: Vec<AccessRuleView>,
    /// The process that was checked.
    pub subject: AccessSubject,
}

/// The properties of a process that access rules look at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AccessSubject {
    /// The id of the user.
    pub uid: u32,
    /// The ids of all groups of the process.
    pub gids: Vec<u32>,
    /// The control group of the process. Null if unknown.
    pub cgroup: Option<String>,
    /// The systemd unit of the process. Null if it has none.
    pub unit: Option<String>,
}

/// The value of a key under `_access/`: a reservation of names for certain nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Reservation {
    /// Patterns for the names of the nodes.
    pub nodes: Vec<String>,
    /// Patterns for keys that only these nodes may write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub write: Vec<String>,
    /// Patterns for locks that only these nodes may acquire and release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lock: Vec<String>,
    /// Patterns for elections in which only these nodes may take part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub campaign: Vec<String>,
    /// True if only these nodes, and the nodes of similar reservations, may administer the
    /// cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admin: bool,
}

/// The response to `GET /v1/access`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AccessAnswer {
    /// The current access rules: first the built-in ones, then the rules of the configuration file
    /// in its order.
    pub rules: Vec<AccessRuleView>,
    /// True if the daemon can distinguish all users of the host. False if it runs in its own user
    /// namespace: rules never apply to users who are unknown there.
    pub sees_all_users: bool,
}

/// An access rule. It applies to a process that meets all its conditions: `uids`, `gids`, `unit`
/// and `cgroup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AccessRuleView {
    /// The name of the rule.
    pub name: String,
    /// Ranges of user ids, each with its first and last id. The user must be in all of these
    /// ranges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uids: Vec<(u32, u32)>,
    /// Ids of groups. The process must be in all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gids: Vec<u32>,
    /// A pattern for the systemd unit of the process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// A control group. The process must be in it or below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup: Option<String>,
    /// Patterns for keys that the process may read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<String>,
    /// Patterns for keys that the process may write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub write: Vec<String>,
    /// Patterns for locks and barriers that the process may use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lock: Vec<String>,
    /// Patterns for elections in which the process may take part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub campaign: Vec<String>,
    /// True if the process may administer the cluster.
    #[serde(default)]
    pub admin: bool,
}
