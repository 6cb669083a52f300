//! The JSON of the list of agents.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/agents`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AgentsAnswer {
    /// The connected agents, in order of rule and host. An agent that is changing its member can
    /// appear twice, or not at all.
    pub agents: Vec<AgentView>,
    /// The keys that the members list, in order of rule and key.
    pub keys: Vec<AgentKeyView>,
    /// The members that serve agents, and those that did not respond, in order of their names.
    pub members: Vec<AgentMemberView>,
    /// The agents that have leases, but no connection with a member that has responded, in order
    /// of rule and host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disconnected: Vec<DisconnectedAgent>,
}

/// An agent that has left leases behind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DisconnectedAgent {
    /// The name that the agent gave its host.
    pub host: String,
    /// The name of its rule, without `@`.
    pub rule: String,
    /// The number of its leases.
    pub leases: u64,
    /// When the last of its locks and elections ends, in milliseconds since 1970. Absent until the
    /// leader has marked them as unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_until_ms: Option<u64>,
}

/// The connection of one agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AgentView {
    /// The name that the agent gives its host. Absent until its first request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of its rule, without `@`.
    pub rule: String,
    /// The key of its token.
    pub key: String,
    /// The version that it reports. Absent until its first request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The name of its member.
    pub member: String,
    /// The IP address from which the member has accepted the connection.
    pub address: String,
    /// The age of the connection, in milliseconds.
    pub connected_ms: u64,
    /// The number of its open requests, including watches and waiters.
    pub open_requests: u64,
    /// The number of requests on this connection that got 429 or 507.
    pub refusals: u64,
    /// True if its token names another CA than the one that has signed the member's certificate.
    pub outdated_ca: bool,
}

/// The key of an agent token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AgentKeyView {
    /// The name of the rule that lists the key, without `@`.
    pub rule: String,
    /// The key, as `quorumd agent-token` prints it.
    pub key: String,
    /// The names of the members that list the key in this rule.
    pub members: Vec<String>,
    /// The number of agents that are connected with it.
    pub agents: u64,
    /// The time since an agent was last connected with it, in milliseconds. Absent if none of these
    /// members has seen the key since it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused_ms: Option<u64>,
}

/// One member in the response to `GET /v1/agents`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AgentMemberView {
    /// The name of the member.
    pub name: String,
    /// How long it has been recording the use of keys, in milliseconds. Absent after an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime_ms: Option<u64>,
    /// The reason why its agents and keys are missing from the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
