//! Decides whether the cluster may serve. The answer follows from the applied state alone, so all
//! members agree on it. `server/api/rights/gate.rs` holds each request against it.

use std::sync::Arc;

use quorumd_base::DRAINED_KEY;

use super::{RequestError, UnavailableReason};
use crate::state::StateMachine;
use crate::wire::FORMAT_MIN;

/// Whether the cluster serves applications, or else the first reason why not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gate {
    /// The state has this format, which is only replayed (`members/upgrade.rs`). Formats only rise.
    OldFormat(u32),
    /// The cluster has taken the place of another one, which grants the same names. Contains the
    /// explanation for operators.
    Blocked(Arc<str>),
    /// The cluster was bootstrapped for a restore, and lacks its backup. Only the first state of a
    /// cluster begins that wait.
    AwaitsRestore,
    /// The cluster serves.
    Open,
}

impl Gate {
    pub(super) fn of(machine: &StateMachine) -> Self {
        if machine.format() < FORMAT_MIN {
            Self::OldFormat(machine.format())
        } else if let Some(reason) = stored_block(machine) {
            Self::Blocked(reason.into())
        } else if machine.awaits_restore() {
            Self::AwaitsRestore
        } else {
            Self::Open
        }
    }

    /// Returns true if a write of this key can close an open gate. Nothing else can.
    pub(super) fn depends_on(key: &[u8]) -> bool {
        key == DRAINED_KEY.as_bytes()
    }

    /// Fails if the cluster is blocked. Only a block can begin while somebody holds or waits.
    pub fn check_not_blocked(&self) -> Result<(), RequestError> {
        match self {
            Self::Blocked(_) => Err(RequestError::Unavailable(UnavailableReason::Blocked)),
            Self::OldFormat(_) | Self::AwaitsRestore | Self::Open => Ok(()),
        }
    }
}

/// Returns the reason of a block, which shares its record with the drains (`formats.md`).
fn stored_block(machine: &StateMachine) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Record {
        split: Option<String>,
    }

    let record = machine.get(DRAINED_KEY.as_bytes(), None).ok()??;
    serde_json::from_slice::<Record>(&record.value).ok()?.split
}

#[cfg(test)]
mod tests {
    use quorumd_base::{DRAINED_KEY, Span};

    use super::Gate;
    use crate::replica::tests::cluster::{Cluster, put};

    #[test]
    fn every_member_follows_the_stored_block_and_ignores_drains() {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        for (record, expected) in [
            (r#"{"hosts":{"a":1}}"#, Gate::Open),
            (r#"{"hosts":{},"split":"why"}"#, Gate::Blocked("why".into())),
            (r#"{"hosts":{"a":1},"split":"why"}"#, Gate::Blocked("why".into())),
            (r#"{"hosts":{"a":1}}"#, Gate::Open),
        ] {
            cluster.submit(leader, put(DRAINED_KEY, record), Span::from_secs(5));
            cluster.settle();
            for replica in cluster.replicas.values() {
                assert_eq!(replica.view().gate, expected, "{record}");
            }
        }
    }
}
