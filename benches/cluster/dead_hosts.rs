//! Lets the host of an election's leader vanish, and measures when a standby on another host leads.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use crate::report::table;
use crate::results::Series;
use crate::scenario::{LEASE_TTL, leader};
use crate::service::{Cluster, Session, Terms};
use crate::site::{MEMBERS, remote_host_of};
use crate::system::{Running, Start, System, Turn};

/// Largest number of clusters at once. Each loses one host, and they mostly wait.
pub const BATCH: usize = 15;
/// Time for the standbys to join their queues.
const QUEUE_TIME: Duration = Duration::from_secs(1);
/// The deaths are spread evenly over this time, a multiple of the time between two renewals.
const SPREAD: Duration = Duration::from_secs(2);
const TAKEOVER_MAX: Duration = Duration::from_secs(30);

/// The shortest lease of both systems. etcd raises a shorter one to this, and has no steps.
const SHORTEST: Terms = Terms { step: Duration::from_secs(1), ttl: Some(Duration::from_secs(2)) };
/// A dying host of quorumd also leads an election with these terms.
const SHORT: Terms = Terms { step: Duration::from_secs(2), ttl: Some(Duration::from_secs(3)) };

/// What runs on the dying host, beside the program that leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Victim {
    /// An agent for quorumd, and nothing for its peers.
    Agent,
    Follower,
    RaftLeader,
}

pub const VICTIMS: [(Victim, &str); 3] = [
    (Victim::Agent, "no member"),
    (Victim::Follower, "a follower"),
    (Victim::RaftLeader, "the Raft leader"),
];

/// The times from a death to the takeover, by system and TTL.
pub type Takeovers = BTreeMap<(System, Duration), BTreeMap<Victim, Vec<Duration>>>;

/// Kills one host for each phase, which is a part of [`SPREAD`]. Adds the results to `takeovers`.
pub async fn measure<C: Cluster>(
    turn: &Turn<'_>,
    start: Start<C>,
    victim: Victim,
    phases: &[f64],
    takeovers: &mut Takeovers,
) -> Result<()> {
    let hosts = if victim == Victim::Agent { remote_host_of(1, MEMBERS) + 1 } else { MEMBERS };
    let clusters = turn.start_all(start, phases.len(), hosts).await?;
    // Stopping a cluster blocks, so none is dropped while others are timed.
    let clusters = Vec::from_iter(clusters.into_iter().map(Rc::new));
    let elections: &[Terms] =
        if turn.system == System::Etcd { &[SHORTEST] } else { &[SHORTEST, SHORT] };

    let mut rounds = JoinSet::new();
    for (running, &phase) in clusters.iter().cloned().zip(phases) {
        rounds.spawn_local(async move { round(&running, victim, elections, phase).await });
    }
    for round in rounds.join_all().await {
        for (ttl, took) in round.with_context(|| format!("{victim:?}"))? {
            takeovers.entry((turn.system, ttl)).or_default().entry(victim).or_default().push(took);
        }
    }
    Ok(())
}

/// Returns the TTL of each election, with the time of its takeover.
async fn round<C: Cluster>(
    Running { cluster, site }: &Running<C>,
    victim: Victim,
    elections: &[Terms],
    phase: f64,
) -> Result<Vec<(Duration, Duration)>> {
    let raft_leader = leader(cluster).await?;
    let [follower, other] = [1, 2].map(|offset| (raft_leader + offset) % MEMBERS);
    let (dying, surviving) = match victim {
        Victim::Agent => (remote_host_of(0, MEMBERS), remote_host_of(1, MEMBERS)),
        Victim::Follower => (follower, other),
        Victim::RaftLeader => (raft_leader, other),
    };

    let (mut leaders, mut standbys) = (JoinSet::new(), JoinSet::new());
    for &terms in elections {
        let ttl = terms.ttl.context("the election has no TTL")?;
        let name = format!("bench-{}", ttl.as_secs());
        let mut session = cluster.session(dying).await?;
        let lease = session.grant(ttl).await?;
        session.lead(&name, terms, &lease).await?;
        leaders.spawn_local(keep_leading(session, name.clone(), terms, lease, ttl));

        // A peer's standby has a long lease, so that it cannot lose its rank in a Raft election.
        let mut session = cluster.session(surviving).await?;
        let lease = session.grant(LEASE_TTL).await?;
        standbys.spawn_local(async move {
            session.lead(&name, terms, &lease).await?;
            anyhow::Ok((ttl, Instant::now()))
        });
    }
    sleep(QUEUE_TIME + SPREAD.mul_f64(phase)).await;
    if let Some(ended) = leaders.try_join_next() {
        bail!("a leader has failed on a living host: {ended:?}");
    }

    let died = Instant::now();
    site.zones()?.unplug(dying);
    drop(leaders);
    let granted = timeout(TAKEOVER_MAX, standbys.join_all()).await.context("nobody took over")?;
    let takeover = |granted: Result<(Duration, Instant)>| {
        let (ttl, granted) = granted?;
        ensure!(died < granted, "a standby has taken over from a living leader");
        Ok((ttl, granted - died))
    };
    granted.into_iter().map(takeover).collect()
}

/// Renews after each third of the TTL, as etcd's own client does.
async fn keep_leading<S: Session>(
    mut session: S,
    name: String,
    terms: Terms,
    lease: String,
    ttl: Duration,
) -> Result<Infallible> {
    let mut ticks = interval(ttl / 3);
    loop {
        ticks.tick().await;
        session.keep_leading(&name, terms, &lease).await?;
    }
}

/// Returns a Markdown table with a line for each kind of host.
pub fn report(takeovers: &Takeovers) -> String {
    let column =
        |(system, ttl): &(System, Duration)| format!("{}, TTL {} s", system.name(), ttl.as_secs());
    let mut headers = vec!["the dead host ran".to_owned(), "hosts".to_owned()];
    headers.extend(takeovers.keys().map(column));
    let line = |(victim, name): (Victim, &str)| {
        let columns = || takeovers.values().map(|times| &times[&victim]);
        let hosts = columns().map(Vec::len).min().unwrap_or(0);
        let cells =
            columns().map(|times| Series::seconds(times.iter().copied()).median_and_worst());
        [name.to_owned(), hosts.to_string()].into_iter().chain(cells).collect()
    };
    table(&headers, &VICTIMS.map(line))
}
