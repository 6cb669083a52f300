//! Resolves the names of members, and falls back on their last addresses while DNS is down.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorumd_base::lock;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::peer::resolve;

/// The longest wait for DNS if the agent can go on without the result.
pub(super) const LOOKUP_PATIENCE: Duration = Duration::from_millis(200);

/// The last addresses of each name. Clones share them.
#[derive(Clone, Default)]
pub(super) struct MemberNames(Arc<Mutex<HashMap<String, Vec<SocketAddr>>>>);

impl MemberNames {
    /// Returns the sorted addresses of `HOST:PORT`, or `None` if it has never had any.
    pub(super) async fn resolve(&self, address: &str) -> Option<Vec<SocketAddr>> {
        let is_known = lock(&self.0).contains_key(address);
        let lookup = self.look_up(address.to_owned());
        let _ = timeout(if is_known { LOOKUP_PATIENCE } else { Duration::MAX }, lookup).await;
        lock(&self.0).get(address).cloned()
    }

    /// Returns the addresses of `HOST:PORT` that need no lookup.
    pub(super) fn known(&self, address: &str) -> Vec<SocketAddr> {
        match address.parse() {
            Ok(literal) => vec![literal],
            Err(_) => lock(&self.0).get(address).cloned().unwrap_or_default(),
        }
    }

    /// Begins a lookup. A late result serves the next attempt.
    pub(super) fn look_up(&self, address: String) -> JoinHandle<()> {
        let names = self.clone();
        tokio::spawn(async move {
            if let Ok(mut ips) = resolve(&address).await {
                ips.sort_unstable();
                lock(&names.0).insert(address, ips);
            }
        })
    }
}
