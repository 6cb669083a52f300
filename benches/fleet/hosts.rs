//! Joins hosts to a cluster, restarts them, and checks that they still hold their locks.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::json;

use crate::api::retry;
use crate::holder::{Bind, Holder};
use crate::host::Host;

/// The first hosts are the voters.
pub const VOTERS: usize = 3;

/// The hosts of a cluster, and the lock holder on each of them.
pub struct Fleet {
    program: PathBuf,
    directory: PathBuf,
    bind: Bind,
    pub hosts: Vec<Host>,
    /// In the order of `hosts`.
    pub holders: Vec<Holder>,
}

#[derive(Deserialize)]
struct JoinToken {
    token: String,
}

#[derive(Deserialize)]
struct Lock {
    holders: Vec<LockHolder>,
}

#[derive(Deserialize)]
struct LockHolder {
    token: u64,
}

impl Fleet {
    /// Returns a fleet without hosts, whose files will be in `directory`.
    pub fn new(program: &Path, directory: &Path, bind: Bind) -> Self {
        let (program, directory) = (program.to_owned(), directory.to_owned());
        Self { program, directory, bind, hosts: Vec::new(), holders: Vec::new() }
    }

    /// Creates the cluster on the first host, and joins the other voters.
    pub async fn add_voters(&mut self) -> Result<()> {
        self.add_hosts(1, &["init"]).await?;
        for voter in 1..VOTERS {
            let token = self.join_token("voter", 1).await?;
            self.add_hosts(1, &["join", "--voter", &token]).await?;
            let host = &self.hosts[voter];
            retry(async || {
                ensure!(host.role().await? != "learner", "{} has not become a voter", host.name);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Returns a token that admits a number of hosts.
    pub async fn join_token(&self, role: &str, hosts: usize) -> Result<String> {
        let (target, body) = (format!("/v1/tokens?hosts={hosts}"), json!({ "role": role }));
        let mut api = self.hosts[0].api();
        let created: JoinToken =
            retry(async || api.json("POST", &target, &body.to_string()).await).await?;
        Ok(created.token)
    }

    /// Sets up `count` hosts at the same time with the command `setup`. Returns when they hold
    /// their locks.
    pub async fn add_hosts(&mut self, count: usize, setup: &[&str]) -> Result<()> {
        let added = self.hosts.len()..self.hosts.len() + count;
        for index in added.clone() {
            let mut host = Host::create(&self.program, &self.directory, index + 1)?;
            host.start_setup(setup)?;
            self.hosts.push(host);
        }
        self.start_after_exit(added.clone()).await?;
        for host in &self.hosts[added] {
            host.wait_until_ready().await?;
            let holder = retry(async || Holder::acquire(host, self.bind).await).await;
            self.holders.push(holder.with_context(|| format!("{} gets no lock", host.name))?);
        }
        Ok(())
    }

    /// Restarts some hosts at the same time. Returns when they are ready again.
    pub async fn restart(&mut self, hosts: Range<usize>) -> Result<()> {
        self.hosts[hosts.clone()].iter().try_for_each(Host::terminate)?;
        self.start_after_exit(hosts.clone()).await?;
        for host in &self.hosts[hosts] {
            host.wait_until_ready().await?;
        }
        Ok(())
    }

    async fn start_after_exit(&mut self, hosts: Range<usize>) -> Result<()> {
        for host in &mut self.hosts[hosts] {
            host.wait_for_exit().await?;
            host.start_daemon()?;
        }
        Ok(())
    }

    /// Returns the index of the leader.
    pub async fn leader(&self) -> Result<usize> {
        retry(async || {
            for (index, host) in self.hosts.iter().enumerate().take(VOTERS) {
                if host.role().await? == "leader" {
                    return Ok(index);
                }
            }
            bail!("the cluster has no leader")
        })
        .await
    }

    /// Describes each lock that was lost, according to its holder or to the cluster.
    pub async fn losses(&self) -> Result<Vec<String>> {
        let mut api = self.hosts[0].api();
        let mut losses = Vec::new();
        for holder in &self.holders {
            let lock: Lock = api.json("GET", &format!("/v1/locks/{}", holder.lock), "").await?;
            let tokens: Vec<u64> = lock.holders.iter().map(|holder| holder.token).collect();
            let mut reasons = Vec::from_iter(holder.loss());
            if tokens != [holder.token] {
                reasons.push(format!("the lock has the tokens {tokens:?}, not {}", holder.token));
            }
            if !reasons.is_empty() {
                losses.push(format!("{}: {}", holder.lock, reasons.join("; ")));
            }
        }
        Ok(losses)
    }
}
