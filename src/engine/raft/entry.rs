//! One entry of the replicated log. The state machine interprets the commands.

use bytes::Bytes;
use quorumd_base::{Index, Term};

use super::Membership;

/// An entry of the log. A committed entry never changes (Raft paper, section 5.3).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term of the leader that appended it.
    pub term: Term,
    /// The position in the log. The first entry is 1.
    pub index: Index,
    /// The content of the entry.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// Opaque bytes for the state machine.
    Command(Bytes),
    /// No content. A leader starts its term with such an entry, so that earlier entries commit with
    /// it (section 5.4.2).
    Empty,
    /// A configuration, in force as soon as this entry is in the log. It is boxed because it would
    /// make every entry several times as large.
    Membership(Box<Membership>),
}

impl Entry {
    /// Returns the size in bytes that windows and limits count for the entry: its payload and a
    /// fixed header.
    pub fn size_bytes(&self) -> usize {
        const HEAD: usize = 32;
        HEAD + match &self.payload {
            Payload::Command(bytes) => bytes.len(),
            Payload::Empty => 0,
            Payload::Membership(membership) => membership.members().len() * 96,
        }
    }
}
