//! Runs a cluster with `quorumd dev`, and uses its local API like any other client.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use tokio::time::sleep;

use crate::death::Grant;
use crate::http1::Http;
use crate::process::has_ended;
use crate::servers::node_directory;
use crate::service::{Address, Cluster, Session, Terms};
use crate::site::Site;

/// Pause of a candidate after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A cluster of quorumd processes that this program started.
pub struct Quorumd {
    program: PathBuf,
    directory: PathBuf,
    members: usize,
    /// The process `quorumd dev`, which starts and stops the nodes.
    dev: Child,
}

/// The contents of `cluster.json`, which exists while all nodes are ready.
#[derive(Deserialize)]
struct ClusterFile {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    pid: u32,
    /// The URL of the API of etcd.
    etcd: String,
}

#[derive(Deserialize)]
struct Status {
    role: String,
}

#[derive(Deserialize)]
struct Held {
    token: u64,
    pid_ignored: Option<String>,
}

#[derive(Deserialize)]
struct Granted {
    lease: String,
}

impl Quorumd {
    /// Starts a cluster in an empty directory.
    pub fn start(program: &Path, site: &Site) -> Result<Self> {
        let (directory, members) = (site.directory(), site.members);
        let dev = start_dev(program, directory, members)?;
        Ok(Self { program: program.to_owned(), directory: directory.to_owned(), members, dev })
    }

    /// Returns the port of a node with the API of etcd.
    pub fn etcd_port(&self, node: usize) -> Result<u16> {
        let nodes = self.nodes()?;
        let (_, port) = nodes[node].etcd.rsplit_once(':').context("the URL has no port")?;
        Ok(port.parse()?)
    }

    fn socket(&self, node: usize) -> PathBuf {
        node_directory(&self.directory, node).join("quorumd.sock")
    }

    fn nodes(&self) -> Result<Vec<Node>> {
        let text = std::fs::read(self.directory.join("cluster.json")).context("nodes not ready")?;
        Ok(serde_json::from_slice::<ClusterFile>(&text)?.nodes)
    }

    /// Kills all processes: the kernel kills the nodes when `quorumd dev` has ended.
    fn stop(&mut self) -> Result<()> {
        self.dev.kill()?;
        self.dev.wait()?;
        Ok(())
    }
}

fn start_dev(program: &Path, directory: &Path, members: usize) -> Result<Child> {
    Command::new(program)
        .args(["dev", "--voters", &members.to_string(), "--dir"])
        .arg(directory)
        .stdout(Stdio::null())
        .spawn()
        .with_context(|| format!("cannot start {}", program.display()))
}

impl Cluster for Quorumd {
    type Session = Client;

    async fn session(&self, node: usize) -> Result<Client> {
        Client::connect(&self.socket(node)).await
    }

    fn address(&self, node: usize) -> Result<Address> {
        Ok(Address::Quorumd(self.socket(node)))
    }

    fn members(&self) -> usize {
        self.members
    }

    fn pids(&self) -> Result<Vec<u32>> {
        Ok(self.nodes()?.iter().map(|node| node.pid).collect())
    }

    fn require_running(&self) -> Result<()> {
        ensure!(!has_ended(&self.dev)?, "`{} dev` has ended", self.program.display());
        Ok(())
    }

    fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.dev = start_dev(&self.program, &self.directory, self.members)?;
        Ok(())
    }
}

impl Drop for Quorumd {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// A client of the local API with its own connection.
pub struct Client {
    http: Http,
    /// The revision of the last response to a long poll.
    revision: u64,
    /// The query of each put, with its `?`, or nothing.
    fence: String,
}

impl Session for Client {
    async fn leads(&mut self) -> Result<bool> {
        let (status, body) = self.http.call("GET", "/v1/status", b"").await?;
        expect(status, &[200], body)?;
        Ok(serde_json::from_slice::<Status>(body)?.role == "leader")
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let target = format!("/v1/kv/{key}{}", self.fence);
        let (status, body) = self.http.call("PUT", &target, value).await?;
        expect(status, &[200, 201], body)
    }

    async fn fence_puts(&mut self, lock: &str) -> Result<()> {
        let target = format!("/v1/locks/{lock}?for=1h");
        let (status, body) = self.http.call("POST", &target, b"").await?;
        expect(status, &[200], body)?;
        self.fence = format!("?lock={lock}&token={}", serde_json::from_slice::<Held>(body)?.token);
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Result<()> {
        let (status, body) = self.http.call("GET", &format!("/v1/kv/{key}"), b"").await?;
        expect(status, &[200], body)
    }

    /// Forgetting a prefix also compacts the history of all keys up to the current revision.
    async fn purge(&mut self, prefix: &str) -> Result<()> {
        for resource in ["kv", "log"] {
            // A million keys are a thousand revisions, which outlast the default timeout.
            let target = format!("/v1/{resource}?prefix={prefix}&timeout=60s");
            let (status, body) = self.http.call("DELETE", &target, b"").await?;
            expect(status, &[200], body)?;
        }
        Ok(())
    }

    async fn lead(&mut self, name: &str, terms: Terms, lease: &str) -> Result<()> {
        let target = step_target(name, terms, lease) + "&wait=1m";
        loop {
            let (status, body) = self.http.call("POST", &target, b"").await?;
            match status {
                // A waiting candidate is told when it has to repeat its request.
                409 => {}
                // The cluster has lost its leader.
                503 | 504 => sleep(RETRY_PAUSE).await,
                _ => return expect(status, &[200], body),
            }
        }
    }

    async fn keep_leading(&mut self, name: &str, terms: Terms, lease: &str) -> Result<()> {
        let (status, body) = self.http.call("POST", &step_target(name, terms, lease), b"").await?;
        expect(status, &[200], body)
    }

    async fn grant(&mut self, ttl: Duration) -> Result<String> {
        let body = format!(r#"{{"ttl":"{}s","bind":"none"}}"#, ttl.as_secs());
        let (status, body) = self.http.call("POST", "/v1/leases", body.as_bytes()).await?;
        expect(status, &[201], body)?;
        Ok(serde_json::from_slice::<Granted>(body)?.lease)
    }

    async fn keepalive(&mut self, lease: &str) -> Result<()> {
        let target = format!("/v1/leases/{lease}/keepalive");
        let (status, body) = self.http.call("POST", &target, b"").await?;
        expect(status, &[200], body)
    }

    /// A timed lock brings its own lease.
    async fn lock(&mut self, name: &str, _lease: &str) -> Result<String> {
        let target = format!("/v1/locks/{name}?for=5s&wait=1m");
        let (status, body) = self.http.call("POST", &target, b"").await?;
        expect(status, &[200], body)?;
        Ok(serde_json::from_slice::<Held>(body)?.token.to_string())
    }

    async fn wait_for(&mut self, grant: Grant, name: &str, _lease: &str) -> Result<String> {
        let pid = std::process::id();
        let request = match grant {
            Grant::Lock(seconds) => format!("locks/{name}?for={seconds}s"),
            Grant::Step(seconds) => format!("lead/{name}?for={seconds}s&id={pid}"),
        };
        let target = format!("/v1/{request}&wait=1m&pid={pid}");
        loop {
            let (status, body) = self.http.call("POST", &target, b"").await?;
            // A waiting candidate is told when it has to repeat its request.
            if status == 409 {
                continue;
            }

            expect(status, &[200], body)?;
            let held: Held = serde_json::from_slice(body)?;
            if let Some(reason) = held.pid_ignored {
                bail!("the daemon has ignored `pid`: {reason}");
            }
            return Ok(held.token.to_string());
        }
    }

    async fn unlock(&mut self, name: &str, held: &str) -> Result<()> {
        let target = format!("/v1/locks/{name}?token={held}");
        let (status, body) = self.http.call("DELETE", &target, b"").await?;
        expect(status, &[200], body)
    }

    async fn watch(&mut self, key: &str) -> Result<()> {
        let head = self.http.begin("GET", &format!("/v1/watch?key={key}"), b"").await?;
        expect(head.status, &[200], b"a watch")?;
        self.message(br#""type":"synced""#).await
    }

    async fn event(&mut self) -> Result<()> {
        self.message(br#""type":"changes""#).await
    }

    /// Reads only the revision, as the client of etcd does not decode the keys either.
    async fn poll(&mut self, prefix: &str) -> Result<()> {
        let target = format!("/v1/kv?prefix={prefix}&wait_after={}&timeout=10m", self.revision);
        let (status, body) = self.http.call("GET", &target, b"").await?;
        expect(status, &[200], body)?;
        let rest = body.strip_prefix(br#"{"revision":"#).context("the revision is not first")?;
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.revision = str::from_utf8(&rest[..digits])?.parse()?;
        Ok(())
    }
}

impl Client {
    /// Connects to the socket of a node.
    pub async fn connect(socket: &Path) -> Result<Self> {
        Ok(Self { http: Http::connect(socket).await?, revision: 0, fence: String::new() })
    }

    /// Reads messages of the watch until one contains `mark`.
    async fn message(&mut self, mark: &[u8]) -> Result<()> {
        while !self.http.line().await?.windows(mark.len()).any(|window| window == mark) {}
        Ok(())
    }
}

/// A step brings its own lease, so `lease` serves only as a unique id.
fn step_target(name: &str, terms: Terms, lease: &str) -> String {
    let ttl = terms.ttl.map(|ttl| format!("&ttl={}s", ttl.as_secs())).unwrap_or_default();
    format!("/v1/lead/{name}?for={}s{ttl}&id={lease}", terms.step.as_secs())
}

fn expect(status: u16, wanted: &[u16], body: &[u8]) -> Result<()> {
    if !wanted.contains(&status) {
        bail!("answered {status}: {}", String::from_utf8_lossy(body));
    }
    Ok(())
}
