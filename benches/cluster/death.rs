//! Kills a process that holds a lock or leads, and measures when a waiter takes over.

use std::io;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::scenario::LEASE_TTL;
use crate::service::{Address, Cluster, Session};
use crate::{etcd, quorumd, zookeeper};

/// The first argument of this program when it runs as a holder.
pub const HOLDER: &str = "holder";
/// The timeout that holders request from etcd and ZooKeeper, which raise it to their minimum.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);

const ROUNDS: u32 = 100;
/// Time for a waiter to join the queue.
const QUEUE_TIME: Duration = Duration::from_millis(20);
/// Time between the starts of two rounds. Rounds that wait for a timeout therefore overlap, and are
/// spread evenly over the ticks at which the servers expire sessions.
const ROUND_GAP: Duration = Duration::from_millis(40);
const HAND_OVER_MAX: Duration = Duration::from_secs(30);

/// What the killed process has, with its `for` in seconds.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Grant {
    Lock(u32),
    Step(u32),
}

/// The task of one holder, which is its second argument.
#[derive(Deserialize, Serialize)]
struct Holder {
    address: Address,
    name: String,
    grant: Grant,
    /// The part of the usual time between two keepalives that has passed at the holder's death.
    phase: f64,
}

/// Returns the time of each round. The rounds use all pairs of different nodes.
pub async fn measure<C: Cluster>(cluster: &C, grant: Grant) -> Result<Vec<Duration>> {
    let mut rounds = JoinSet::new();
    let mut times = Vec::new();
    let mut starts = interval(ROUND_GAP);
    starts.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let pairs = [(0, 1), (1, 2), (2, 0), (0, 2), (1, 0), (2, 1)].into_iter().cycle();
    for (number, (holder_node, waiter_node)) in (0..ROUNDS).zip(pairs) {
        starts.tick().await;
        let mut waiter = cluster.session(waiter_node).await?;
        // The lease makes the name unique.
        let lease = waiter.grant(LEASE_TTL).await?;
        let holder = Holder {
            address: cluster.address(holder_node)?,
            name: format!("bench-death-{lease}"),
            grant,
            // The factor scatters the phases over the rounds.
            phase: f64::from(number * 37 % ROUNDS) / f64::from(ROUNDS),
        };
        rounds.spawn_local(round(holder, waiter, lease));

        // A round that has failed ends the measurement at once.
        while let Some(took) = rounds.try_join_next() {
            times.push(took??);
        }
    }
    times.into_iter().map(Ok).chain(rounds.join_all().await).collect()
}

async fn round<S: Session>(holder: Holder, mut waiter: S, lease: String) -> Result<Duration> {
    let mut process = Command::new("/proc/self/exe")
        .args([HOLDER, &serde_json::to_string(&holder)?])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = process.stdout.as_mut().context("the holder has no output")?;
    output.read_u8().await.context("the holder has failed")?;

    let kill = async {
        sleep(QUEUE_TIME).await;
        let killed = Instant::now();
        process.start_kill()?;
        Ok(killed)
    };
    let take_over = async {
        let waiting = waiter.wait_for(holder.grant, &holder.name, &lease);
        timeout(HAND_OVER_MAX, waiting).await.context("the waiter has not taken over")??;
        anyhow::Ok(Instant::now())
    };
    let (killed, granted) = tokio::try_join!(kill, take_over)?;
    ensure!(killed < granted, "the waiter has taken over from a living holder");

    process.wait().await?;
    Ok(granted - killed)
}

/// Runs as the holder. It prints a line when it is ready to be killed.
pub fn hold(argument: &str) -> Result<()> {
    let holder: Holder = serde_json::from_str(argument)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        match &holder.address {
            Address::Quorumd(socket) => {
                holder.hold(quorumd::Client::connect(socket).await?, "", Duration::ZERO).await
            }
            Address::Etcd(endpoint) => {
                let mut client = etcd::Client::connect(endpoint).await?;
                let (lease, ttl) = client.grant_at_least(SHORTEST_TIMEOUT).await?;
                holder.hold(client, &lease, ttl).await
            }
            Address::ZooKeeper(endpoint) => {
                let client = zookeeper::Client::connect(endpoint, SHORTEST_TIMEOUT).await?;
                let ttl = client.timeout();
                holder.hold(client, "", ttl).await
            }
        }
    })
}

impl Holder {
    async fn hold<S: Session>(&self, mut session: S, lease: &str, ttl: Duration) -> Result<()> {
        session.wait_for(self.grant, &self.name, lease).await?;

        // The peers' own clients send a keepalive after a third of the timeout.
        sleep((ttl / 3).mul_f64(self.phase)).await;
        println!();
        io::read_to_string(io::stdin())?;
        bail!("the benchmark has ended before its holder")
    }
}
