//! Decides whether a drain, a move or a block keeps a service from a host.
//!
//! They only make hosts leave the queue. The lock still decides who runs the service, so a
//! supervisor that learns of them late, or never, cannot cause a second holder.

use quorumd_base::mutant;
use quorumd_client::ServiceKind;
use quorumd_client::messages::{Drained, Exclusion, Move};

/// What operators have ordered about the hosts of one service.
#[derive(Debug, Default)]
pub struct Placement {
    drained: Drained,
    moves_to: Option<String>,
}

impl Placement {
    /// Reads the values of the two keys. An invalid value is ignored.
    pub fn read(kind: ServiceKind, drained: Option<&[u8]>, moving: Option<&[u8]>) -> Self {
        let moving = moving.and_then(|value| serde_json::from_slice::<Move>(value).ok());
        Self {
            drained: drained.and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default(),
            moves_to: moving.filter(|it| it.kind == kind).map(|it| it.to),
        }
    }

    /// Returns why the service may not run on `host`.
    pub fn obstacle(&self, host: &str) -> Option<String> {
        mutant!(PlacementIgnored, return None);
        // A second cluster renews no lease either, but its work must not wait for that.
        if let Some(reason) = &self.drained.split {
            return Some(reason.clone());
        }
        Some(Exclusion::of(host, None, &self.drained, self.moves_to.as_deref())?.describe("it"))
    }
}
