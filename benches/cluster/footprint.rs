//! Fills a new cluster with data, and measures the memory and disk space that its nodes use.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::process::kill;
use crate::scenario::{IDLE_TIME, VALUE, first_write, memory_per_node};
use crate::servers::node_directory;
use crate::service::{Cluster, Session};

/// The prefix of all keys that are written.
const PREFIX: &str = "bench/";
/// Time from the last write until the nodes are measured, in which the followers catch up.
const CATCH_UP: Duration = Duration::from_secs(4);

/// The data that a cluster gets, and what happens afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Store {
    /// This number of keys of 256 bytes are written twice. Then all nodes are killed and restarted.
    Restarted(usize),
    /// The same keys are written and then purged. The cluster stays quiet for this time after each.
    Purged(usize, Duration),
    /// 400 values of 1 MiB are written. The cluster stays quiet for this time.
    LargeValues(Duration),
}

/// The result for one [`Store`].
pub struct Footprint {
    /// Size of all values that were written, in megabytes.
    pub data_mb: f64,
    /// Before the data was written.
    pub idle: Usage,
    /// Shortly after the last write, or just before the keys are purged.
    pub written: Usage,
    /// After the quiet time, if there is one.
    pub quiet: Option<Usage>,
    /// Time from the restart until a write was acknowledged, if there is a restart.
    pub restart: Option<Duration>,
}

/// What one node uses, on average, in megabytes.
pub struct Usage {
    pub memory_mb: f64,
    pub disk_mb: f64,
}

/// The writes that fill a store.
#[derive(Clone, Copy)]
struct Writes {
    keys: usize,
    /// Number of writes to each key.
    rounds: usize,
    value_bytes: usize,
    clients: usize,
}

impl Store {
    /// Measures a new cluster whose files are in `directory`.
    pub async fn run<C: Cluster>(self, cluster: &mut C, directory: &Path) -> Result<Footprint> {
        sleep(IDLE_TIME).await;
        let idle = usage(cluster, directory)?;
        let writes = self.writes();
        writes.send(cluster).await?;
        sleep(if let Self::Purged(_, time) = self { time } else { CATCH_UP }).await;
        let written = usage(cluster, directory)?;
        let (mut quiet, mut restart) = (None, None);
        match self {
            Self::Restarted(_) => restart = Some(kill_and_restart(cluster).await?),
            Self::Purged(_, time) => {
                cluster.session(0).await?.purge(PREFIX).await?;
                sleep(time).await;
                quiet = Some(usage(cluster, directory)?);
            }
            Self::LargeValues(time) => {
                sleep(time.saturating_sub(CATCH_UP)).await;
                quiet = Some(usage(cluster, directory)?);
            }
        }
        let data_mb = (writes.keys * writes.rounds * writes.value_bytes) as f64 / 1e6;
        Ok(Footprint { data_mb, idle, written, quiet, restart })
    }

    fn writes(self) -> Writes {
        match self {
            Self::Restarted(keys) | Self::Purged(keys, _) => {
                Writes { keys, rounds: 2, value_bytes: VALUE.len(), clients: 256 }
            }
            Self::LargeValues(_) => {
                Writes { keys: 400, rounds: 1, value_bytes: 1 << 20, clients: 3 }
            }
        }
    }
}

impl Writes {
    async fn send<C: Cluster>(self, cluster: &C) -> Result<()> {
        let mut clients = JoinSet::new();
        for client in 0..self.clients {
            let mut session = cluster.session(client % cluster.members()).await?;
            clients.spawn_local(async move {
                let value = vec![b'v'; self.value_bytes];
                for number in (client..self.rounds * self.keys).step_by(self.clients) {
                    session.put(&format!("{PREFIX}{:06}", number % self.keys), &value).await?;
                }
                anyhow::Ok(())
            });
        }
        clients.join_all().await.into_iter().collect()
    }
}

/// Kills and starts all nodes, and returns the time until one of them acknowledges a write.
async fn kill_and_restart<C: Cluster>(cluster: &mut C) -> Result<Duration> {
    cluster.pids()?.into_iter().try_for_each(kill)?;
    cluster.restart()?;
    first_write(cluster, &[0, 1, 2]).await
}

fn usage<C: Cluster>(cluster: &C, directory: &Path) -> Result<Usage> {
    let nodes =
        (0..cluster.members()).map(|node| allocated_bytes(&node_directory(directory, node)));
    let disk_mb = nodes.sum::<io::Result<u64>>()? as f64 / 1e6 / cluster.members() as f64;
    Ok(Usage { memory_mb: memory_per_node(cluster)?, disk_mb })
}

/// Returns the disk space of a file or directory, as `du` counts it.
fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata = match fs::symlink_metadata(path) {
        // A running node may remove a file at any time.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        other => other?,
    };
    if !metadata.is_dir() {
        return Ok(metadata.blocks() * 512);
    }
    fs::read_dir(path)?.map(|entry| allocated_bytes(&entry?.path())).sum()
}
