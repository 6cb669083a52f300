//! Decides when to query the daemon for the state of the cluster, for `quorumctl top` and
//! `quorumctl ui`.
//!
//! Watches report changes of keys, locks and elections. No stream exists for members and leases, so
//! the daemon is also polled twice a second. If its responses are slow, the pauses become longer.

use std::time::{Duration, Instant};

use quorumd_client::{
    Client, Code, Error, ReadOptions, Target, Watch, WatchEvent, WatchMessage, WatchOptions,
    WatchStep,
};
use quorumd_supervisor::candidate::pause::Paused;
use quorumd_supervisor::exit::{Failure, UNAVAILABLE};
use serde::Serialize;
use tokio::time::{sleep_until, timeout};

use super::events::Events;
use super::overview::{Observations, Overview, Responses};
use super::queues::{LastListing, Listing, Moment, QueueRow};

/// Time between two rounds of requests if nothing changes.
const INTERVAL: Duration = Duration::from_millis(500);
/// Shortest time between two rounds. A busy lock changes more often than a person can see.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The pause after a round takes this many times as long as the round.
const PAUSE_FACTOR: u32 = 5;
/// With the time limit of a round, this keeps a view from getting older than the page accepts.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time limit for a round. After that, the daemon counts as unavailable.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a watch that has failed starts again.
const WATCH_PAUSE: Duration = Duration::from_secs(5);
/// Maximum number of locks, of elections, and of leases that are requested.
const LIST_MAX: u64 = 500;

/// Returns the state of the cluster again and again.
pub struct OverviewReader {
    client: Client,
    observations: Observations,
    keys: Changes,
    locks: Changes,
    elections: Changes,
    /// The start and the end of the last round. `None` before the first one.
    last_round: Option<(Instant, Instant)>,
}

impl OverviewReader {
    /// Returns the reader with the current state. Fails if the daemon does not respond.
    pub async fn start(client: &Client) -> Result<(Self, Overview), Failure> {
        let mut reader = Self {
            client: client.clone(),
            observations: Observations::default(),
            keys: Changes::new(client, b""),
            locks: Changes::new(client, b"_locks/"),
            elections: Changes::new(client, b"_elections/"),
            last_round: None,
        };
        let overview = reader.next().await;
        match overview.unavailable {
            Some(reason) => Err(Failure::new(UNAVAILABLE, reason)),
            None => Ok((reader, overview)),
        }
    }

    /// Waits until something may have changed, and returns the current state. This future may be
    /// dropped at any time.
    pub async fn next(&mut self) -> Overview {
        self.until_due().await;
        let started = Instant::now();
        let (responses, paused) = tokio::join!(
            timeout(ROUND_TIMEOUT, ask(&self.client)),
            timeout(ROUND_TIMEOUT, Paused::all(&self.client)),
        );
        let responses = responses.unwrap_or(Err(Error::TimedOut { waited: ROUND_TIMEOUT }));
        let now = Instant::now();
        self.last_round = Some((started, now));
        let mut overview = match responses {
            Ok(responses) => self.observations.overview(responses, now),
            Err(error) => return self.observations.unavailable(&error, now),
        };
        let refused = self.keys.failure.as_ref().filter(|it| it.code() == Some(Code::Forbidden));
        let problem = refused.map(|error| format!("changes of keys cannot be shown: {error}"));
        overview.problems.extend(problem);
        overview.notes.extend(paused.iter().flatten().flatten().map(Paused::line));
        overview
    }

    async fn until_due(&mut self) {
        let Some((started, ended)) = self.last_round else { return };
        let pause = ((ended - started) * PAUSE_FACTOR).min(PAUSE_MAX);
        let soonest = ended + pause.max(INTERVAL_MIN);
        let mut due = ended + pause.max(INTERVAL);
        loop {
            tokio::select! {
                biased;
                () = sleep_until(due.into()) => return,
                changes = self.keys.next() => {
                    self.observations.record_changes(&changes, Instant::now());
                }
                _ = self.locks.next() => {}
                _ = self.elections.next() => {}
            }
            due = soonest;
        }
    }
}

/// Queries the daemon for everything that an overview shows. Fails if the daemon does not respond,
/// but not if it refuses to return a list.
async fn ask(client: &Client) -> Result<Responses, Error> {
    let local = ReadOptions::local();
    let (status, locks, elections, leases, services) = tokio::join!(
        client.status(),
        client.first_locks(LIST_MAX),
        client.first_elections(LIST_MAX),
        client.first_leases(LIST_MAX),
        client.services(&local),
    );
    Ok(Responses {
        status: status?,
        locks: unless_unavailable(locks)?,
        elections: unless_unavailable(elections)?,
        leases: unless_unavailable(leases)?,
        services: unless_unavailable(services)?.ok(),
    })
}

/// The locks and elections that a filter has found. The fields are those of an [`Overview`].
#[derive(Default, Serialize)]
pub struct FoundQueues {
    queues: Vec<QueueRow>,
    queues_cut: Vec<String>,
}

/// Returns the first locks and elections whose names have this prefix. A list that the daemon
/// refuses is left out, because the overview reports that.
pub async fn find_queues(client: &Client, prefix: &[u8]) -> Result<FoundQueues, Error> {
    // A list begins after a name, but the prefix itself may be the name that is wanted.
    let mut before = prefix.to_vec();
    if let Some(byte) = before.pop().and_then(|last| last.checked_sub(1)) {
        before.extend([byte, u8::MAX]);
    }
    let (status, locks, elections) = tokio::join!(
        client.status(),
        client.locks_after(&before, LIST_MAX),
        client.elections_after(&before, LIST_MAX),
    );
    let moment = Moment { now: Instant::now(), now_ms: status?.time_ms, is_current: false };
    let locks = unless_unavailable(locks)?.map(Listing::of_locks);
    let elections = unless_unavailable(elections)?.map(Listing::of_elections);

    let mut found = FoundQueues::default();
    for (kind, plural, command, listing) in [
        ("lock", "locks", "lock --list", locks),
        ("election", "elections", "elect --list", elections),
    ] {
        let listing = listing.unwrap_or_default().with_prefix(prefix);
        found.queues_cut.extend(listing.cut_note(plural, command));
        let (mut earlier, mut events) = (LastListing::default(), Events::default());
        found.queues.extend(earlier.replace(kind, listing, &[], moment, &mut events));
    }
    Ok(found)
}

fn unless_unavailable<T>(response: Result<T, Error>) -> Result<Result<T, Error>, Error> {
    match response {
        Err(error) if error.is_transient() => Err(error),
        response => Ok(response),
    }
}

/// The changes of all keys with a prefix, from now on.
struct Changes {
    client: Client,
    prefix: &'static [u8],
    watch: Watch,
    /// The time at which the watch starts again after an error. `None`: the watch runs.
    starts_at: Option<Instant>,
    /// The error that ended the watch, until it runs again.
    failure: Option<Error>,
}

impl Changes {
    fn new(client: &Client, prefix: &'static [u8]) -> Self {
        let watch = start_watch(client, prefix);
        Self { client: client.clone(), prefix, watch, starts_at: None, failure: None }
    }

    /// Waits until keys have changed or the connection has broken. Returns the changes of one
    /// revision, if there are any. This future may be dropped at any time.
    async fn next(&mut self) -> Vec<WatchEvent> {
        loop {
            if let Some(starts_at) = self.starts_at {
                sleep_until(starts_at.into()).await;
                self.watch = start_watch(&self.client, self.prefix);
                self.starts_at = None;
            }
            let step = self.watch.step().await;
            if matches!(step, Ok(WatchStep::Message(_))) {
                self.failure = None;
            }
            match step {
                Ok(WatchStep::Message(WatchMessage::Changes { events, .. })) => return events,
                Ok(WatchStep::Message(WatchMessage::Leader { .. }) | WatchStep::Interrupted(_)) => {
                    return Vec::new();
                }
                Ok(WatchStep::Message(_)) => {}
                Err(error) => {
                    self.starts_at = Some(Instant::now() + WATCH_PAUSE);
                    self.failure = Some(error);
                }
            }
        }
    }
}

fn start_watch(client: &Client, prefix: &'static [u8]) -> Watch {
    client.watch(Target::Prefix(prefix.into()), WatchOptions::default())
}
