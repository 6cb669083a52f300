//! Keeps what the leader has last said about the services of this host, while it is behind.

use std::sync::Mutex;

use quorumd_base::lock;
use quorumd_client::messages::ServiceId;
use serde::{Deserialize, Serialize};

/// A service that runs on a host which is behind, and that may have to leave it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    pub host: String,
    /// `KIND/NAME`.
    pub service: String,
    /// Describes the pause, drain or move that stops it. `None` if another host merely waits.
    pub order: Option<String>,
}

/// The handovers of this host.
#[derive(Debug, Default)]
pub struct Handovers(Mutex<Vec<Handover>>);

impl Handovers {
    pub fn replace(&self, handovers: Vec<Handover>) {
        *lock(&self.0) = handovers;
    }

    pub fn all(&self) -> Vec<Handover> {
        lock(&self.0).clone()
    }

    /// Returns the pause, drain or move that stops a service on this host.
    pub fn order_for(&self, id: &ServiceId) -> Option<String> {
        let handovers = lock(&self.0);
        handovers.iter().find(|handover| handover.service == id.to_string())?.order.clone()
    }
}
