//! Checks that the contents of a disk can be the state of a node.
//!
//! The caller decides what to do about an error. A node whose disk is inconsistent must not take
//! part.

use quorumd_base::{Index, Term};

use super::core::POSITION_MAX;
use super::{Entry, HardState, Membership, Payload};

/// The contents of a node's disk at its start.
#[derive(Clone, Debug)]
pub struct Restored {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The index after which the log starts. Zero for a complete log.
    pub snapshot_index: Index,
    /// The term of the entry at `snapshot_index`. Zero for a complete log.
    pub snapshot_term: Term,
    /// The configuration in force at `snapshot_index`.
    pub membership: Membership,
    /// The durable entries after `snapshot_index`.
    pub entries: Vec<Entry>,
    /// The last entry that the state machine contains.
    pub applied: Index,
}

/// The reason why a node cannot start from the contents of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The state machine is ahead of the log.
    #[error("the state contains entries up to {applied}, but the log ends at {last}")]
    AppliedBeyondLog {
        /// The last entry that the state machine contains.
        applied: Index,
        /// The last entry of the log.
        last: Index,
    },
    /// The log no longer holds entries that the state machine lacks.
    #[error("the state contains entries up to {applied} only, but the log starts after {start}")]
    AppliedBeforeLog {
        /// The last entry that the state machine contains.
        applied: Index,
        /// The index after which the log starts.
        start: Index,
    },
    /// The log lost entries that were known to be committed.
    #[error("entries up to {commit} were committed, but the log ends at {last}")]
    CommitBeyondLog {
        /// The recorded commit index.
        commit: Index,
        /// The last entry of the log.
        last: Index,
    },
    /// An entry of the log is missing or repeated.
    #[error("the log contains entry {found} where entry {expected} belongs")]
    Gap {
        /// The index that should follow.
        expected: Index,
        /// The index that was found.
        found: Index,
    },
    /// A configuration has no voters.
    #[error("the configuration at entry {index} has no voters")]
    NoVoters {
        /// The index of the configuration.
        index: Index,
    },
    /// An index or term is beyond what any cluster reaches.
    #[error("an index or term of the log is impossibly large")]
    TooLarge,
    /// The recorded term is older than the term of the last entry, so term and vote are out of
    /// date.
    #[error("the recorded term is {term}, but the log ends in term {last_term}")]
    TermBelowLog {
        /// The recorded term.
        term: Term,
        /// The term of the last entry.
        last_term: Term,
    },
    /// Terms decrease along the log.
    #[error("entry {index} is of term {term}, older than the entry before it")]
    TermOrder {
        /// The index of the entry.
        index: Index,
        /// The term of the entry.
        term: Term,
    },
}

/// Returns an error if this program cannot have written these contents.
pub(super) fn verify(restored: &Restored) -> Result<(), RestoreError> {
    let Restored { hard_state, snapshot_index, snapshot_term, applied, .. } = *restored;
    let mut last = snapshot_index;
    let mut last_term = snapshot_term;
    if snapshot_index.get() > POSITION_MAX || hard_state.term.get() > POSITION_MAX {
        return Err(RestoreError::TooLarge);
    }
    if restored.membership.voters().is_empty() {
        return Err(RestoreError::NoVoters { index: snapshot_index });
    }

    for entry in &restored.entries {
        let expected = last.next();
        if entry.index != expected {
            return Err(RestoreError::Gap { expected, found: entry.index });
        }
        if entry.term < last_term {
            return Err(RestoreError::TermOrder { index: entry.index, term: entry.term });
        }
        if let Payload::Membership(membership) = &entry.payload
            && membership.voters().is_empty()
        {
            return Err(RestoreError::NoVoters { index: entry.index });
        }
        last = entry.index;
        last_term = entry.term;
    }

    if hard_state.term < last_term {
        return Err(RestoreError::TermBelowLog { term: hard_state.term, last_term });
    }
    if hard_state.commit > last {
        return Err(RestoreError::CommitBeyondLog { commit: hard_state.commit, last });
    }
    if applied > last {
        return Err(RestoreError::AppliedBeyondLog { applied, last });
    }
    if applied < snapshot_index {
        return Err(RestoreError::AppliedBeforeLog { applied, start: snapshot_index });
    }
    Ok(())
}
