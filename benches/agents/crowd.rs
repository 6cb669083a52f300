//! Takes many agents through changes of a prefix, the death of the Raft leader, and their restart.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::time::sleep;

use crate::api::retry;
use crate::callers::{Callers, PREFIX};
use crate::figures::{Column, Figure};
use crate::host::Host;
use crate::voters::Voters;
use crate::{median_and_worst, shard};

const KEYS: usize = 10;
const VALUE_BYTES: usize = 100;
const CHANGES: usize = 15;
const CHANGE_PAUSE: Duration = Duration::from_secs(1);
const QUIET_TIME: Duration = Duration::from_secs(5);
/// Longer than a candidate's lease, so that a token which a fault has cost is seen to be lost.
const AFTERMATH: Duration = Duration::from_secs(15);

pub async fn run(voters: &mut Voters, agents: usize, column: &mut Column) -> Result<()> {
    for key in 0..KEYS {
        change(&voters.hosts[0], key).await?;
    }
    // Each agent is connected to one voter, so the growth of all three is that of all agents.
    let empty_mb = voters.total(Host::resident_mb)?;
    let memory = |voters: &Voters| {
        let grown_kb = 1e3 * (voters.total(Host::resident_mb)? - empty_mb);
        anyhow::Ok(Figure::new("members' memory per agent", "kB", grown_kb / agents as f64))
    };

    let began = Instant::now();
    let mut shards = shard::start_all(&voters.directory, agents)?;
    let callers = Callers::start(&voters.directory, agents);
    let served = until_all_served(&voters.hosts[0], &callers, began).await;
    shards.require_running()?;
    column.add("start", vec![served?]);
    callers.take_trouble();

    let term = voters.term().await?;
    let cpu_before = voters.total(Host::cpu_seconds)?;
    sleep(QUIET_TIME).await;
    let cores = (voters.total(Host::cpu_seconds)? - cpu_before) / QUIET_TIME.as_secs_f64();
    let cpu = Figure::new("CPU of all members", "% core", 100.0 * cores);
    column.add("only steps", vec![cpu, memory(voters)?]);

    column.add("changes", changes(voters, &callers).await?);
    column.add("changes", vec![memory(voters)?]);
    column.add("changes", trouble(voters, &callers, term).await?);

    let phase = "Raft leader killed";
    let term = voters.term().await?;
    let victim = voters.find("leader").await?;
    let began = Instant::now();
    voters.hosts[victim].kill()?;
    let survivor = &voters.hosts[(victim + 1) % 3];
    column.add(phase, vec![until_all_served(survivor, &callers, began).await?]);
    sleep(AFTERMATH).await;
    voters.hosts[victim].start_daemon()?;
    voters.hosts[victim].wait_until_ready().await?;
    column.add(phase, trouble(voters, &callers, term).await?);

    let phase = "all agents killed and started";
    let term = voters.term().await?;
    let began = Instant::now();
    shards.restart()?;
    column.add(phase, vec![until_all_served(&voters.hosts[0], &callers, began).await?]);
    sleep(AFTERMATH).await;
    column.add(phase, vec![memory(voters)?]);
    column.add(phase, trouble(voters, &callers, term).await?);
    shards.require_running()
}

/// Writes a key of the prefix, and returns the revision.
async fn change(host: &Host, key: usize) -> Result<u64> {
    let value = format!("{:VALUE_BYTES$}", quorumd::support::os::random_u64());
    let written: Value = host.api().json("PUT", &format!("/v1/kv/{PREFIX}{key}"), &value).await?;
    written["revision"].as_u64().context("the response has no revision")
}

async fn changes(voters: &Voters, callers: &Callers) -> Result<Vec<Figure>> {
    let mut times = Vec::new();
    for number in 0..CHANGES {
        sleep(CHANGE_PAUSE).await;
        let sent = Instant::now();
        let revision = change(&voters.hosts[number % 3], number % KEYS).await?;
        times.push(callers.last_arrival(revision).await? - sent);
    }

    let (median, worst) = median_and_worst(times);
    Ok(vec![
        Figure::millis("from a write to the last agent's caller, median", median),
        Figure::millis(&format!("the same, worst of {CHANGES}"), worst),
    ])
}

/// Waits until a new change has reached all followers, and all candidates are served.
async fn until_all_served(writer: &Host, callers: &Callers, began: Instant) -> Result<Figure> {
    let revision = retry(async || change(writer, 0).await).await?;
    callers.until_served(Instant::now()).await?;
    callers.last_arrival(revision).await?;
    Ok(Figure::new("until all callers are served", "s", began.elapsed().as_secs_f64()))
}

/// Ends a phase that has begun in this term.
async fn trouble(voters: &Voters, callers: &Callers, term: u64) -> Result<Vec<Figure>> {
    callers.until_served(Instant::now()).await?;
    let trouble = callers.take_trouble();
    Ok(vec![
        Figure::new("leaders that lost their token", "", trouble.lost_tokens as f64),
        Figure::millis("longest time between two steps", trouble.longest_gap),
        Figure::new("failed requests", "", trouble.errors as f64),
        Figure::new("Raft elections", "", (voters.term().await? - term) as f64),
    ])
}
