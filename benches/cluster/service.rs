//! Defines what the benchmark needs from a cluster, so that quorumd and etcd are measured by the
//! same code.
//!
//! `quorumd.rs` and `etcd.rs` implement these traits.

use std::time::Duration;

use anyhow::{Result, bail};

/// A running cluster. Its first three nodes are voters. All processes end when it is dropped.
pub trait Cluster {
    /// A client with its own connection.
    type Session: Session + 'static;

    /// Opens a new connection to a node.
    async fn session(&self, node: usize) -> Result<Self::Session>;
    /// Returns the process ids of the nodes. Fails until all nodes are ready.
    fn pids(&self) -> Result<Vec<u32>>;
    /// Starts all nodes again with their data, after they were killed.
    fn restart(&mut self) -> Result<()>;
}

/// A client that sends one request at a time over its own connection.
pub trait Session {
    /// Returns true if the node leads the cluster.
    async fn leads(&mut self) -> Result<bool>;
    /// Writes a key.
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()>;
    /// Reads a key, linearizably. Fails if the key does not exist.
    async fn get(&mut self, key: &str) -> Result<()>;
    /// Creates a lease.
    async fn grant(&mut self, ttl: Duration) -> Result<String>;
    /// Creates a lease that the node keeps alive for as long as this connection is open.
    async fn bind(&mut self, _ttl: Duration) -> Result<()> {
        bail!("this system leaves keepalives to its clients")
    }
    /// Renews a lease.
    async fn keepalive(&mut self, lease: &str) -> Result<()>;
    /// Waits for a lock and returns what is needed to release it.
    async fn lock(&mut self, name: &str, lease: &str) -> Result<String>;
    /// Releases a lock.
    async fn unlock(&mut self, name: &str, held: &str) -> Result<()>;
    /// Watches one key on this connection. Returns when the watch is active.
    async fn watch(&mut self, key: &str) -> Result<()>;
    /// Waits until the watch reports a change.
    async fn event(&mut self) -> Result<()>;
}
