//! Locks a new name for each request, as an application does that has one lock for each order.

use std::time::Instant;

use anyhow::Result;
use tokio::task::JoinSet;

use crate::scenario::{LEASE_TTL, memory_per_node};
use crate::service::{Cluster, Session};

const NAMES: usize = 1_000_000;
const CLIENTS: usize = 32;

/// The result for a tenth of the names.
pub struct Tenth {
    /// Locks per second.
    pub rate: f64,
    /// Resident memory of a node afterwards, on average, in megabytes.
    pub memory_mb: f64,
}

/// Acquires and releases a million different locks in a new cluster.
pub async fn run<C: Cluster>(cluster: &C) -> Result<Vec<Tenth>> {
    let mut tenths = Vec::new();
    for first in (0..NAMES).step_by(NAMES / 10) {
        let begin = Instant::now();
        let mut clients = JoinSet::new();
        for client in 0..CLIENTS {
            let mut session = cluster.session(client % cluster.members()).await?;
            clients.spawn_local(async move {
                let lease = session.grant(LEASE_TTL).await?;
                for number in (first + client..first + NAMES / 10).step_by(CLIENTS) {
                    // The hash scatters the names, as random ids of orders would be.
                    let name = format!("order-{:08x}", (number as u32).wrapping_mul(0x9e37_79b9));
                    session.lock_and_release(&name, &lease).await?;
                }
                anyhow::Ok(())
            });
        }
        clients.join_all().await.into_iter().collect::<Result<()>>()?;

        let rate = (NAMES / 10) as f64 / begin.elapsed().as_secs_f64();
        tenths.push(Tenth { rate, memory_mb: memory_per_node(cluster)? });
    }
    Ok(tenths)
}
