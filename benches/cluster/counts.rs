//! Counts the round trips and the serial fsyncs of each operation, from its time with long delays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::report::table;
use crate::scenario::{LEASE_TTL, VALUE, leader};
use crate::service::{Cluster, Session, Terms};
use crate::site::{MEMBERS, remote_host_of};
use crate::system::{Start, System, Turn};
use crate::zones::delays::{Delays, Timing, count};

/// No delays, slow links and slow disks. The delays are so long that processors hardly matter.
const PASSES: [Delays; 3] = [Delays::millis(0, 0), Delays::millis(40, 0), Delays::millis(0, 30)];
/// Time after which earlier requests occupy no disk or link. etcd commits within 100 ms.
const SETTLE_TIME: Duration = Duration::from_millis(250);
/// Times for which a waiter waits, including the time to join the queue.
const SHORT_HOLD: Duration = Duration::from_millis(300);
const LONG_HOLD: Duration = Duration::from_millis(600);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
const TERMS: Terms = Terms { step: Duration::from_secs(5), ttl: None };

const PLACES: [&str; 4] = ["leader", "follower", "agent of the leader", "agent of a follower"];
const OPERATIONS: [(Operation, &str); 8] = [
    (Operation::Put, "put"),
    (Operation::Get, "get"),
    (Operation::Watch, "write until a watcher has it"),
    (Operation::Lock, "lock and release"),
    (Operation::HandOver(SHORT_HOLD), "hand-over after a short hold"),
    (Operation::HandOver(LONG_HOLD), "hand-over after a long hold"),
    (Operation::Campaign, "become the leader"),
    (Operation::Renew, "stay the leader"),
];

#[derive(Clone, Copy, Debug)]
enum Operation {
    Put,
    Get,
    Watch,
    Lock,
    HandOver(Duration),
    Campaign,
    Renew,
}

/// The timings of one place: for each of [`PASSES`], one for each of [`OPERATIONS`].
pub type Passes = [Vec<Timing>; 3];

/// Returns the timings of each of [`PLACES`]. Each has its own cluster, so they can overlap.
pub async fn measure<C: Cluster>(
    turn: &Turn<'_>,
    start: Start<C>,
    runs: u32,
) -> Result<Vec<Passes>> {
    let mut clusters = turn.start_all(start, PLACES.len(), 2 * MEMBERS).await?;
    let mut leaders = Vec::new();
    for running in &clusters {
        leaders.push(leader(&running.cluster).await?);
    }

    let mut places = vec![Passes::default(); PLACES.len()];
    for (pass, requested) in PASSES.into_iter().enumerate() {
        eprintln!("  {requested}");
        let measured = clusters.iter_mut().map(|running| running.site.set_delays(requested));
        let measured = measured.collect::<Result<Vec<_>>>()?;
        for (operation, _) in OPERATIONS {
            // Background work only adds time, so the fastest run counts.
            let mut fastest = [Duration::MAX; PLACES.len()];
            for _ in 0..runs {
                let mut tasks = JoinSet::new();
                for (place, (running, &leader)) in clusters.iter().zip(&leaders).enumerate() {
                    let follower = (leader + 1) % 3;
                    let nodes = [
                        leader,
                        follower,
                        remote_host_of(leader, MEMBERS),
                        remote_host_of(follower, MEMBERS),
                    ];
                    let own = running.cluster.session(nodes[place]).await?;
                    let other = running.cluster.session(nodes[place]).await?;
                    let timed = timeout(OPERATION_TIMEOUT, operation.time(own, other));
                    tasks.spawn_local(async move { (place, timed.await) });
                }
                for (place, took) in tasks.join_all().await {
                    let took = took.map_err(anyhow::Error::from).flatten();
                    let took = took.with_context(|| format!("{operation:?}, {}", PLACES[place]))?;
                    fastest[place] = fastest[place].min(took);
                }
            }
            for ((passes, took), &delays) in places.iter_mut().zip(fastest).zip(&measured) {
                passes[pass].push(Timing { took, delays });
            }
        }
    }

    for (running, first) in clusters.iter().zip(leaders) {
        let is_same = leader(&running.cluster).await? == first;
        ensure!(is_same, "a cluster has changed its leader, so the counts would be wrong");
    }
    Ok(places)
}

impl Operation {
    /// Returns the time of one operation. Both clients are on the same host.
    async fn time<S: Session>(self, mut own: S, mut other: S) -> Result<Duration> {
        // The lease makes the name unique.
        let lease = own.grant(LEASE_TTL).await?;
        let name = format!("bench-{lease}");
        match self {
            Self::Get | Self::Watch => other.put(&name, &VALUE).await?,
            Self::HandOver(hold) => return hand_over(own, other, &name, &lease, hold).await,
            Self::Renew => own.lead(&name, TERMS, &lease).await?,
            Self::Put | Self::Lock | Self::Campaign => {}
        }
        if let Self::Watch = self {
            other.watch(&name).await?;
        }
        sleep(SETTLE_TIME).await;

        let began = Instant::now();
        match self {
            Self::Put => own.put(&name, &VALUE).await?,
            Self::Get => own.get(&name).await?,
            Self::Watch => return until(other.event(), own.put(&name, &VALUE)).await,
            Self::Lock => own.lock_and_release(&name, &lease).await?,
            Self::Campaign => own.lead(&name, TERMS, &lease).await?,
            Self::Renew => own.keep_leading(&name, TERMS, &lease).await?,
            Self::HandOver(_) => unreachable!("it has returned above"),
        }
        Ok(began.elapsed())
    }
}

async fn hand_over<S: Session>(
    mut holder: S,
    mut waiter: S,
    name: &str,
    lease: &str,
    hold: Duration,
) -> Result<Duration> {
    let (held, other) = tokio::try_join!(holder.lock(name, lease), waiter.grant(LEASE_TTL))?;
    let mut waiting = Box::pin(waiter.lock(name, &other));
    if let Ok(result) = timeout(hold, &mut waiting).await {
        bail!("the waiter has not waited for the holder: {result:?}");
    }
    until(waiting, holder.unlock(name, &held)).await
}

/// Returns the time from now until `effect` is complete, however long its `cause` takes.
async fn until<T>(
    effect: impl Future<Output = Result<T>>,
    cause: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    let began = Instant::now();
    let (took, ()) = tokio::try_join!(async { effect.await.map(|_| began.elapsed()) }, cause)?;
    Ok(took)
}

/// Returns a Markdown table with a line for each operation and system.
pub fn report(systems: &BTreeMap<System, Vec<Passes>>) -> String {
    let mut lines = Vec::new();
    for (operation, (_, name)) in OPERATIONS.into_iter().enumerate() {
        let labels = [name].into_iter().chain(std::iter::repeat(""));
        for (label, (system, places)) in labels.zip(systems.iter().rev()) {
            let cells = places.iter().map(|passes| {
                let [fast, slow_links, slow_disks] = passes.each_ref().map(|it| it[operation]);
                let (round_trips, fsyncs) = count(fast, slow_links, slow_disks);
                format!("{round_trips:.1} + {fsyncs:.1}")
            });
            lines
                .push([label, system.name()].map(str::to_owned).into_iter().chain(cells).collect());
        }
    }
    let headers = ["round trips + fsyncs", ""].into_iter().chain(PLACES).map(str::to_owned);
    table(&Vec::from_iter(headers), &lines)
}
