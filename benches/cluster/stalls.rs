//! Stalls the fsyncs of some members, and measures how long writes, reads and renewals wait.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::report::table;
use crate::results::Series;
use crate::scenario::{LEASE_TTL, VALUE, leader};
use crate::service::{Cluster, Session, Terms};
use crate::site::MEMBERS;
use crate::system::{Running, Start, System, Turn};

/// It outlasts the timeouts after which a system could react.
const STALL_TIME: Duration = Duration::from_secs(10);
/// Time after a stall in which the clients go on, because its end may cause an election.
const AFTERMATH: Duration = Duration::from_secs(2);
/// A client then sends its request again, on a new connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The lease outlasts the stall, so that a late renewal is measured instead of refused.
const TERMS: Terms = Terms { step: Duration::from_secs(30), ttl: None };
const NAME: &str = "bench-stall";

/// The members are counted from the leader, which is 0. The clients use member 1.
struct Case {
    name: &'static str,
    stalled: &'static [usize],
}

const CASES: [Case; 4] = [
    Case { name: "that of another follower", stalled: &[2] },
    Case { name: "that of the clients' follower", stalled: &[1] },
    Case { name: "that of the leader", stalled: &[0] },
    Case { name: "all three", stalled: &[0, 1, 2] },
];

#[derive(Clone, Copy, Debug)]
enum Request {
    Write,
    Read,
    Renewal,
}

/// What one stall has cost.
pub struct Cost {
    /// The longest wait for each kind of [`Request`].
    waits: [Duration; 3],
    has_new_leader: bool,
}

/// Returns the cost of each of [`CASES`]. Each has its own cluster, so they can overlap.
pub async fn measure<C: Cluster>(turn: &Turn<'_>, start: Start<C>) -> Result<Vec<Cost>> {
    let clusters = turn.start_all(start, CASES.len(), MEMBERS).await?;
    let mut tasks = JoinSet::new();
    let clusters = Vec::from_iter(clusters.into_iter().map(Rc::new));
    for (position, (case, running)) in CASES.iter().zip(clusters.iter().cloned()).enumerate() {
        tasks.spawn_local(async move { (position, case.run(&running).await.context(case.name)) });
    }
    BTreeMap::from_iter(tasks.join_all().await).into_values().collect()
}

impl Case {
    async fn run<C: Cluster>(&self, Running { cluster, site }: &Running<C>) -> Result<Cost> {
        let first_leader = leader(cluster).await?;
        let node = (first_leader + 1) % MEMBERS;
        let mut session = cluster.session(node).await?;
        let lease = session.grant(LEASE_TTL).await?;
        session.put(NAME, &VALUE).await?;
        session.lead(NAME, TERMS, &lease).await?;

        let end = Instant::now() + STALL_TIME;
        for offset in self.stalled {
            site.zones()?.hosts[(first_leader + offset) % MEMBERS].disk.stall_until(end);
        }
        let probe = |request: Request| request.longest_wait(cluster, node, &lease, end + AFTERMATH);
        let waits =
            tokio::try_join!(probe(Request::Write), probe(Request::Read), probe(Request::Renewal))?;
        Ok(Cost { waits: waits.into(), has_new_leader: leader(cluster).await? != first_leader })
    }
}

impl Request {
    /// Repeats the request until `end`. Returns the longest time from a first attempt to a success.
    async fn longest_wait<C: Cluster>(
        self,
        cluster: &C,
        node: usize,
        lease: &str,
        end: Instant,
    ) -> Result<Duration> {
        let mut session = cluster.session(node).await?;
        let mut longest = Duration::ZERO;
        while Instant::now() < end {
            let began = Instant::now();
            while !matches!(
                timeout(REQUEST_TIMEOUT, self.send(&mut session, lease)).await,
                Ok(Ok(()))
            ) {
                ensure!(began.elapsed() < WAIT_MAX, "no {self:?} has succeeded for {WAIT_MAX:?}");
                sleep(PAUSE).await;
                session = cluster.session(node).await?;
            }
            longest = longest.max(began.elapsed());
            sleep(PAUSE).await;
        }
        Ok(longest)
    }

    async fn send<S: Session>(self, session: &mut S, lease: &str) -> Result<()> {
        match self {
            Self::Write => session.put(NAME, &VALUE).await,
            Self::Read => session.get(NAME).await,
            Self::Renewal => session.keep_leading(NAME, TERMS, lease).await,
        }
    }
}

/// Returns a Markdown table with a line for each case and system. Each system has several runs.
pub fn report(systems: &BTreeMap<System, Vec<Vec<Cost>>>) -> String {
    let mut lines = Vec::new();
    for (position, case) in CASES.iter().enumerate() {
        let labels = [case.name].into_iter().chain(std::iter::repeat(""));
        for (label, (system, runs)) in labels.zip(systems.iter().rev()) {
            let costs = || runs.iter().map(|run| &run[position]);
            let mut line = vec![label.to_owned(), system.name().to_owned()];
            line.extend((0..3).map(|request| {
                Series::seconds(costs().map(|cost| cost.waits[request])).median_and_worst()
            }));
            let changes = costs().filter(|cost| cost.has_new_leader).count();
            line.push(format!("{changes} of {}", runs.len()));
            lines.push(line);
        }
    }
    let headers = ["stalled disk", "", "write", "read", "renewal", "new Raft leader"];
    table(&headers.map(str::to_owned), &lines)
}
