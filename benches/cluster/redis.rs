//! Runs one Redis server that fsyncs every write, and uses it with the usual recipes for locks.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::servers::Servers;
use crate::service::{Cluster, Session};
use crate::site::Site;

/// Deletes a lock only if the caller still holds it.
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end";

/// A single server, which stands in for every node.
pub struct Redis {
    socket: PathBuf,
    servers: Servers,
}

impl Redis {
    /// Starts the server in an empty directory. Like quorumd, it listens on a unix socket.
    pub fn start(program: &Path, site: &Site) -> Result<Self> {
        let directory = site.directory();
        let socket = directory.join("redis.sock");
        let mut command = Command::new(program);
        command
            .args(["--port", "0", "--save", "", "--appendonly", "yes", "--appendfsync", "always"])
            .arg("--dir")
            .arg(directory)
            .arg("--unixsocket")
            .arg(&socket);
        Ok(Self { socket, servers: Servers::start(site.place([command])?, directory)? })
    }
}

impl Cluster for Redis {
    type Session = Client;

    async fn session(&self, _node: usize) -> Result<Client> {
        let socket = BufReader::new(UnixStream::connect(&self.socket).await?);
        Ok(Client { socket, has_queued: false })
    }

    fn members(&self) -> usize {
        1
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

/// A client with its own connection.
pub struct Client {
    socket: BufReader<UnixStream>,
    /// True from the first call of [`Session::lock`] on.
    has_queued: bool,
}

impl Session for Client {
    async fn leads(&mut self) -> Result<bool> {
        Ok(true)
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.call(&["SET", key, str::from_utf8(value)?]).await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<()> {
        self.call(&["GET", key]).await?.map(drop).context("the key does not exist")
    }

    /// The id of the connection names the holder of a lock.
    async fn grant(&mut self, _ttl: Duration) -> Result<String> {
        self.call(&["CLIENT", "ID"]).await?.context("the connection has no id")
    }

    /// Redis has no queue for a lock, so the lock is the only element of a list. It never expires.
    async fn lock(&mut self, name: &str, _lease: &str) -> Result<String> {
        let is_first_call = !std::mem::replace(&mut self.has_queued, true);
        let exists = format!("{name}-exists");
        let is_creator = is_first_call && self.call(&["SET", &exists, "", "NX"]).await?.is_some();
        if !is_creator {
            self.call(&["BLPOP", name, "0"]).await?;
        }
        Ok(String::new())
    }

    async fn unlock(&mut self, name: &str, _held: &str) -> Result<()> {
        self.call(&["RPUSH", name, "free"]).await.map(drop)
    }

    async fn lock_and_release(&mut self, name: &str, lease: &str) -> Result<()> {
        let name = format!("{name}-lock");
        let acquired = self.call(&["SET", &name, lease, "NX", "PX", "10000"]).await?;
        ensure!(acquired.is_some(), "lock {name} is not free");
        let released = self.call(&["EVAL", RELEASE, "1", &name, lease]).await?;
        released.map(drop).context("the lock was lost")
    }
}

impl Client {
    /// Sends a command. Returns the last value of the response, or `None` if that is null.
    async fn call(&mut self, words: &[&str]) -> Result<Option<String>> {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request += &format!("${}\r\n{word}\r\n", word.len());
        }
        self.socket.write_all(request.as_bytes()).await?;

        let (mut missing, mut last) = (1, None);
        while missing > 0 {
            let mut line = String::new();
            self.socket.read_line(&mut line).await?;
            missing -= 1;
            match line.trim_end().split_at_checked(1).context("Redis closed the connection")? {
                ("$" | "*", "-1") => last = None,
                ("+" | ":", value) => last = Some(value.to_owned()),
                ("*", count) => missing += count.parse::<usize>()?,
                ("$", length) => {
                    let mut value = vec![0; length.parse::<usize>()? + 2];
                    self.socket.read_exact(&mut value).await?;
                    last = Some(String::from_utf8(value)?);
                }
                _ => bail!("Redis responded with {line}"),
            }
        }
        Ok(last)
    }
}
