//! Joins, restarts and removes the hosts of a cluster, and checks that they keep their locks.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use serde::Deserialize;
use serde_json::json;

use crate::api::retry;
use crate::holder::{Bind, Holder, TTL};
use crate::host::Host;
use crate::http1::Http;

/// The first hosts are the voters.
pub const VOTERS: usize = 3;

/// The silence after which an ephemeral learner is removed. A restart must fit into it.
const EPHEMERAL: &str = "10s";

/// How learners join and leave.
#[derive(Clone, Copy, ValueEnum)]
pub enum Learners {
    /// They have a `token_file`, and the leader removes them when they stay silent
    Ephemeral,
    /// They run `quorumd join`, and are removed through the API
    Permanent,
}

/// The hosts of a cluster, and the lock holder on each of them.
pub struct Fleet {
    program: PathBuf,
    directory: PathBuf,
    bind: Bind,
    learners: Learners,
    /// Number of hosts so far, including those that have left.
    hosts_created: usize,
    pub hosts: Vec<Host>,
    /// In the order of `hosts`.
    pub holders: Vec<Holder>,
    /// The leases that hosts had lost before they left.
    former_losses: Vec<String>,
    /// The least time left on the hosts that have left since [`Fleet::take_least_time_left`].
    former_time_left: Duration,
}

/// The members of the cluster, as a voter lists them.
#[derive(Deserialize)]
pub struct Members {
    pub members: Vec<Member>,
    index: u64,
}

#[derive(Deserialize)]
pub struct Member {
    name: String,
    role: String,
}

#[derive(Deserialize)]
struct ChangeProgress {
    state: String,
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
    pub fn new(program: &Path, directory: &Path, bind: Bind, learners: Learners) -> Self {
        Self {
            program: program.to_owned(),
            directory: directory.to_owned(),
            bind,
            learners,
            hosts_created: 0,
            hosts: Vec::new(),
            holders: Vec::new(),
            former_losses: Vec::new(),
            former_time_left: TTL,
        }
    }

    /// Creates the cluster on the first host, and joins the other voters.
    pub async fn add_voters(&mut self) -> Result<()> {
        self.add_voter(&["init"], None).await?;
        for _ in 1..VOTERS {
            let token = self.create_token("voter", "hosts=1").await?;
            self.add_voter(&["join", "--voter"], Some(&token)).await?;
        }
        Ok(())
    }

    async fn add_voter(&mut self, setup: &[&str], token: Option<&str>) -> Result<()> {
        let mut host = self.create_host()?;
        host.start_setup(setup, token)?;
        host.start_after_exit().await?;
        let holder = hold_lock(&host, self.bind).await?;
        retry(async || {
            ensure!(host.role().await? != "learner", "{} has not become a voter", host.name);
            Ok(())
        })
        .await?;
        self.push((host, holder));
        Ok(())
    }

    /// Returns a token that admits at least this number of learners.
    pub async fn learner_token(&self, hosts: usize) -> Result<String> {
        let query = match self.learners {
            Learners::Ephemeral => format!("ephemeral={EPHEMERAL}"),
            Learners::Permanent => format!("hosts={hosts}"),
        };
        self.create_token("learner", &query).await
    }

    async fn create_token(&self, role: &str, query: &str) -> Result<String> {
        let (target, body) = (format!("/v1/tokens?{query}"), json!({ "role": role }));
        let mut api = self.hosts[0].api();
        let created: JoinToken =
            retry(async || api.json("POST", &target, &body.to_string()).await).await?;
        Ok(created.token)
    }

    /// Starts `count` learners at the same time. Returns when they hold their locks.
    pub async fn add_learners(&mut self, count: usize, token: &str) -> Result<()> {
        let hosts = (0..count).map(|_| self.set_up_learner(token));
        let mut hosts = hosts.collect::<Result<Vec<Host>>>()?;
        for host in &mut hosts {
            host.start_after_exit().await?;
        }
        for host in hosts {
            let holder = hold_lock(&host, self.bind).await?;
            self.push((host, holder));
        }
        Ok(())
    }

    /// Sets up a learner. The returned future starts it, and ends when it holds its lock.
    pub fn start_learner(
        &mut self,
        token: &str,
    ) -> Result<impl Future<Output = Result<(Host, Holder)>> + use<>> {
        let (mut host, bind) = (self.set_up_learner(token)?, self.bind);
        Ok(async move {
            host.start_after_exit().await?;
            let holder = hold_lock(&host, bind).await?;
            anyhow::Ok((host, holder))
        })
    }

    fn set_up_learner(&mut self, token: &str) -> Result<Host> {
        let mut host = self.create_host()?;
        match self.learners {
            Learners::Ephemeral => host.configure_with_token(token)?,
            Learners::Permanent => host.start_setup(&["join"], Some(token))?,
        }
        Ok(host)
    }

    fn create_host(&mut self) -> Result<Host> {
        self.hosts_created += 1;
        Host::create(&self.program, &self.directory, self.hosts_created)
    }

    /// Adds a host that has joined.
    pub fn push(&mut self, (host, holder): (Host, Holder)) {
        self.hosts.push(host);
        self.holders.push(holder);
    }

    /// Kills the learner that has joined first, and has it removed from the cluster.
    pub async fn kill_oldest_learner(&mut self) -> Result<()> {
        let (mut host, holder) = (self.hosts.remove(VOTERS), self.holders.remove(VOTERS));
        self.former_losses.extend(holder.loss().map(|loss| format!("{}: {loss}", holder.lock)));
        self.former_time_left = self.former_time_left.min(holder.take_least_time_left());
        host.kill()?;

        match self.learners {
            Learners::Ephemeral => Ok(()),
            Learners::Permanent => retry(async || self.remove_member(&host.name).await).await,
        }
    }

    async fn remove_member(&self, name: &str) -> Result<()> {
        let Members { members, index } = self.members().await?;
        let staying = |role: &str| -> Vec<String> {
            let staying = members.iter().filter(|it| it.role == role && it.name != name);
            staying.map(|it| it.name.clone()).collect()
        };
        let body =
            json!({ "voters": staying("voter"), "learners": staying("learner"), "index": index });

        let mut change = Http::connect(&self.hosts[0].socket()).await?;
        let head = change.begin("PUT", "/v1/members", body.to_string().as_bytes()).await?;
        ensure!(head.status == 200, "the removal of {name} has the status {}", head.status);
        while serde_json::from_slice::<ChangeProgress>(&change.line().await?)?.state != "done" {}
        Ok(())
    }

    pub async fn members(&self) -> Result<Members> {
        self.hosts[0].api().json("GET", "/v1/members", "").await
    }

    /// Restarts some hosts at the same time. Returns when they are ready again.
    pub async fn restart(&mut self, hosts: Range<usize>) -> Result<()> {
        self.hosts[hosts.clone()].iter().try_for_each(Host::terminate)?;
        for host in &mut self.hosts[hosts.clone()] {
            host.start_after_exit().await?;
        }
        for host in &self.hosts[hosts] {
            host.wait_until_ready().await?;
        }
        Ok(())
    }

    /// Returns how close any lease has come to its end since the last call.
    pub fn take_least_time_left(&mut self) -> Duration {
        let former = std::mem::replace(&mut self.former_time_left, TTL);
        self.holders.iter().map(Holder::take_least_time_left).fold(former, Duration::min)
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
        let mut losses = self.former_losses.clone();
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

/// Waits until a host that was just started is ready, and acquires its lock.
async fn hold_lock(host: &Host, bind: Bind) -> Result<Holder> {
    host.wait_until_ready().await?;
    let holder = retry(async || Holder::acquire(host, bind).await).await;
    holder.with_context(|| format!("{} gets no lock", host.name))
}
