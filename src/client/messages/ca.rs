//! The JSON of the cluster's certificate authority (CA) and its rotation.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/ca`, `POST /v1/ca/rotate` and `POST /v1/ca/finish`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CaAnswer {
    /// The pin (hash of the public key) of the CA that signs certificates. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// The names of the voters that have the key of this CA.
    pub signers: Vec<String>,
    /// The phase of the current rotation, which replaces the CA with a new one. Absent if there is
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<CaPhase>,
    /// The pin (hash of the public key) of the new CA. Absent if there is no rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_pin: Option<String>,
    /// The certificates of all members, in order of the members' names.
    pub members: Vec<CaMemberView>,
}

/// The certificate of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CaMemberView {
    /// The name of the member.
    pub name: String,
    /// True if the current phase of the rotation waits for this member.
    pub waits: bool,
    /// The pin (hash of the public key) of the CA that signed the certificate. Absent if the member
    /// has not reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The time at which the certificate expires, in milliseconds since 1970. Absent if the member
    /// has not reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_after_ms: Option<u64>,
}

/// The phase of a rotation, which replaces the CA with a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CaPhase {
    /// Every member gets a certificate from the new CA.
    Issue,
    /// Every member stops trusting the old CA.
    Retire,
    /// Every member starts trusting the new CA too.
    Trust,
    /// A phase that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The body of `POST /v1/ca/finish`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CaFinishRequest {
    /// Must be true: end the current phase although some members have not completed it.
    #[serde(default)]
    pub force: bool,
}
