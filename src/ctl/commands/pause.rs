//! `quorumctl pause` and `quorumctl resume`: a service that runs on no host for a while.

mod known;

use std::ffi::{OsStr, OsString};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clap::Args;
use quorumd_base::JOB_KEY_PREFIX;
use quorumd_client::{Client, Code, Place, ReadOptions, ServiceId, ServiceKind};
use quorumd_supervisor::Queue;
use quorumd_supervisor::candidate::pause::pause_key;
use quorumd_supervisor::candidate::queue::entry_line;
use quorumd_supervisor::candidate::queue_watch::Interest;
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS};
use quorumd_support::os::time_text;
use quorumd_support::terminal::{escaped, print_note};
use tokio::time::{Instant, sleep, timeout};

use self::known::KnownWork;
use super::services::{LOOK_EVERY, manage, outstanding_step};
use crate::session::{Session, duration};

/// A stop that takes longer than this is explained.
const QUIET_FOR: Duration = Duration::from_millis(500);
/// A supervisor starts its work without waiting for its first report, which gets this long.
const REPORTED_WITHIN: Duration = Duration::from_secs(3);

#[derive(Args, Debug)]
#[command(after_help = "\
Services, jobs, commands under `elect` or `lock --restart`, and the candidates of /v1/lead obey a
pause. Any other name is refused, such as that of a plain or timed lock.

Examples:
  quorumctl pause nginx --reason upgrade
  quorumctl pause job/report")]
pub(crate) struct Pause {
    /// Name of the service, job or election
    name: OsString,
    /// Pause a name that nothing obeys yet, such as that of a service before its first deployment
    #[arg(long)]
    allow_unknown: bool,
    /// Reason for the pause, shown to other operators
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// How long to wait until the service has stopped; 0s: do not wait
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "2m")]
    wait: Duration,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  quorumctl resume nginx")]
pub(crate) struct Resume {
    /// Name of the paused service, job or election
    name: OsString,
}

impl Pause {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let known = KnownWork::read(client).await?;
        let name = plain_name(client, &known, &self.name).await?;

        // The pause would stop nothing, and yet promise that the service runs on no host.
        if let Some(obstacle) = maintenance_obstacle(client, &name).await? {
            return Err(Failure::new(CONDITION_FAILED, obstacle));
        }

        let job = Bytes::from([JOB_KEY_PREFIX.as_bytes(), &name].concat());
        // A backup has the keys of jobs, but no reports. The name may be too long for a job.
        let is_job = matches!(client.get(&job).await, Ok(Some(_)));
        if !is_job && !self.allow_unknown {
            require_obeying(client, known, &name).await?;
        }

        let mut queues = vec![Queue::Election(name.clone()), Queue::Lock(name.clone())];
        let service = Queue::Election([b"service/", &name[..]].concat().into());
        queues.extend(service.places(client).await.is_ok().then_some(service));
        queues.extend(is_job.then_some(Queue::Lock(job)));
        let was_held = match first_entry(client, &queues).await {
            // Such a cluster shows no queue, and has never granted a lock.
            Err(_) if client.status().await.is_ok_and(|it| super::node::awaits_restore(&it)) => {
                false
            }
            first => first?.is_some(),
        };
        if let Ok(lock) = client.lock_view(&name).await
            && lock.holders.iter().any(|holder| holder.timed.is_some())
        {
            let message = "a timed lock has this name: it ignores the pause, so stop its callers";
            if !self.wait.is_zero() {
                let message = format!("{message}; `--wait 0s` pauses everything else of that name");
                return Err(Failure::new(CONDITION_FAILED, message));
            }
            print_note(message);
        }
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let reason = self.reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        let note = format!("since {}{reason}", time_text(now));
        let response = client.put(pause_key(&name), note).await?;
        let shown = escaped(&name);
        if self.wait.is_zero() || !(was_held || is_job) {
            session.output.print(&response, format!("\"{shown}\" is paused"))?;
            return Ok(SUCCESS);
        }
        confirm_stop(client, &queues, &name, self.wait).await?;
        session.output.print(&response, format!("\"{shown}\" is paused, and runs on no host"))?;
        Ok(SUCCESS)
    }
}

/// Waits until the work has stopped. Fails after `wait`, or as soon as somebody resumes the work.
async fn confirm_stop(
    client: &Client,
    queues: &[Queue],
    name: &[u8],
    wait: Duration,
) -> Result<(), Failure> {
    let shown = escaped(name);
    let resumed = || Failure::new(CONDITION_FAILED, format!("somebody has resumed \"{shown}\""));
    let stopped = tokio::select! {
        stopped = timeout(wait, until_stopped(client, queues, name)) => stopped,
        () = until_resumed(client, name) => return Err(resumed()),
    };

    // The queues also become empty if resumed work stops for another reason.
    if !is_paused(client, name).await? {
        return Err(resumed());
    }

    if stopped.is_err()
        && let Some(first) = first_entry(client, queues).await?
    {
        let state = step_of(client, name).await.unwrap_or_else(|| match first {
            First::Holder(place) => format!(
                "{} still holds it: the holder is slow to stop, a job that runs to completion, \
                 or an API client; `quorumctl services` shows whether its stop has failed",
                entry_line(&place)
            ),
            First::Waiter(place) => awaits_new_token(&place),
        });
        return Err(Failure::new(CONDITION_FAILED, format!("\"{shown}\" is paused, but {state}")));
    }
    Ok(())
}

/// Returns when the pause is gone. Outlasts all errors, as the wait for the queues does.
async fn until_resumed(client: &Client, name: &[u8]) {
    while is_paused(client, name).await.unwrap_or(true) {
        sleep(LOOK_EVERY).await;
    }
}

/// Mentions the pause of a lock or an election, if the access rules show it.
pub(super) async fn note_pause(session: &Session, queue: &[u8]) {
    for name in [Some(queue), queue.strip_prefix(b"service/")].into_iter().flatten() {
        if let Ok(Some(pause)) = session.client.get(pause_key(name)).await {
            let note = escaped(&pause.value.unwrap_or_default());
            print_note(&format!("\"{}\" is paused {note}", escaped(name)));
        }
    }
}

/// Waits until the queues are empty, and says for whom.
async fn until_stopped(client: &Client, queues: &[Queue], name: &[u8]) {
    let stopped = || async {
        for queue in queues {
            queue.until(client, Interest::Holders, |places| places.is_empty().then_some(())).await;
        }
    };
    if timeout(QUIET_FOR, stopped()).await.is_ok() {
        return;
    }

    if let Ok(Some(first)) = first_entry(client, queues).await {
        let state = step_of(client, name).await.unwrap_or_else(|| match first {
            First::Holder(place) => format!("is still held by {}", entry_line(&place)),
            First::Waiter(place) => awaits_new_token(&place),
        });
        print_note(&format!("waiting: \"{}\" {state}", escaped(name)));
    }
    stopped().await;
}

/// Says what to do if the service with this name is unmanaged.
async fn maintenance_obstacle(client: &Client, name: &[u8]) -> Result<Option<String>, Failure> {
    let name = String::from_utf8_lossy(name).into_owned();
    let id = ServiceId::parse(&name).unwrap_or(ServiceId { kind: ServiceKind::Service, name });
    manage::obstacle(client, &id).await.map_err(|error| Failure::from(error).into_read_failure())
}

async fn step_of(client: &Client, election: &[u8]) -> Option<String> {
    let all = client.services(&ReadOptions::default()).await.ok()?.services;
    all.iter().filter(|view| view.name.as_bytes() == election).find_map(outstanding_step)
}

/// Returns the name of the pause that the operator means.
async fn plain_name(client: &Client, known: &KnownWork, typed: &OsStr) -> Result<Bytes, Failure> {
    let typed = typed.as_encoded_bytes();
    Ok(match known.without_kind(typed) {
        Some(name) if !is_paused(client, typed).await? => name.into(),
        _ => Bytes::copy_from_slice(typed),
    })
}

async fn is_paused(client: &Client, name: &[u8]) -> Result<bool, Failure> {
    Ok(client.get(pause_key(name)).await.map_err(Failure::of_read)?.is_some())
}

/// Fails if nothing obeys the name. An earlier pause of that name proves nothing, because it may
/// have had the same typo.
async fn require_obeying(
    client: &Client,
    mut known: KnownWork,
    name: &[u8],
) -> Result<(), Failure> {
    let queues = [Queue::Election, Queue::Lock].map(|queue| queue(Bytes::copy_from_slice(name)));
    let deadline = Instant::now() + REPORTED_WITHIN;
    while !known.obeys(name) {
        let first = first_entry(client, &queues).await.ok().flatten();
        if first.is_none() || Instant::now() >= deadline {
            return Err(refusal(&known, name, first));
        }
        sleep(LOOK_EVERY).await;
        known = KnownWork::read(client).await?;
    }
    Ok(())
}

fn refusal(known: &KnownWork, name: &[u8], first: Option<First>) -> Failure {
    let mut message = format!("nothing obeys a pause of \"{}\"", escaped(name));
    if let Some(First::Holder(place)) = first {
        message += &format!(": stop its holder instead, which is {}", entry_line(&place));
        return Failure::new(NOT_FOUND, message);
    }
    message += ", and plain or timed locks never do";
    if let Some(id) = known.nearest(name) {
        let nearest = escaped(id.name.as_bytes());
        message += &format!("; the nearest name is that of the {} \"{nearest}\"", id.kind);
    }
    message += "; to pause work before its first deployment, pass --allow-unknown";
    Failure::new(NOT_FOUND, message)
}

/// Says which other pause still stops the work that obeyed `name`.
async fn other_pause(client: &Client, known: &KnownWork, name: &[u8]) -> Option<String> {
    for other in known.obeying(name).flat_map(ServiceId::pause_names) {
        if is_paused(client, other.as_bytes()).await.ok()? {
            return Some(format!("\"{}\" still is: resume that too", escaped(other.as_bytes())));
        }
    }
    None
}

/// The first entry of a queue.
enum First {
    Holder(Place),
    /// It will hold as soon as it has a new token.
    Waiter(Place),
}

async fn first_entry(client: &Client, queues: &[Queue]) -> Result<Option<First>, Failure> {
    let mut entries = Vec::new();
    for queue in queues {
        let places = queue.places(client).await;
        let places = places.map_err(|error| Failure::from(error).into_read_failure())?;
        let holder = places.holders.into_iter().next().map(First::Holder);
        entries.extend(holder.or(places.waiters.into_iter().next().map(First::Waiter)));
    }
    Ok(entries.pop())
}

fn awaits_new_token(waiter: &Place) -> String {
    format!("passes to {} as soon as that waiter repeats its request", entry_line(waiter))
}

impl Resume {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let known = KnownWork::read(client).await?;
        let name = plain_name(client, &known, &self.name).await?;
        let response = match client.delete(pause_key(&name)).await {
            Err(error) if error.code() == Some(Code::KeyNotFound) => None,
            response => Some(response?).filter(|response| response.deleted > 0),
        };
        let obstacle = maintenance_obstacle(client, &name).await.unwrap_or_default();
        let obstacle = obstacle.or(other_pause(client, &known, &name).await);
        let name = escaped(&name);
        let Some(response) = response else {
            let message =
                format!("\"{name}\" is not paused: `quorumctl status` shows what is paused");
            return Err(Failure::new(NOT_FOUND, message));
        };

        let line = match obstacle {
            Some(obstacle) => format!("\"{name}\" is no longer paused, but {obstacle}"),
            None => format!("\"{name}\" may run again"),
        };
        session.output.print(&response, line)?;
        Ok(SUCCESS)
    }
}
