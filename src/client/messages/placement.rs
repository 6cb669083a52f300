//! The values of the keys that move services and drain hosts. `quorumctl` writes them, supervisors
//! obey them, and the daemon reads them for the list of services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ServiceKind;

/// The hosts that may run no services and jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Drained {
    /// When each of them was drained, in milliseconds since 1970. All hosts share one key, so that
    /// two drains cannot each rely on the other's host.
    pub hosts: BTreeMap<String, u64>,
    /// Why the cluster has blocked itself as a second one, and grants no locks
    /// (`server/enroll/members/split.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<String>,
}

impl Drained {
    /// Returns true if the block, and no operator, has drained this host. Up to 0.8.0, a node
    /// stored a drain of itself with its block, and ended the reason with a quoted command that has
    /// its name. No later reason ends like that.
    #[doc(hidden)]
    pub fn is_drained_by_block(&self, host: &str) -> bool {
        let command = format!("`quorumctl undrain {host}`");
        self.split.as_ref().is_some_and(|reason| reason.ends_with(&command))
    }
}

/// A move in progress. Its key has the lease of `quorumctl move`, and so cannot be left behind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// A lock and an election can have the same name.
    pub kind: ServiceKind,
    /// The only host that may run the service meanwhile.
    pub to: String,
}

/// Why operators keep a service from a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion<'a> {
    /// Since when and why the service is paused.
    Paused(&'a str),
    /// This host is drained.
    Drained(&'a str),
    /// The service moves to this other host.
    MovesTo(&'a str),
}

impl<'a> Exclusion<'a> {
    /// Returns the broadest instruction that applies to `host`.
    pub fn of(
        host: &'a str,
        pause: Option<&'a str>,
        drained: &Drained,
        moves_to: Option<&'a str>,
    ) -> Option<Self> {
        let drain = drained.hosts.contains_key(host).then_some(Self::Drained(host));
        let moving = moves_to.filter(|target| *target != host).map(Self::MovesTo);
        pause.map(Self::Paused).or(drain).or(moving)
    }

    /// Returns a sentence that calls the service `subject`.
    pub fn describe(self, subject: &str) -> String {
        match self {
            Self::Paused(note) => format!("{subject} is paused {note}"),
            Self::Drained(host) => format!("{host} is drained"),
            Self::MovesTo(target) => format!("{subject} is moved to {target}"),
        }
    }
}
