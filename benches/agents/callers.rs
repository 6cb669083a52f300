//! Follows a prefix and campaigns behind many agents, as the recipes for applications do.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::api::retry;
use crate::http1::Http;
use crate::shard;

pub const PREFIX: &str = "app/";
/// The time between two steps, and the pause after an error.
const PERIOD: Duration = Duration::from_secs(1);

/// The callers of all agents. Dropping it ends them.
pub struct Callers {
    seen: Rc<RefCell<Seen>>,
    _tasks: JoinSet<()>,
}

/// What has disturbed the callers.
#[derive(Default)]
pub struct Trouble {
    pub lost_tokens: usize,
    pub errors: usize,
    /// The longest time between two steps in one election.
    pub longest_gap: Duration,
}

#[derive(Default)]
struct Seen {
    /// For each follower: its newest revision, and when that arrived.
    revisions: Vec<(u64, Instant)>,
    /// For each candidate: when it sent the last request that was granted or refused.
    served: Vec<Option<Instant>>,
    /// For each election: the token of the last step, and when that arrived.
    steps: Vec<Option<(u64, Instant)>>,
    trouble: Trouble,
    last_error: Option<String>,
}

#[derive(Default, Deserialize)]
struct Position {
    revision: u64,
    epoch: u64,
}

#[derive(Deserialize)]
struct Step {
    token: u64,
}

/// One program behind the agent with this number.
struct Caller {
    number: usize,
    socket: PathBuf,
    seen: Rc<RefCell<Seen>>,
}

impl Callers {
    pub fn start(directory: &Path, agents: usize) -> Self {
        let elections = agents / 10;
        let candidates = 2 * elections;
        let seen = Rc::new(RefCell::new(Seen {
            revisions: vec![(0, Instant::now()); agents],
            served: vec![None; candidates],
            steps: vec![None; elections],
            ..Seen::default()
        }));
        let caller = |number| Caller {
            number,
            socket: shard::socket(directory, number),
            seen: seen.clone(),
        };

        let mut tasks = JoinSet::new();
        for follower in (0..agents).map(caller) {
            tasks.spawn_local(async move {
                let mut position = Position::default();
                follower.repeat(async || follower.follow(&mut position).await).await;
            });
        }
        for candidate in (0..candidates).map(caller) {
            tasks.spawn_local(async move {
                sleep(PERIOD * candidate.number as u32 / candidates as u32).await;
                candidate.repeat(async || candidate.campaign().await).await;
            });
        }
        Self { seen, _tasks: tasks }
    }

    /// Waits until all followers have this revision. Returns when the last one got it.
    pub async fn last_arrival(&self, revision: u64) -> Result<Instant> {
        let lacking = |seen: &Seen| seen.revisions.iter().filter(|it| it.0 < revision).count();
        self.until_none("followers lack a change", lacking).await?;
        self.seen.borrow().revisions.iter().map(|it| it.1).max().context("nobody follows")
    }

    /// Waits until each candidate has had a response, and each election a step, after `since`.
    pub async fn until_served(&self, since: Instant) -> Result<()> {
        let unserved = |seen: &Seen| seen.served.iter().filter(|it| **it < Some(since)).count();
        self.until_none("candidates are not served", unserved).await?;
        let is_vacant = |step: &&Option<(u64, Instant)>| step.is_none_or(|(_, at)| at < since);
        let vacant = |seen: &Seen| seen.steps.iter().filter(is_vacant).count();
        self.until_none("elections have no leader", vacant).await
    }

    /// Returns the trouble since the last call.
    pub fn take_trouble(&self) -> Trouble {
        let mut seen = self.seen.borrow_mut();
        if let Some(error) = seen.last_error.take() {
            eprintln!("the last of {} errors: {error}", seen.trouble.errors);
        }
        std::mem::take(&mut seen.trouble)
    }

    async fn until_none(&self, what: &str, count: impl Fn(&Seen) -> usize) -> Result<()> {
        retry(async || {
            let seen = self.seen.borrow();
            let count = count(&seen);
            ensure!(count == 0, "{count} {what}; the last error: {:?}", seen.last_error);
            Ok(())
        })
        .await
    }
}

impl Caller {
    async fn repeat(&self, mut work: impl AsyncFnMut() -> Result<()>) {
        while let Err(error) = work().await {
            self.seen.borrow_mut().trouble.errors += 1;
            self.seen.borrow_mut().last_error = Some(format!("{error:#}"));
            sleep(PERIOD).await;
        }
    }

    async fn follow(&self, position: &mut Position) -> Result<()> {
        let mut http = Http::connect(&self.socket).await?;
        loop {
            let Position { revision, epoch } = position;
            let target =
                format!("/v1/kv?prefix={PREFIX}&wait_after={revision}&epoch={epoch}&timeout=50s");
            let (status, body) = http.call("GET", &target, b"").await?;
            ensure!(status == 200, "{target}: {status} {}", String::from_utf8_lossy(body));
            *position = serde_json::from_slice(body)?;
            self.seen.borrow_mut().revisions[self.number] = (position.revision, Instant::now());
        }
    }

    async fn campaign(&self) -> Result<()> {
        let election = self.number / 2;
        let target = format!("/v1/lead/job{election}?for=5s&id={}", self.number);
        let mut http = Http::connect(&self.socket).await?;
        let mut ticks = interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let sent = Instant::now();
            match http.call("POST", &target, b"").await? {
                (200, body) => self.record(election, serde_json::from_slice(body)?),
                (409, _) => {}
                (status, body) => bail!("{target}: {status} {}", String::from_utf8_lossy(body)),
            }
            self.seen.borrow_mut().served[self.number] = Some(sent);
        }
    }

    fn record(&self, election: usize, step: Step) {
        let Seen { steps, trouble, .. } = &mut *self.seen.borrow_mut();
        if let Some((token, at)) = steps[election].replace((step.token, Instant::now())) {
            trouble.lost_tokens += usize::from(token != step.token);
            trouble.longest_gap = trouble.longest_gap.max(at.elapsed());
        }
    }
}
