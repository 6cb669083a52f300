//! The value of the key that says which hosts reboot. `quorumctl reboot` writes it, and the daemon
//! reads it for its status and its metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The hosts that have a slot or want one. All groups share one key, so that voters of different
/// groups cannot both decide that the other one stays up.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Reboots {
    /// The number of slots of each group that does not have just one.
    pub slots: BTreeMap<String, usize>,
    pub rebooting: Vec<Reboot>,
    pub waiting: Vec<Reboot>,
}

/// A host that reboots or waits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reboot {
    /// The name of the node, or the id of a FleetLock client.
    pub id: String,
    pub node: String,
    pub group: String,
    /// The kernel's id of the boot in which the host requested the slot.
    pub boot: String,
    /// When the host got the slot or, if it is waiting, when it requested one. In milliseconds
    /// since 1970.
    pub since_ms: u64,
    /// How soon after `since_ms` the host should be back or, if it is waiting, repeat its request.
    pub within_ms: u64,
    /// Until when the host starts no jobs, because it is about to go down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_jobs_until_ms: Option<u64>,
}

impl Reboots {
    pub const KEY: &str = quorumd_base::REBOOT_KEY;

    /// Forgets the slots and the waits of hosts that were removed from the cluster.
    pub fn forget_removed(&mut self, is_member: impl Fn(&str) -> bool) {
        self.rebooting.retain(|host| is_member(&host.node));
        self.waiting.retain(|host| is_member(&host.node));
    }

    /// Forgets the waiting hosts that have stopped requesting a slot.
    pub fn forget_silent(&mut self, now_ms: u64) {
        self.waiting.retain(|host| !host.is_overdue(now_ms));
    }
}

impl Reboot {
    /// A time far in the future counts too, so that a wrong clock cannot suppress the alert.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.since_ms) > self.within_ms
    }
}
