//! Identifies the host of an agent. It has an id like a node, under which it owns leases and writes
//! keys, so that nothing of it counts as its member's.

use quorumd_base::NodeId;
use ring::digest::{SHA256, digest};

/// The host from which an agent connects.
#[derive(Debug)]
pub struct AgentHost {
    /// Follows from the name. It is stored, so a new version must compute the same one.
    pub id: NodeId,
    /// `HOST@RULE`, which no node can be called.
    pub name: String,
}

impl AgentHost {
    pub fn new(rule: &str, host: &str) -> Self {
        let name = format!("{host}@{rule}");
        Self { id: NodeId(short_hash(&name)), name }
    }
}

/// Returns a hash whose value an agent cannot choose.
pub fn short_hash(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
