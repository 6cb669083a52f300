//! Runs a cluster of ZooKeeper servers without TLS, and uses it with the standard recipes.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::jute::{Connection, Mode, Request, Response, take_string, take_strings};
use crate::scenario::LEASE_TTL;
use crate::servers::{Servers, node_directory};
use crate::service::{Address, Cluster, Session};
use crate::site::{Endpoint, Site};

const MAIN_CLASS: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";

/// A cluster of ZooKeeper servers.
pub struct ZooKeeper {
    /// Where the clients of each node connect.
    endpoints: Vec<Endpoint>,
    servers: Servers,
}

impl ZooKeeper {
    /// Starts a cluster in an empty directory. The manifest of `jar` must name the libraries that
    /// ZooKeeper needs, as in Debian's package.
    pub fn start(jar: &Path, site: &Site) -> Result<Self> {
        let directory = site.directory();
        let addresses = site.free_addresses()?;
        let command = |node: usize| {
            let home = node_directory(directory, node);
            fs::create_dir(&home)?;
            fs::write(home.join("myid"), (node + 1).to_string())?;
            fs::write(home.join("zoo.cfg"), configuration(&home, node, &addresses))?;
            let mut command = Command::new("java");
            command.arg("-cp").arg(jar).arg(MAIN_CLASS).arg(home.join("zoo.cfg"));
            anyhow::Ok(command)
        };
        let commands = (0..site.members).map(command).collect::<Result<Vec<_>>>()?;
        let servers = Servers::start(site.place(commands)?, directory)?;
        Ok(Self { endpoints: site.endpoints(&addresses[0]), servers })
    }
}

/// Returns a configuration with the timing of Debian's `zoo.cfg`.
///
/// Sessions outlast the benchmark, like the leases of the other systems. Clients therefore send no
/// pings, and no session of an earlier scenario expires during a measurement.
fn configuration(
    home: &Path,
    node: usize,
    [clients, peers, elections]: &[Vec<SocketAddr>; 3],
) -> String {
    let server = |n: usize| format!("server.{}={}:{}\n", n + 1, peers[n], elections[n].port());
    format!(
        "tickTime=2000\n\
         initLimit=10\n\
         syncLimit=5\n\
         dataDir={}\n\
         clientPortAddress={}\n\
         clientPort={}\n\
         maxClientCnxns=0\n\
         maxSessionTimeout={}\n\
         admin.enableServer=false\n\
         {}",
        home.display(),
        clients[node].ip(),
        clients[node].port(),
        LEASE_TTL.as_millis(),
        String::from_iter((0..peers.len()).map(server)),
    )
}

impl Cluster for ZooKeeper {
    type Session = Client;

    async fn session(&self, node: usize) -> Result<Client> {
        Client::connect(&self.endpoints[node], LEASE_TTL).await
    }

    fn address(&self, node: usize) -> Result<Address> {
        Ok(Address::ZooKeeper(self.endpoints[node].clone()))
    }

    fn members(&self) -> usize {
        self.servers.pids().len()
    }

    fn pids(&self) -> Result<Vec<u32>> {
        Ok(self.servers.pids())
    }

    fn require_running(&self) -> Result<()> {
        self.servers.require_running()
    }

    fn restart(&mut self) -> Result<()> {
        self.servers.restart()
    }
}

/// A client with its own connection and session.
pub struct Client {
    endpoint: Endpoint,
    connection: Connection,
    /// The path of the watched znode.
    watched: Option<String>,
}

impl Session for Client {
    async fn leads(&mut self) -> Result<bool> {
        let mut socket = self.endpoint.connect().await?;
        socket.write_all(b"srvr").await?;
        let mut status = String::new();
        socket.read_to_string(&mut status).await?;
        Ok(status.lines().any(|line| line == "Mode: leader"))
    }

    /// The first write of a key takes two requests. The warm-up creates the keys of the loads.
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let path = path(key);
        if let Response::NoNode = self.connection.call(Request::SetData(&path, value)).await? {
            // If another client has created the znode meanwhile, it has written the same value.
            self.connection.call(Request::Create(&path, value, Mode::Persistent)).await?;
        }
        Ok(())
    }

    /// Sends `sync` and `getData` together, which saves a round trip.
    async fn get(&mut self, key: &str) -> Result<()> {
        let path = path(key);
        self.connection.queue(Request::Sync(&path));
        self.connection.queue(Request::GetData(&path));
        self.connection.response().await?.body()?;
        self.connection.response().await?.body().map(drop)
    }

    /// The session of this connection serves as the lease.
    async fn grant(&mut self, _ttl: Duration) -> Result<String> {
        Ok(self.connection.session_id.to_string())
    }

    /// The znode with the lowest number holds the lock. Each waiter watches the znode before its
    /// own.
    async fn lock(&mut self, name: &str, _lease: &str) -> Result<String> {
        let queue = format!("{}-queue", path(name));
        let own = self.enqueue(&queue).await?;
        while let Some(before) = self.predecessor(&queue, &own).await? {
            let watch = self.connection.call(Request::GetDataAndWatch(&before)).await?;
            if let Response::Done(_) = watch {
                self.connection.notification().await?;
            }
        }
        Ok(own)
    }

    async fn unlock(&mut self, _name: &str, held: &str) -> Result<()> {
        self.connection.call(Request::Delete(held)).await?.body().map(drop)
    }

    async fn watch(&mut self, key: &str) -> Result<()> {
        let path = self.watched.insert(path(key));
        self.connection.call(Request::GetDataAndWatch(path)).await?.body().map(drop)
    }

    /// A notification has no value, so the client reads the znode, which also renews the watch.
    async fn event(&mut self) -> Result<()> {
        let path = self.watched.as_ref().context("no watch on this connection")?;
        self.connection.notification().await?;
        self.connection.call(Request::GetDataAndWatch(path)).await?.body().map(drop)
    }
}

impl Client {
    /// Connects to a server, and requests a session with this timeout.
    pub async fn connect(endpoint: &Endpoint, timeout: Duration) -> Result<Self> {
        let connection = Connection::open(endpoint.connect().await?, timeout).await?;
        Ok(Self { endpoint: endpoint.clone(), connection, watched: None })
    }

    /// Returns the timeout that the server has chosen for the session.
    pub fn timeout(&self) -> Duration {
        self.connection.timeout
    }

    /// Adds a znode to the queue of a lock, and returns its path. Creates the queue on first use.
    async fn enqueue(&mut self, queue: &str) -> Result<String> {
        let prefix = format!("{queue}/lock-");
        let create = Request::Create(&prefix, b"", Mode::EphemeralSequential);
        let mut response = self.connection.call(create).await?;
        if let Response::NoNode = response {
            self.connection.call(Request::Create(queue, b"", Mode::Persistent)).await?;
            response = self.connection.call(create).await?;
        }
        take_string(&mut response.body()?)
    }

    /// Returns the path of the znode that is directly before `own` in the queue.
    async fn predecessor(&mut self, queue: &str, own: &str) -> Result<Option<String>> {
        let mut body = self.connection.call(Request::GetChildren(queue)).await?.body()?;
        let paths = take_strings(&mut body)?.into_iter().map(|child| format!("{queue}/{child}"));
        // The numbers are padded with zeros, so the paths sort like the numbers.
        Ok(paths.filter(|path| path.as_str() < own).max())
    }
}

/// Returns the path of a key. All keys are children of the root, so that no parent is missing.
fn path(key: &str) -> String {
    format!("/{}", key.replace('/', "-"))
}
