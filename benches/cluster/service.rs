//! Defines what the benchmark needs from a cluster, so that the same code measures all systems.
//!
//! `quorumd.rs`, `sidecars.rs`, `etcd.rs`, `zookeeper.rs` and `redis.rs` implement these traits.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use crate::death::Grant;
use crate::site::Endpoint;

/// The socket or the TCP port of a node, with its protocol.
#[derive(Deserialize, Serialize)]
pub enum Address {
    Etcd(Endpoint),
    Quorumd(PathBuf),
    ZooKeeper(Endpoint),
}

/// The `for` and the `ttl` of a candidate of quorumd. In the other systems, its lease decides.
#[derive(Clone, Copy)]
pub struct Terms {
    pub step: Duration,
    pub ttl: Option<Duration>,
}

/// A running cluster. All processes end when it is dropped.
pub trait Cluster: 'static {
    /// A client with its own connection.
    type Session: Session + 'static;

    /// Opens a new connection to a node.
    async fn session(&self, node: usize) -> Result<Self::Session>;
    /// Returns what another process needs to connect to a node.
    fn address(&self, _node: usize) -> Result<Address> {
        bail!("this system has no clients in other processes")
    }
    /// Returns the number of servers that replicate.
    fn members(&self) -> usize;

    /// Returns the process ids of the members. Fails until all nodes are ready.
    fn pids(&self) -> Result<Vec<u32>>;
    /// Fails if a process of the cluster has ended.
    fn require_running(&self) -> Result<()>;
    /// Starts all nodes again with their data, after they were killed.
    fn restart(&mut self) -> Result<()>;
}

/// A client that sends one request at a time over its own connection.
pub trait Session {
    /// Returns true if the node leads the cluster.
    async fn leads(&mut self) -> Result<bool>;
    /// Writes a key.
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()>;
    /// Acquires a lock for the rest of the run, and names it in all later puts.
    async fn fence_puts(&mut self, _lock: &str) -> Result<()> {
        bail!("only the client of quorumd fences its writes")
    }
    /// Reads a key, linearizably. Fails if the key does not exist.
    async fn get(&mut self, key: &str) -> Result<()>;
    /// Deletes all keys with a prefix, together with their history.
    async fn purge(&mut self, _prefix: &str) -> Result<()> {
        bail!("only the client of quorumd can purge keys")
    }
    /// Campaigns in an election, and returns when this candidate leads.
    async fn lead(&mut self, _name: &str, _terms: Terms, _lease: &str) -> Result<()> {
        bail!("this client has no elections")
    }
    /// Extends the time for which this candidate leads.
    async fn keep_leading(&mut self, _name: &str, _terms: Terms, lease: &str) -> Result<()> {
        self.keepalive(lease).await
    }
    /// Creates a lease.
    async fn grant(&mut self, ttl: Duration) -> Result<String>;
    /// Renews a lease.
    async fn keepalive(&mut self, _lease: &str) -> Result<()> {
        bail!("this system has no leases that are independent of a connection")
    }
    /// Waits for a lock and returns what is needed to release it.
    async fn lock(&mut self, name: &str, lease: &str) -> Result<String>;
    /// Like [`Self::lock`], for a grant that ends as soon after this process as the system allows.
    async fn wait_for(&mut self, _grant: Grant, name: &str, lease: &str) -> Result<String> {
        self.lock(name, lease).await
    }
    /// Releases a lock.
    async fn unlock(&mut self, name: &str, held: &str) -> Result<()>;
    /// Acquires a free lock, and releases it.
    async fn lock_and_release(&mut self, name: &str, lease: &str) -> Result<()> {
        let held = self.lock(name, lease).await?;
        self.unlock(name, &held).await
    }
    /// Watches an existing key on this connection. Returns when the watch is active.
    async fn watch(&mut self, _key: &str) -> Result<()> {
        bail!("this client cannot watch a key")
    }
    /// Waits until the watched key has changed and the client has the new value.
    async fn event(&mut self) -> Result<()> {
        bail!("this client cannot watch a key")
    }
    /// Reads all keys below a prefix: at once in the first call, and then after their next change.
    async fn poll(&mut self, _prefix: &str) -> Result<()> {
        bail!("this client cannot follow a prefix")
    }
}
