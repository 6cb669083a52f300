//! The record of an unmanaged service, which the store, the supervisors and the commands share.
//!
//! ```text
//!          unmanage             block            confirm             manage            resume
//! managed ─────────► Requested ──────► Blocked ────────► Confirmed ───────► Resuming ───────► ...
//! ```
//!
//! `engine/state/queue/maintenance.rs` has all transitions.

use std::fmt;

use super::{LeaseId, Revision};

/// The prefix of the keys of unmanaged services. The name of an election follows.
pub const UNMANAGED_PREFIX: &str = "_unmanaged/";
/// The detail in the report of a supervisor that leaves its service alone.
pub const UNMANAGED_DETAIL: &str = "unmanaged";

/// How far `unmanage` or `manage` has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The holder has not reacted, so the service is still managed and can still fail over.
    Requested,
    /// The queue is blocked, so the holder may turn its fence and its address expiry off.
    Blocked,
    /// The holder has turned them off, or there is no holder.
    Confirmed,
    /// The queue stays blocked until the holder has turned them on again.
    Resuming,
}

/// A request to change the [`Stage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageChange {
    /// `quorumctl unmanage`.
    Unmanage,
    /// The holder accepts the request.
    Block,
    /// The holder leaves the service alone.
    Confirm,
    /// `quorumctl manage`.
    Manage,
    /// The holder supervises the service again, or has stopped it.
    Resume,
    /// An administrator asserts that the service runs nowhere.
    Force,
}

/// The content of a key under [`UNMANAGED_PREFIX`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// The first word of the value.
    pub stage: Stage,
    /// The rest of the value: since when, and why.
    pub note: String,
    /// The holder's lease, to which the key is attached. `None` if there was no holder.
    pub lease: Option<LeaseId>,
    /// The revision of the last step.
    pub revision: Revision,
}

impl Stage {
    /// Returns the word that is stored.
    pub fn name(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Blocked => "blocked",
            Self::Confirmed => "confirmed",
            Self::Resuming => "resuming",
        }
    }

    /// The inverse of [`name`](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Requested, Self::Blocked, Self::Confirmed, Self::Resuming];
        all.into_iter().find(|stage| stage.name() == name)
    }
}

impl StageChange {
    /// Returns the word that the API takes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unmanage => "unmanage",
            Self::Block => "block",
            Self::Confirm => "confirm",
            Self::Manage => "manage",
            Self::Resume => "resume",
            Self::Force => "force",
        }
    }

    /// The inverse of [`name`](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        [Self::Unmanage, Self::Block, Self::Confirm, Self::Manage, Self::Resume, Self::Force]
            .into_iter()
            .find(|step| step.name() == name)
    }

    /// Returns true if the holder's supervisor takes this step, and not an administrator.
    pub fn is_of_holder(self) -> bool {
        matches!(self, Self::Block | Self::Confirm | Self::Resume)
    }
}

impl Maintenance {
    /// Returns the key for the election with this name.
    pub fn key(election: &[u8]) -> Vec<u8> {
        [UNMANAGED_PREFIX.as_bytes(), election].concat()
    }

    /// Parses the value of a key that has this lease and this revision.
    pub fn parse(value: &[u8], lease: Option<LeaseId>, revision: Revision) -> Option<Self> {
        let (stage, note) = str::from_utf8(value).ok()?.split_once(' ')?;
        Some(Self { stage: Stage::named(stage)?, note: note.to_owned(), lease, revision })
    }
}

impl fmt::Display for Maintenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pending = match self.stage {
            Stage::Requested | Stage::Blocked => "; the holder has not confirmed that",
            Stage::Confirmed => "",
            Stage::Resuming => "; `manage` is not confirmed yet",
        };
        write!(f, "unmanaged {}{pending}", self.note)
    }
}
