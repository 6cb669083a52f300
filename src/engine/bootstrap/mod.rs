//! Brings a *blank* node, whose data directory is new, into a cluster: it finds one or creates one.
//!
//! A cluster is created once, as a [`Genesis`] with the incarnation of every
//! listed member. The creator makes it durable before it sends it to anyone, and the others adopt
//! it from any node that has it. A member that loses its data returns with a new incarnation, which
//! the genesis lacks. So it cannot vote twice in one term, and waits until it is added again.
//!
//! # Who creates a cluster
//!
//! An operator's request lets any listed voter create it. Without a request, only the voter with
//! the smallest name does, and only if its [`StartMode`] allows that. The creator needs the
//! *consent* of all listed members, which they give by responding `Blank` to its hello. Two nodes
//! cannot both succeed, because each needs the other's consent:
//!
//! - A node that has a cluster consents no more.
//! - A node that consents to a request on another node discards the consents that it has collected.
//! - While a node has a request, it consents only to requests that rank higher: a restore before an
//!   empty cluster, and then the smaller name. So one of several requests wins, and neither
//!   `quorumctl bootstrap` nor `bootstrap: auto` can overtake a restore.
//!
//! None of this is stored. A node that restarts has no request and no consents.
//!
//! # What keeps a second cluster from forming
//!
//! A blank node cannot know whether it is new or has lost its data. But the members of a running
//! cluster keep dialing the voters' addresses. So a node listens first, and neither creates nor
//! consents while a member dials it (`signs.rs`). Only a host that `quorumd init` has just prepared
//! need not listen.
//!
//! Start at [`Bootstrap`], which `server/node/identity/bootstrap.rs` and the simulator drive.

mod genesis;
mod machine;
#[cfg(test)]
mod machine_test;
mod phase;
mod responses;
mod signs;

use std::collections::BTreeMap;

pub use machine::{Bootstrap, Decision};
pub use phase::{BootstrapRefusal, NO_MAJORITY, StartObstacle, StartPhase};
pub use responses::{DialError, Greeting};
pub use signs::LISTEN;

use crate::wire::{Affiliation, Genesis, Profile};

/// One member as listed in the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The address at which the other members reach it.
    pub address: String,
    /// True if the member votes.
    pub voter: bool,
}

/// The listed members by their names.
pub type Seeds = BTreeMap<String, Seed>;

/// What a new cluster contains when it begins to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// No keys.
    Empty,
    /// The keys of a backup, for which it waits.
    Backup,
}

impl Beginning {
    /// Returns how the cluster with this identity began.
    pub fn of(genesis: &Genesis) -> Self {
        if genesis.awaits_restore { Self::Backup } else { Self::Empty }
    }
}

/// What a host does with a blank data directory, unless an operator requests a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartMode {
    /// It is one of `voters` with `bootstrap: never`, and waits.
    Never,
    /// It is one of `voters` with `bootstrap: auto`, and takes part in a new cluster.
    Auto,
    /// Like `Auto`, but `bootstrap: restore` makes that cluster wait for a backup.
    Restore,
    /// `quorumd init` or `quorumd dev` has prepared it for a new cluster.
    New,
    /// It has been a member, and waits.
    FormerMember {
        /// The members that it knew last.
        members: Seeds,
    },
    /// It has no record, and so may have been rebuilt. It joins a `New` host, but creates nothing.
    Unknown,
}

impl StartMode {
    /// Returns true if the node has a list of `voters`.
    pub fn has_voter_list(&self) -> bool {
        matches!(self, Self::Never | Self::Auto | Self::Restore)
    }

    /// Returns the profile of a blank node. `new` adds its incarnation, boot and format.
    pub fn blank_profile(
        &self,
        seeds: &Seeds,
        new: impl FnOnce(Affiliation) -> Profile,
    ) -> Profile {
        let members_digest = match self {
            // No configuration has an empty list, so no creator counts this node as one of its own.
            Self::FormerMember { .. } => members_digest(&Seeds::new()),
            _ => members_digest(seeds),
        };
        let awaits_restore = *self == Self::Restore;
        Profile { awaits_restore, ..new(Affiliation::Blank { members_digest }) }
    }
}

/// Returns a hash of the member list, which must be the same on all blank members.
fn members_digest(seeds: &Seeds) -> u64 {
    // FNV-1a over lines that no name or address can imitate, because neither contains a newline.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for (name, seed) in seeds {
        let line = format!("{name}\n{}\n{}\n", seed.address, seed.voter);
        for byte in line.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
    hash
}
