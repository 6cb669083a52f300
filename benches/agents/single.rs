//! Measures one `quorumd agent`: its start, its memory, and what it adds to the time of a lock.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::api::Api;
use crate::etcd::Etcd;
use crate::figures::Figure;
use crate::median_and_worst;
use crate::servers::Servers;
use crate::voters::{TOKEN, Voters};

const STARTS: usize = 15;
const START_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIME: Duration = Duration::from_secs(10);
/// The clients take turns, so that a slow moment of the machine affects all of them.
const TURNS: usize = 10;
const RATE_TURNS: usize = 3;
const TURN_TIME: Duration = Duration::from_millis(500);

pub struct Agent {
    pub process: Servers,
    pub socket: PathBuf,
}

#[derive(Deserialize)]
struct Held {
    token: u64,
}

impl Agent {
    /// Starts an agent, and returns after a linearizable read from this member.
    pub async fn start(voters: &Voters, member: usize) -> Result<Self> {
        let directory = voters.directory.join(format!("pod{member}"));
        fs::create_dir_all(&directory)?;
        let socket = directory.join("agent.sock");
        let mut command = Command::new(&voters.program);
        command.args(["agent", "--name", "pod", "--members", &voters.addresses[member]]);
        command.arg("--token-file").arg(voters.directory.join(TOKEN)).arg("--socket").arg(&socket);
        let process = Servers::start([command], &directory)?;

        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = Api::new(&socket).call("GET", "/v1/kv?prefix=app/", "").await {
            process.require_running()?;
            if Instant::now() > deadline {
                return Err(error);
            }
            sleep(Duration::from_millis(1)).await;
        }
        Ok(Self { process, socket })
    }
}

pub async fn idle(voters: &Voters) -> Result<Vec<Figure>> {
    let agent = Agent::start(voters, 0).await?;
    sleep(IDLE_TIME).await;
    let counters = fs::read_to_string(format!("/proc/{}/smaps_rollup", agent.process.pids()[0]))?;
    drop(agent);
    let megabytes = |name: &str| {
        let line = counters.lines().find_map(|line| line.strip_prefix(name));
        let kib: f64 = line.context("no such counter")?.trim_end_matches("kB").trim().parse()?;
        anyhow::Ok(kib * 1024.0 / 1e6)
    };

    let mut times = Vec::new();
    for start in 0..STARTS {
        let began = Instant::now();
        let _agent = Agent::start(voters, start % 3).await?;
        times.push(began.elapsed());
    }

    let (median, worst) = median_and_worst(times);
    Ok(vec![
        Figure::new("private (anonymous) memory when idle", "MB", megabytes("Anonymous:")?),
        Figure::new("resident memory, with the program's code", "MB", megabytes("Rss:")?),
        Figure::millis("from its start to the first read, median", median),
        Figure::millis(&format!("the same, worst of {STARTS}"), worst),
    ])
}

/// All clients use a follower, as two of three agents do.
pub async fn lock(voters: &Voters, etcd: Option<&Path>) -> Result<Vec<Figure>> {
    let follower = voters.find("follower").await?;
    let agent = Agent::start(voters, follower).await?;
    let mut local = voters.hosts[follower].api();
    let mut remote = Api::new(&agent.socket);
    let mut etcd = match etcd {
        Some(program) => Some(Etcd::start(program, &voters.directory.join("etcd")).await?),
        None => None,
    };

    let (mut at_follower, mut at_agent, mut at_etcd) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..TURNS {
        at_follower.extend(turn(async || lock_and_release(&mut local, "order", "").await).await?);
        at_agent.extend(turn(async || lock_and_release(&mut remote, "order", "").await).await?);
        if let Some(etcd) = &mut etcd {
            at_etcd.extend(turn(async || etcd.lock_and_release().await).await?);
        }
    }

    let median = |times| median_and_worst(times).0;
    let (at_follower, at_agent) = (median(at_follower), median(at_agent));
    let mut figures = vec![
        Figure::millis("at a follower, median", at_follower),
        Figure::millis("through an agent of that follower", at_agent),
        Figure::new("agent / follower", "", at_agent.div_duration_f64(at_follower)),
    ];
    figures.extend(etcd.map(|_| Figure::millis("at a follower of etcd, TLS", median(at_etcd))));
    Ok(figures)
}

/// Each client has a lock of its own. With `pid`, the sidecar must also watch a process.
pub async fn rates(voters: &Voters) -> Result<Vec<Figure>> {
    let follower = voters.find("follower").await?;
    let agent = Agent::start(voters, follower).await?;
    let sidecars = [("a follower", &voters.hosts[follower].socket()), ("its agent", &agent.socket)];
    let pid = format!("&pid={}", std::process::id());

    let mut figures = Vec::new();
    for (clients, more, label) in [
        (1, "", "1 client"),
        (32, "", "32 clients"),
        (1, &pid, "1 client with pid"),
        (32, &pid, "32 clients with pid"),
    ] {
        for (sidecar, socket) in sidecars {
            let mut times = Vec::new();
            for _ in 0..RATE_TURNS {
                times.push(time_per_lock(socket, clients, more).await?);
            }
            let rate = median_and_worst(times).0.as_secs_f64().recip();
            figures.push(Figure::new(&format!("{label}, at {sidecar}"), "1/s", rate));
        }
    }
    Ok(figures)
}

async fn time_per_lock(socket: &Path, clients: usize, more: &str) -> Result<Duration> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let (mut api, name, more) = (Api::new(socket), format!("order-{client}"), more.to_owned());
        tasks.spawn_local(turn(async move || lock_and_release(&mut api, &name, &more).await));
    }
    let mut locks = 0;
    for times in tasks.join_all().await {
        locks += u32::try_from(times?.len())?;
    }
    Ok(began.elapsed() / locks)
}

async fn turn(mut operation: impl AsyncFnMut() -> Result<()>) -> Result<Vec<Duration>> {
    let end = Instant::now() + TURN_TIME;
    let mut times = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        operation().await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

async fn lock_and_release(api: &mut Api, name: &str, more: &str) -> Result<()> {
    let target = format!("/v1/locks/{name}?for=5s&wait=1m{more}");
    let Held { token } = api.json("POST", &target, "").await?;
    api.call("DELETE", &format!("/v1/locks/{name}?token={token}"), "").await.map(drop)
}
