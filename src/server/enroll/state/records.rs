//! The records about tokens, joining hosts and certificates in the store, and their keys.
//!
//! The values are JSON, so that administrators can read them, and contain nothing secret. Unknown
//! fields are ignored, so that members of different versions can read each other's records.

use bytes::Bytes;
use quorumd_base::NodeId;
pub(crate) use quorumd_base::{
    CERTIFICATE_PREFIX as NODES, EPHEMERAL_PREFIX as EPHEMERAL, JOIN_PREFIX as JOINS,
    SIGNER_PREFIX as SIGNERS, TOKEN_PREFIX as TOKENS,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::node::Membership;

/// The key of the current CA's record, which exists once the CA was replaced.
pub(crate) const AUTHORITY: &str = "_ca/authority";
/// The key of the current rotation's record.
pub(crate) const ROTATION: &str = "_ca/rotation";

/// The role that a host can have in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A learner.
    #[default]
    Learner,
    /// A voter if the host requests it, otherwise a learner.
    Voter,
}

/// The record of a token, `_tokens/<id>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenRecord {
    /// The public half of the secret, base64 for URLs.
    pub verifier: String,
    pub role: Role,
    /// The only name for which the token can be used. `None` allows any name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// True if the host replaces the member with this name.
    #[serde(default)]
    pub replace: bool,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The node on which the token was created, and the user id there.
    pub made_on: String,
    pub made_by: u32,
    #[serde(default)]
    pub state: TokenState,
    /// How many hosts may still use the token before the last one, which sets `state`. A list of
    /// the earlier hosts would be sent to every member again with each further host.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more_hosts: usize,
    /// After how long a silence its hosts are removed. Such a token is never used up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_ms: Option<u64>,
}

impl TokenRecord {
    /// Returns true if `expires_ms` does not apply.
    pub(crate) fn is_permanent(&self) -> bool {
        self.ephemeral_ms.is_some() && self.state != TokenState::Revoked
    }
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// The state of a token. An expired token keeps its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "is")]
pub enum TokenState {
    /// The token has not been used.
    #[default]
    Open,
    /// The token was revoked.
    Revoked,
    /// The token was used.
    Used {
        /// The name of the host that used the token.
        name: String,
        /// The pin of the key for which the certificate was issued.
        key: String,
    },
}

/// The record of a joining host, `_joins/<name>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRecord {
    /// The address on which the host listens.
    pub address: String,
    /// The role that the host will have at the end.
    pub role: Role,
    /// The id of the token that the host used.
    pub token: String,
    /// The pin of the host's key. Before format 4, absent if the token names this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The incarnation that the host replaces, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// The incarnation that was added as a member. From then on only operators can add or remove
    /// the host. [`NOBODY`](Self::NOBODY) if the join was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added: Option<u64>,
    /// When the host is no longer waited for, in milliseconds since 1970.
    pub expires_ms: u64,
    /// As in the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_ms: Option<u64>,
}

impl JoinRecord {
    /// Marks a cancelled join in `added`.
    pub(crate) const NOBODY: u64 = 0;

    /// Returns true if only this record says that the host is ephemeral.
    pub(crate) fn awaits_registration(&self) -> bool {
        self.ephemeral_ms.is_some() && self.added.is_none()
    }

    /// Returns the member that the host `name` has become, if any.
    pub(crate) fn member(&self, name: &str, membership: &Membership) -> Option<NodeId> {
        let named = membership.members().iter().filter(|(_, member)| member.name == name);
        named.map(|(node, _)| *node).find(|node| Some(node.get()) != self.replaces)
    }
}

/// The record of an ephemeral learner, `_ephemeral/<incarnation>`: see `members/ephemeral.rs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EphemeralRecord {
    pub name: String,
    /// The pin of the key with which the host joins, each time.
    pub key: String,
    /// After how long a silence it is removed.
    pub ephemeral_ms: u64,
    /// True if it is removed for its silence, and not by an operator.
    pub expired: bool,
    /// Since when it had been drained when it was removed. It is drained again if it returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained_ms: Option<u64>,
    /// For how long leaders have missed the learner, unless that was only briefly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silence: Option<Silence>,
}

/// The time for which leaders have not heard from a learner, by their monotonic clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Silence {
    /// The term of the leader that has written this.
    pub term: u64,
    /// The part of the time that passed in earlier terms.
    pub earlier_ms: u64,
    pub total_ms: u64,
}

/// The record of a member that can sign, `_ca/signers/<name>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SignerRecord {
    /// The pin of the CA whose key the member holds.
    pub pin: String,
}

/// The phase of a rotation of the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Every member gets a certificate from the new CA.
    Issue,
    /// Every member stops trusting the old CA.
    Retire,
    /// Every member starts trusting the new CA too.
    Trust,
}

/// The record of the current rotation, `_ca/rotation`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RotationRecord {
    pub old_pin: String,
    pub new_pin: String,
    /// The new CA's certificate.
    pub new_pem: String,
    /// The old CA's signature of the new certificate.
    pub signature: String,
    pub phase: Phase,
    /// The name of the member that holds the new key.
    pub by: String,
    /// True if the phase must end without waiting for the remaining members.
    #[serde(default)]
    pub force: bool,
}

impl RotationRecord {
    /// Returns true if a member with this record has finished the current phase.
    pub(crate) fn is_done(&self, node: &NodeRecord) -> bool {
        match self.phase {
            Phase::Issue => node.issuer.as_ref() == Some(&self.new_pin),
            Phase::Retire => node.trusts == [self.new_pin.clone()],
            Phase::Trust => node.trusts.contains(&self.new_pin),
        }
    }
}

/// The record about a member's certificates, `_ca/nodes/<name>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    /// The pins of the CAs that the member trusts, in ascending order.
    pub trusts: Vec<String>,
    /// The pin of the CA that signed the member's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// When the member's certificate expires, in milliseconds since 1970.
    pub not_after_ms: u64,
    /// The incarnation that wrote this record. Absent before format 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The pin of the certificate's first key. Absent before format 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_key: Option<String>,
    /// When the certificate begins. `None` before format 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<u64>,
    /// True if a learner has stopped cleanly. Its next report withdraws this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

/// Encodes a record as JSON.
pub(super) fn encode(record: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(record).expect("these records have only text keys"))
}

/// Decodes a record. Returns `None` if the value is not such a record.
pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value).ok()
}

#[cfg(test)]
mod tests {
    use super::{JoinRecord, Role, TokenRecord, TokenState, decode, encode};

    /// Other versions read these records, so a change here is a change of the format
    /// (docs/internals/formats.md).
    #[test]
    fn records_have_the_form_that_is_documented() {
        let mut token = TokenRecord {
            verifier: "v".to_owned(),
            role: Role::Voter,
            name: None,
            replace: false,
            expires_ms: 7,
            made_on: "web1".to_owned(),
            made_by: 0,
            state: TokenState::Open,
            more_hosts: 0,
            ephemeral_ms: None,
        };
        let text = concat!(
            r#"{"verifier":"v","role":"voter","replace":false,"expires_ms":7,"#,
            r#""made_on":"web1","made_by":0,"state":{"is":"open"}}"#
        );
        assert_eq!(encode(&token), text);
        token.state = TokenState::Used { name: "web2".to_owned(), key: "k".to_owned() };
        let text = text.replace(r#"{"is":"open"}"#, r#"{"is":"used","name":"web2","key":"k"}"#);
        assert_eq!(encode(&token), text);
        assert_eq!(decode::<TokenRecord>(text.as_bytes()), Some(token));
        let join = JoinRecord {
            address: "a:1".to_owned(),
            role: Role::Learner,
            token: "t".to_owned(),
            key: None,
            replaces: None,
            added: Some(5),
            expires_ms: 9,
            ephemeral_ms: None,
        };
        let text = r#"{"address":"a:1","role":"learner","token":"t","added":5,"expires_ms":9}"#;
        assert_eq!(encode(&join), text);
        let newer = text.replace('{', r#"{"later":1,"#);
        assert_eq!(decode::<JoinRecord>(newer.as_bytes()), Some(join));
        assert_eq!(decode::<JoinRecord>(b"[]"), None);
    }
}
