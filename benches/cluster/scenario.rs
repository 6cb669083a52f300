//! Puts a cluster to work in one of several ways, and measures it meanwhile.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use crate::death::{self, Grant};
use crate::machine::{Sample, least_disturbed, sample};
use crate::process::{cpu_seconds, disk_bytes, kill, resident_mb};
use crate::service::{Cluster, Session, Terms};
use crate::site::remote_host_of;

/// The value that is written to each key.
pub const VALUE: [u8; 256] = [b'v'; 256];
/// The key that is watched.
const WATCHED: &str = "bench-watched";
/// The prefix that is polled, and the number of its keys.
const POLLED: &str = "bench-polled/";
const POLLED_KEYS: usize = 100;
/// Pause between two changes of that prefix, in which all clients begin to wait again.
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// Number of keys that the clients of a load write to.
const KEYS: usize = 10_000;
/// Time before each measurement, in which connections, caches and batches become steady.
const WARM_UP: Duration = Duration::from_millis(500);
/// A warm-up ends with a round whose rate of writes is at most this many times the best before.
const WARM_RATIO_MAX: f64 = 1.03;
/// One such round may only have been disturbed, so this many must follow each other.
const FLAT_ROUNDS_MIN: u32 = 2;
/// Pause between two looks at a cluster that starts.
const READY_PAUSE: Duration = Duration::from_millis(20);
/// Longest time of one such look.
const READY_ATTEMPT: Duration = Duration::from_secs(2);
/// Duration of the scenarios without clients.
pub const IDLE_TIME: Duration = Duration::from_secs(1);
/// Time to live of leases that are not kept alive. It is longer than any benchmark.
pub const LEASE_TTL: Duration = Duration::from_secs(3_600);
/// The steps that the clients of a load request.
const STEPS: Terms = Terms { step: Duration::from_secs(1), ttl: None };
/// Number of leases that are kept alive, and the number of clients that do it.
const LEASES: usize = 5_000;
const KEEPERS: usize = 30;
/// Time to live of these leases.
const KEPT_TTL: Duration = Duration::from_secs(10);
/// Pause of each keeper between two keepalives.
const KEEPALIVE_PAUSE: Duration = Duration::from_millis(20);
/// Number of keepalives that all keepers send in a second, if the cluster keeps up.
pub const KEEPALIVE_RATE: f64 = KEEPERS as f64 / KEEPALIVE_PAUSE.as_secs_f64();
/// Longest time until a cluster acknowledges a write, or until all clients of a scenario have
/// started. The benchmark fails if it takes longer.
const READY_MAX: Duration = Duration::from_secs(300);
/// The pause of [`nudge`].
const NUDGE_EVERY: Duration = Duration::from_secs(5);

/// The work that a cluster does while it is measured.
///
/// Scenarios share one cluster and run in the order of this enum: the first needs an unused
/// cluster, and the last kills a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scenario {
    /// No client is connected.
    Idle,
    /// This number of clients repeat an operation, each with its own connection.
    Load(Work, usize, Place),
    /// This number of clients wait for one lock. Each holds it for this long.
    OneLock(usize, Duration, Place),
    /// This number of clients watch one key, and another client writes it.
    Watch(usize, Place),
    /// This number of clients read a prefix after each change that another client makes there.
    Poll(usize),
    /// Clients renew 5,000 leases, with 1,500 keepalives per second.
    Keepalives,
    /// Processes with this grant are killed, while a client of another node waits for it.
    HolderKilled(Grant),
    /// No client is connected. At the end, the leader is killed.
    LeaderKilled,
}

/// An operation that clients repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Writes a key.
    Put,
    /// Writes a key under a lock that the client holds.
    FencedPut,
    /// Reads a key.
    Get,
    /// Requests the next step as the leader of an election. The warm-up has the first request.
    Lead,
    /// Acquires and releases a lock that no other client uses.
    Lock,
    /// The same, with a daemon that watches the client's process.
    LockWithPid,
}

/// The nodes that clients connect to, in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Leader,
    Follower,
    Voters,
    /// A follower's host without a member, which exists only in zones.
    Agent,
    /// All hosts without a member.
    Agents,
}

/// How a scenario is measured.
#[derive(Clone, Copy)]
pub struct Window {
    /// Duration of one measurement.
    pub time: Duration,
    /// Largest number of measurements, if the hypervisor disturbs them.
    pub attempts: u32,
}

/// The result of a scenario.
pub struct Measured {
    /// Durations of all operations in milliseconds, in ascending order.
    pub times: Vec<f64>,
    /// Duration of the measurement in seconds.
    pub seconds: f64,
    /// Processor time that all nodes used, in seconds.
    pub cpu_seconds: f64,
    /// Resident memory of a node at the end, on average, in megabytes.
    pub resident_mb: f64,
    /// Bytes that were written to the disk.
    pub disk_bytes: f64,
}

type Times = Rc<RefCell<Vec<Duration>>>;

/// Waits until this number of nodes of a new cluster are ready. Fails at once if a server ends.
pub async fn wait_until_ready<C: Cluster>(cluster: &C, nodes: usize) -> Result<()> {
    let mut ready = pin!(write_to_all(cluster, nodes));
    loop {
        match timeout(READY_PAUSE, &mut ready).await {
            Ok(result) => return result,
            Err(_) => cluster.require_running()?,
        }
    }
}

/// Makes one attempt at a time. Overlapping ones would keep a slow cluster from ever recovering.
async fn write_to_all<C: Cluster>(cluster: &C, nodes: usize) -> Result<()> {
    let begin = Instant::now();
    for node in 0..nodes {
        let attempt = async || {
            cluster.session(node).await?.put("bench-first", &VALUE).await?;
            cluster.pids()
        };
        while let Err(error) =
            timeout(READY_ATTEMPT, attempt()).await.unwrap_or_else(|it| Err(it.into()))
        {
            if begin.elapsed() > READY_MAX {
                return Err(error);
            }
            sleep(READY_PAUSE).await;
        }
    }
    Ok(())
}

/// Runs locks, watches, gets and puts in rounds of `time`, until the rate of the puts has stopped
/// rising. A JIT compiler needs longer on a slow machine, so no fixed time would be fair.
pub async fn warm_up<C: Cluster>(cluster: &C, directory: &Path, time: Duration) -> Result<()> {
    let run = async |scenario: Scenario, tenths: u32| {
        scenario.run(cluster, directory, Window { time: time * tenths / 10, attempts: 1 }).await
    };
    let (mut best, mut flat_rounds) = (0.0, 0);
    while flat_rounds < FLAT_ROUNDS_MIN {
        run(Scenario::Load(Work::Lock, 32, Place::Voters), 2).await?;
        run(Scenario::Watch(32, Place::Voters), 1).await?;
        run(Scenario::Load(Work::Get, 64, Place::Voters), 2).await?;
        let puts = run(Scenario::Load(Work::Put, 64, Place::Voters), 5).await?.value;
        let rate = puts.times.len() as f64 / puts.seconds;
        eprintln!("    {rate:.0} puts per second");
        flat_rounds = if rate <= best * WARM_RATIO_MAX { flat_rounds + 1 } else { 0 };
        best = rate.max(best);
    }
    Ok(())
}

/// Returns the resident memory of a node, on average, in megabytes.
pub fn memory_per_node<C: Cluster>(cluster: &C) -> Result<f64> {
    let all = cluster.pids()?.into_iter().map(resident_mb).sum::<Result<f64>>()?;
    Ok(all / cluster.members() as f64)
}

impl Scenario {
    /// Runs the scenario and measures the cluster. `directory` is on the disk of the cluster.
    pub async fn run<C: Cluster>(
        self,
        cluster: &C,
        directory: &Path,
        window: Window,
    ) -> Result<Sample<Measured>> {
        let leader = leader(cluster).await?;
        if self == Self::LeaderKilled {
            // A cluster has only one leader to lose, so this measurement is not repeated.
            return sample(kill_leader(cluster, directory, leader)).await;
        }
        if let Self::HolderKilled(grant) = self {
            let next = async || sample(kill_holders(cluster, directory, grant)).await;
            return tokio::select! {
                measured = least_disturbed(window.attempts, next) => measured,
                never = nudge(cluster) => match never {},
            };
        }
        let time = if self == Self::Idle { IDLE_TIME } else { window.time };
        let times = Times::default();
        let start = timeout(READY_MAX, self.start(cluster, leader, &times));
        let mut clients = tokio::select! {
            started = start => started.context("a server has not responded to a new client")??,
            never = nudge(cluster) => match never {},
        };
        sleep(WARM_UP).await;

        let next = async || sample(measure(cluster, directory, &times, time)).await;
        let measured = tokio::select! {
            measured = least_disturbed(window.attempts, next) => measured?,
            Some(ended) = clients.join_next() => bail!("a client has failed: {ended:?}"),
        };
        ensure!(clients.is_empty() || !measured.value.times.is_empty(), "no operation has ended");
        Ok(measured)
    }

    /// Starts the clients. They run until the returned set is dropped.
    async fn start<C: Cluster>(
        self,
        cluster: &C,
        leader: usize,
        times: &Times,
    ) -> Result<JoinSet<Result<()>>> {
        let (mut clients, members) = (JoinSet::new(), cluster.members());
        match self {
            Self::Idle | Self::HolderKilled(_) | Self::LeaderKilled => {}
            Self::Keepalives => {
                for (session, leases) in grant_leases(cluster).await? {
                    clients.spawn_local(keep_alive(session, leases, times.clone()));
                }
            }
            Self::Load(work, count, place) => {
                for client in 0..count {
                    let session = cluster.session(place.node(members, leader, client)).await?;
                    let keys = (client..).step_by(count);
                    clients.spawn_local(repeat(session, work, keys, times.clone()));
                }
            }
            Self::OneLock(waiters, hold, place) => {
                // The last holder of an earlier scenario never releases its lock.
                let name = format!("bench-one-{waiters}-{}-{place:?}", hold.as_millis());
                let released = Rc::new(Cell::new(Instant::now()));
                for waiter in 0..waiters {
                    let session = cluster.session(place.node(members, leader, waiter)).await?;
                    let turns =
                        pass_on(session, name.clone(), hold, released.clone(), times.clone());
                    clients.spawn_local(turns);
                }
            }
            Self::Watch(watchers, place) => {
                // A single watcher is at one follower and the writer at the other, which is the
                // longest path.
                let mut writer = cluster.session((leader + 2) % members).await?;
                writer.put(WATCHED, &VALUE).await?;
                let delivered = Rc::new(Semaphore::new(0));
                for watcher in 0..watchers {
                    let mut session = cluster.session(place.node(members, leader, watcher)).await?;
                    // The node must have the key before the watch begins.
                    session.get(WATCHED).await?;
                    session.watch(WATCHED).await?;
                    clients.spawn_local(count_events(session, delivered.clone()));
                }
                let count = u32::try_from(watchers)?;
                let writes = Writes { key: WATCHED.to_owned(), pause: Duration::ZERO };
                clients.spawn_local(writes.repeat(writer, delivered, count, times.clone()));
            }
            Self::Poll(pollers) => {
                let mut writer = cluster.session((leader + 2) % members).await?;
                for number in 0..POLLED_KEYS {
                    writer.put(&format!("{POLLED}{number}"), &VALUE).await?;
                }
                let delivered = Rc::new(Semaphore::new(0));
                for poller in 0..pollers {
                    let mut session = cluster.session(poller % members).await?;
                    session.poll(POLLED).await?;
                    clients.spawn_local(count_polls(session, delivered.clone()));
                }
                let count = u32::try_from(pollers)?;
                let writes = Writes { key: format!("{POLLED}0"), pause: POLL_PAUSE };
                clients.spawn_local(writes.repeat(writer, delivered, count, times.clone()));
            }
        }
        Ok(clients)
    }
}

impl Place {
    /// Returns the node that a client uses.
    fn node(self, members: usize, leader: usize, client: usize) -> usize {
        match self {
            Self::Follower => (leader + 1) % members,
            Self::Leader => leader,
            Self::Voters => client % members,
            Self::Agent => remote_host_of((leader + 1) % members, members),
            Self::Agents => remote_host_of(client % members, members),
        }
    }
}

/// Opens sessions now and then. ZooKeeper 3.8.0 can leave a request unanswered until another one
/// arrives, and the clients connect one after the other.
async fn nudge<C: Cluster>(cluster: &C) -> Infallible {
    loop {
        sleep(NUDGE_EVERY).await;
        for node in 0..cluster.members() {
            // A server that is down fails the clients too.
            let _ = cluster.session(node).await;
        }
    }
}

/// Measures a cluster for `time`, while its clients add to `times`.
async fn measure<C: Cluster>(
    cluster: &C,
    directory: &Path,
    times: &Times,
    time: Duration,
) -> Result<Measured> {
    let pids = cluster.pids()?;
    let cpu = || pids.iter().map(|pid| cpu_seconds(*pid)).sum::<Result<f64>>();
    times.borrow_mut().clear();
    let (begin, cpu_before, disk_before) = (Instant::now(), cpu()?, disk_bytes(directory)?);
    sleep(time).await;
    Ok(Measured {
        seconds: begin.elapsed().as_secs_f64(),
        cpu_seconds: cpu()? - cpu_before,
        disk_bytes: disk_bytes(directory)? - disk_before,
        resident_mb: memory_per_node(cluster)?,
        times: sorted_millis(times.take()),
    })
}

/// Lets the cluster idle, kills its leader, and measures the time until the next write.
async fn kill_leader<C: Cluster>(cluster: &C, directory: &Path, leader: usize) -> Result<Measured> {
    let idle = measure(cluster, directory, &Times::default(), IDLE_TIME).await?;
    kill(cluster.pids()?[leader])?;
    let others = Vec::from_iter((0..cluster.members()).filter(|node| *node != leader));
    let took = first_write(cluster, &others).await?;
    Ok(Measured { times: sorted_millis(vec![took]), ..idle })
}

/// Measures only the times, because the cluster mostly waits.
async fn kill_holders<C: Cluster>(cluster: &C, directory: &Path, grant: Grant) -> Result<Measured> {
    let idle = measure(cluster, directory, &Times::default(), Duration::ZERO).await?;
    Ok(Measured { times: sorted_millis(death::measure(cluster, grant).await?), ..idle })
}

fn sorted_millis(mut times: Vec<Duration>) -> Vec<f64> {
    times.sort_unstable();
    times.iter().map(|time| time.as_secs_f64() * 1e3).collect()
}

/// Returns the node that leads the cluster.
pub async fn leader<C: Cluster>(cluster: &C) -> Result<usize> {
    for voter in 0..cluster.members() {
        if cluster.session(voter).await?.leads().await? {
            return Ok(voter);
        }
    }
    bail!("no node leads the cluster")
}

/// Returns the time until one of these nodes has acknowledged a write.
pub async fn first_write<C: Cluster>(cluster: &C, nodes: &[usize]) -> Result<Duration> {
    let begin = Instant::now();
    let mut ticks = interval(Duration::from_millis(5));
    // Each attempt has its own connection, so that one that hangs does not delay the others.
    let mut attempts = JoinSet::new();
    let mut nodes = nodes.iter().cycle();
    while begin.elapsed() < READY_MAX {
        tokio::select! {
            biased;
            Some(Ok(Ok(()))) = attempts.join_next() => return Ok(begin.elapsed()),
            _ = ticks.tick() => {
                let node = *nodes.next().context("no node to write to")?;
                if let Ok(mut session) = cluster.session(node).await {
                    attempts.spawn_local(async move { session.put("bench-first", &VALUE).await });
                }
            }
        }
    }
    bail!("no write was acknowledged within {READY_MAX:?}")
}

async fn repeat<S: Session>(
    mut session: S,
    work: Work,
    keys: impl Iterator<Item = usize>,
    times: Times,
) -> Result<()> {
    // The lease makes the name unique, even among the clients of other scenarios.
    let lease = session.grant(LEASE_TTL).await?;
    let own = format!("bench-{lease}");
    session.put(&own, &VALUE).await?;
    if work == Work::FencedPut {
        session.fence_puts(&own).await?;
    }
    for number in keys {
        let key = format!("bench/{:05}", number % KEYS);
        let sent = Instant::now();
        match work {
            Work::Get => session.get(&own).await?,
            Work::Lead => session.keep_leading(&own, STEPS, &lease).await?,
            Work::Lock => session.lock_and_release(&own, &lease).await?,
            Work::LockWithPid => {
                let held = session.wait_for(Grant::Lock(5), &own, &lease).await?;
                session.unlock(&own, &held).await?;
            }
            Work::FencedPut | Work::Put => session.put(&key, &VALUE).await?,
        }
        times.borrow_mut().push(sent.elapsed());
    }
    Ok(())
}

/// Acquires one lock again and again. Measures from sending a release until the next client knows
/// that it holds.
async fn pass_on<S: Session>(
    mut session: S,
    name: String,
    hold: Duration,
    released: Rc<Cell<Instant>>,
    times: Times,
) -> Result<()> {
    let lease = session.grant(LEASE_TTL).await?;
    loop {
        let held = session.lock(&name, &lease).await?;
        times.borrow_mut().push(released.get().elapsed());
        if !hold.is_zero() {
            sleep(hold).await;
        }
        released.set(Instant::now());
        session.unlock(&name, &held).await?;
    }
}

async fn count_events<S: Session>(mut session: S, delivered: Rc<Semaphore>) -> Result<()> {
    loop {
        session.event().await?;
        delivered.add_permits(1);
    }
}

async fn count_polls<S: Session>(mut session: S, delivered: Rc<Semaphore>) -> Result<()> {
    loop {
        session.poll(POLLED).await?;
        delivered.add_permits(1);
    }
}

/// Changes of a key that other clients wait for.
struct Writes {
    key: String,
    /// The time before each change.
    pause: Duration,
}

impl Writes {
    /// Measures from sending a write until the last of the readers has received it.
    async fn repeat<S: Session>(
        self,
        mut session: S,
        delivered: Rc<Semaphore>,
        readers: u32,
        times: Times,
    ) -> Result<()> {
        loop {
            if !self.pause.is_zero() {
                sleep(self.pause).await;
            }
            let sent = Instant::now();
            let all_delivered = async {
                delivered.acquire_many(readers).await?.forget();
                Ok(sent.elapsed())
            };
            let ((), took) = tokio::try_join!(session.put(&self.key, &VALUE), all_delivered)?;
            times.borrow_mut().push(took);
        }
    }
}

/// Returns one client for each keeper, with its leases.
async fn grant_leases<C: Cluster>(cluster: &C) -> Result<Vec<(C::Session, Vec<String>)>> {
    let mut keepers = JoinSet::new();
    for keeper in 0..KEEPERS {
        let mut session = cluster.session(keeper % cluster.members()).await?;
        keepers.spawn_local(async move {
            let mut leases = Vec::new();
            for _ in (keeper..LEASES).step_by(KEEPERS) {
                leases.push(session.grant(KEPT_TTL).await?);
            }
            anyhow::Ok((session, leases))
        });
    }
    keepers.join_all().await.into_iter().collect()
}

/// Renews the leases in turn.
async fn keep_alive<S: Session>(mut session: S, leases: Vec<String>, times: Times) -> Result<()> {
    let mut ticks = interval(KEEPALIVE_PAUSE);
    for lease in leases.iter().cycle() {
        ticks.tick().await;
        let sent = Instant::now();
        session.keepalive(lease).await?;
        times.borrow_mut().push(sent.elapsed());
    }
    Ok(())
}
