//! Takes a fleet through the phases of a run.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use tokio::time::{sleep, sleep_until};

use crate::churn;
use crate::figures::{Column, Figure};
use crate::holder::TTL;
use crate::hosts::{Fleet, VOTERS};
use crate::meter::{Events, Meter};
use crate::watchers::{Watchers, change_key};

/// Number of learners that join or restart at the same time.
const BATCH: usize = 10;
/// Longer than the 10 s for which a planned restart protects a lease, so that a lease that nobody
/// renews after the last restart runs out before the final check.
const IDLE: Duration = Duration::from_secs(15);
const CHANGES: usize = 40;
const CHANGE_INTERVAL: Duration = Duration::from_millis(500);

/// What can happen after the hosts have joined.
#[derive(Clone, Copy, ValueEnum)]
pub enum Phase {
    /// Nothing
    Idle,
    /// A key that all hosts watch changes twice a second
    Changes,
    /// One learner leaves and one joins every 2 s
    Churn,
    /// The leader is killed
    LeaderFailure,
    /// All hosts restart
    Restarts,
}

/// Joins the hosts, runs the phases in their order, and adds all figures to `column`.
pub async fn run(phases: &[Phase], fleet: &mut Fleet, column: &mut Column) -> Result<()> {
    let size = column.hosts;
    let join = async |fleet: &mut Fleet| join_learners(fleet, size).await;
    fleet.add_voters().await?;
    measure("joining", Events(size - VOTERS, "join"), fleet, column, join).await?;

    for &phase in phases {
        run_phase(phase, fleet, column).await?;
    }
    Ok(())
}

async fn run_phase(phase: Phase, fleet: &mut Fleet, column: &mut Column) -> Result<()> {
    let seconds = Events(IDLE.as_secs() as usize, "second");
    match phase {
        Phase::Idle => measure("idle", seconds, fleet, column, idle).await,
        Phase::Changes => {
            measure("changes", Events(CHANGES, "change"), fleet, column, change_configuration).await
        }
        Phase::Churn => {
            let idle_load = churn::idle_load(fleet).await?;
            let replace = async |fleet: &mut Fleet| churn::replace_learners(fleet, idle_load).await;
            measure("churn", Events(churn::JOINS, "join"), fleet, column, replace).await
        }
        Phase::LeaderFailure => {
            measure("leader failure", Events(1, "failure"), fleet, column, kill_leader).await
        }
        Phase::Restarts => {
            let learners = Events(column.hosts - VOTERS, "restart");
            measure("restart of learners", learners, fleet, column, restart_learners).await?;
            let voters = Events(VOTERS, "restart");
            measure("restart of voters", voters, fleet, column, restart_voters).await?;
            measure("idle again", seconds, fleet, column, idle).await
        }
    }
}

/// Runs one phase, which returns the figures that only it has.
async fn measure(
    name: &str,
    events: Events,
    fleet: &mut Fleet,
    column: &mut Column,
    phase: impl AsyncFnOnce(&mut Fleet) -> Result<Vec<Figure>>,
) -> Result<()> {
    eprintln!("{} hosts: {name}", column.hosts);
    let meter = Meter::start(fleet)?;
    let result = phase(fleet).await;
    report_losses(fleet);
    let own_figures = result.with_context(|| format!("in the phase \"{name}\""))?;
    column.add(name, meter.stop(fleet, events).await?);
    column.add(name, own_figures);
    Ok(())
}

fn report_losses(fleet: &Fleet) {
    let mut losses = fleet.holders.iter().filter_map(|holder| Some((&holder.lock, holder.loss()?)));
    if let Some((host, loss)) = losses.next() {
        eprintln!("  leases lost so far: {}; on {host} {loss}", 1 + losses.count());
    }
}

async fn join_learners(fleet: &mut Fleet, size: usize) -> Result<Vec<Figure>> {
    let token = fleet.learner_token(size - VOTERS).await?;
    for batch in learner_batches(size) {
        fleet.add_learners(batch.len(), &token).await?;
    }
    Ok(Vec::new())
}

async fn idle(_: &mut Fleet) -> Result<Vec<Figure>> {
    sleep(IDLE).await;
    Ok(Vec::new())
}

/// Writes a key on a learner, and measures from the request until the last host has the change.
async fn change_configuration(fleet: &mut Fleet) -> Result<Vec<Figure>> {
    let mut watchers = Watchers::open(&fleet.hosts).await?;
    let mut times = Vec::new();
    for _ in 0..CHANGES {
        let sent = Instant::now();
        change_key(&fleet.hosts[VOTERS]).await?;
        times.push(watchers.last_arrival().await? - sent);
        sleep_until((sent + CHANGE_INTERVAL).into()).await;
    }
    times.sort();
    Ok(vec![
        Figure::millis("time to the last host, p50", times[times.len() / 2]),
        Figure::millis("time to the last host, worst", times[times.len() - 1]),
    ])
}

/// Kills the leader and writes a key at once. Starts the killed daemon again as soon as the next
/// leader has committed the write, which must be in time for the lease of its host.
async fn kill_leader(fleet: &mut Fleet) -> Result<Vec<Figure>> {
    let leader = fleet.leader().await?;
    let survivors = fleet.hosts[..leader].iter().chain(&fleet.hosts[leader + 1..]);
    let mut watchers = Watchers::open(survivors).await?;
    let killed = Instant::now();
    fleet.hosts[leader].kill()?;
    change_key(&fleet.hosts[VOTERS]).await?;
    let written = killed.elapsed();
    fleet.hosts[leader].start_daemon()?;
    let arrived = watchers.last_arrival().await? - killed;
    fleet.hosts[leader].wait_until_ready().await?;
    // A lease that is not renewed after the failure runs out within this phase.
    sleep(TTL).await;
    // Taking this figure leaves only the other hosts in the least time left of the phase.
    let time_left = fleet.holders[leader].take_least_time_left();
    Ok(vec![
        Figure::millis("least time left on the killed host", time_left),
        Figure::millis("time to the next write", written),
        Figure::millis("time to the last host", arrived),
    ])
}

async fn restart_learners(fleet: &mut Fleet) -> Result<Vec<Figure>> {
    for batch in learner_batches(fleet.hosts.len()) {
        fleet.restart(batch).await?;
    }
    Ok(Vec::new())
}

/// Restarts one voter after the other, the leader last.
async fn restart_voters(fleet: &mut Fleet) -> Result<Vec<Figure>> {
    let leader = fleet.leader().await?;
    for voter in (1..=VOTERS).map(|step| (leader + step) % VOTERS) {
        fleet.restart(voter..voter + 1).await?;
    }
    Ok(Vec::new())
}

fn learner_batches(size: usize) -> impl Iterator<Item = Range<usize>> {
    (VOTERS..size).step_by(BATCH).map(move |first| first..size.min(first + BATCH))
}
