//! Replaces one learner after the other, as an autoscaling group does.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use crate::api::retry;
use crate::figures::Figure;
use crate::holder::Holder;
use crate::host::Host;
use crate::hosts::{Fleet, VOTERS};

/// Number of hosts that join. As many leave.
pub const JOINS: usize = 20;
const INTERVAL: Duration = Duration::from_secs(2);
/// Time in which the leader completes the records of the last hosts that have joined.
const SETTLE: Duration = Duration::from_secs(4);
const IDLE: Duration = Duration::from_secs(9);

/// Returns the share of a core that the leader uses while nothing happens.
pub async fn idle_load(fleet: &Fleet) -> Result<f64> {
    sleep(SETTLE).await;
    let leader = &fleet.hosts[fleet.leader().await?];
    let (started, cpu_seconds) = (Instant::now(), leader.cpu_seconds()?);
    sleep(IDLE).await;
    Ok((leader.cpu_seconds()? - cpu_seconds) / started.elapsed().as_secs_f64())
}

/// Kills the oldest learner and starts a new one at each interval, however long a join takes.
/// Returns when the new hosts hold their locks, and the killed ones are no longer members.
pub async fn replace_learners(fleet: &mut Fleet, idle_load: f64) -> Result<Vec<Figure>> {
    let size = fleet.hosts.len();
    let token = fleet.learner_token(JOINS).await?;
    let leader = fleet.leader().await?;
    let (started, cpu_seconds) = (Instant::now(), fleet.hosts[leader].cpu_seconds()?);

    let mut joining: JoinSet<Result<((Host, Holder), Duration)>> = JoinSet::new();
    let mut join_times = Vec::new();
    for round in 0..JOINS {
        sleep_until((started + INTERVAL * round as u32).into()).await;
        // Only a fleet with few learners runs out of old ones.
        if fleet.hosts.len() == VOTERS {
            let (member, time) = joining.join_next().await.context("no learner is left")???;
            fleet.push(member);
            join_times.push(time);
        }

        let (join, join_started) = (fleet.start_learner(&token)?, Instant::now());
        joining.spawn_local(async move { anyhow::Ok((join.await?, join_started.elapsed())) });
        fleet.kill_oldest_learner().await?;
    }
    for joined in joining.join_all().await {
        let (member, time) = joined?;
        fleet.push(member);
        join_times.push(time);
    }
    until_members(fleet, size).await?;

    ensure!(fleet.leader().await? == leader, "the leader has changed");
    let used = fleet.hosts[leader].cpu_seconds()? - cpu_seconds;
    let above_idle = used - idle_load * started.elapsed().as_secs_f64();
    join_times.sort();
    Ok(vec![
        Figure::new("CPU of the idle leader", "% core", 100.0 * idle_load),
        Figure::new("CPU time above that per join", "ms", 1e3 * above_idle / JOINS as f64),
        Figure::millis("time from start to lock, p50", join_times[JOINS / 2]),
        Figure::millis("time from start to lock, worst", join_times[JOINS - 1]),
    ])
}

async fn until_members(fleet: &Fleet, size: usize) -> Result<()> {
    retry(async || {
        // Listing hundreds of members at the usual pace would load the voter.
        sleep(Duration::from_millis(500)).await;
        let members = fleet.members().await?.members.len();
        ensure!(members == size, "the cluster has {members} members instead of {size}");
        Ok(())
    })
    .await
}
