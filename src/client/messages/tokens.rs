//! The JSON of join tokens and pending joins.

use serde::{Deserialize, Serialize};

use super::{DurationText, MemberRole};

/// The body of `POST /v1/tokens`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The highest role that the host may get: `learner` or `voter`. Default: `learner`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<MemberRole>,
    /// Time until the token expires, from `1s` to `24h`. Default: `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<DurationText>,
    /// The only name under which a host may join with this token. Default: any name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// True if the host will replace the current member that has this name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
}

/// The response to `POST /v1/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TokenAnswer {
    /// The token itself. It is a secret that no later request returns.
    pub token: String,
    /// The description of the token.
    #[serde(flatten)]
    pub seen: TokenView,
}

/// A join token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TokenView {
    /// The id of the token, with which it can be revoked.
    pub id: String,
    /// The highest role that the host may get: `learner` or `voter`.
    pub role: MemberRole,
    /// The only name under which a host may join with this token. Absent if any name will do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// True if the host will replace the current member that has this name.
    #[serde(default)]
    pub replace: bool,
    /// The state of the token.
    pub state: TokenPhase,
    /// The name of the host that joined with this token. Absent if none has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_by: Option<String>,
    /// The time at which the token expires, in milliseconds since 1970. 2^53 - 1 means never.
    pub expires_ms: u64,
    /// Time until the token expires, in milliseconds. 0 if it has expired.
    pub remaining_ms: u64,
    /// How many hosts have yet to use the token. 0 if it is used up or revoked.
    #[serde(default)]
    pub hosts_left: u64,
    /// The silence after which the token's hosts are removed, in milliseconds. Present for an
    /// ephemeral token in the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ephemeral_ms: Option<u64>,
}

impl TokenView {
    #[doc(hidden)]
    pub fn new(id: String, role: MemberRole, state: TokenPhase, expires_ms: u64) -> Self {
        Self {
            id,
            role,
            name: None,
            replace: false,
            state,
            used_by: None,
            expires_ms,
            remaining_ms: 0,
            hosts_left: 0,
            ephemeral_ms: None,
        }
    }

    /// Returns true if the token admits ephemeral learners until it is revoked.
    pub fn never_expires(&self) -> bool {
        self.expires_ms == quorumd_base::limits::EXACT_NUMBER_MAX
    }
}

/// The state of a join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TokenPhase {
    /// The token expired before a host used it.
    Expired,
    /// A host can join with the token.
    Open,
    /// The token was revoked.
    Revoked,
    /// A host has joined with the token.
    Used,
    /// A state that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The response to `GET /v1/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TokensAnswer {
    /// The tokens, in order of their ids.
    pub tokens: Vec<TokenView>,
}

impl TokensAnswer {
    #[doc(hidden)]
    pub fn new(tokens: Vec<TokenView>) -> Self {
        Self { tokens }
    }
}

/// A pending join: a host that has used a token, and becomes a member when its daemon responds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JoinView {
    /// The name of the host.
    pub name: String,
    /// The address at which the leader dials the host.
    pub address: String,
    /// The id of the token that the host used.
    pub token: String,
}

impl JoinView {
    #[doc(hidden)]
    pub fn new(name: String, address: String, token: String) -> Self {
        Self { name, address, token }
    }
}

/// The response to `GET /v1/joins`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JoinsAnswer {
    /// The pending joins, in order of their names.
    pub joins: Vec<JoinView>,
}

impl JoinsAnswer {
    #[doc(hidden)]
    pub fn new(joins: Vec<JoinView>) -> Self {
        Self { joins }
    }
}
