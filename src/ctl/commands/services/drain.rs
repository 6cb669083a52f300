//! `quorumctl drain` and `undrain`: empty a host for maintenance, and let it work again.

use std::time::{Duration, SystemTime};

use clap::Args;
use quorumd_base::{DRAINED_KEY, JOB_KEY_PREFIX, age_ms};
use quorumd_client::messages::Drained;
use quorumd_client::{
    CandidateState, Client, Error, MemberRole, Place, ServiceId, ServiceState, ServiceView,
};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS};
use quorumd_support::os::millis_since_1970;
use quorumd_support::terminal::{escaped, print_note};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::handover::{Destination, Handover, Progress};
use super::manage::obstacle_on;
use super::moving::until_standbys_return;
use super::{LOOK_EVERY, outstanding_step, read};
use crate::commands::history::timed_text;
use crate::json_key::JsonKey;
use crate::session::{Session, duration};

/// Longest list of names in one sentence.
const NAMES_MAX: usize = 10;
/// Without a health check, work counts as running from its start, although it may fail soon after.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How long a host may need to run its service again, after a withdrawn drain or a lost lease.
const RETURN_WITHIN: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
#[command(after_help = "\
The host runs no services or jobs until `quorumctl undrain`, even after a reboot. If one of its
services then fails on every standby, the drain is withdrawn, and the exit status is 4.

Examples:
  quorumctl drain web1")]
pub(crate) struct Drain {
    /// Name of the member
    host: String,
    /// How long to wait until the host's services run elsewhere and its jobs have ended
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "15m")]
    wait: Duration,
}

#[derive(Args, Debug)]
#[command(after_help = "\
In a cluster that reports `split_cluster`, naming a member that is not drained ends the block. Stop
the other cluster first, or both run every service.

Examples:
  quorumctl undrain web1")]
pub(crate) struct Undrain {
    /// Name of the drained member
    host: String,
}

fn key(client: &Client) -> JsonKey<'_> {
    JsonKey { client, name: DRAINED_KEY.into() }
}

impl Drain {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let host = &self.host;
        let begun = Instant::now();
        let all = read(client).await?.services;
        if !client.status().await?.members.iter().any(|member| member.name == *host) {
            let message = format!("{host:?} is not a member: `quorumctl members` lists them");
            return Err(Failure::new(NOT_FOUND, message));
        }
        if let Some(obstacle) = obstacle_on(client, &all, host).await? {
            let message = format!("{host} was not drained, because {obstacle}");
            return Err(Failure::new(CONDITION_FAILED, message));
        }

        // The check is part of the update, so that it sees a concurrent drain of another host.
        let now_ms = millis_since_1970(SystemTime::now());
        let change = |drained: &mut Drained| {
            let stranded = all.iter().filter(|view| is_stranded(view, host, drained));
            let stranded: Vec<String> = stranded.map(|view| shown(&view.id())).collect();
            if stranded.is_empty() {
                drained.hosts.entry(host.clone()).or_insert(now_ms);
            }
            stranded
        };
        let stranded = key(client).update(change).await?;
        if !stranded.is_empty() {
            let message = format!(
                "{host} was not drained, because no other host can run {}: repair or undrain a \
                 standby, or stop the service with `quorumctl pause`",
                stranded.join(", ")
            );
            return Err(Failure::new(CONDITION_FAILED, message));
        }

        self.until_empty(client, &all, begun).await?;
        warn_of_other_holders(client, host).await?;
        let line = format!("{host} is drained, until `quorumctl undrain {host}`");
        session.output.print(&json!({ "host": host, "drained": true }), line)?;
        Ok(SUCCESS)
    }

    /// Waits until the work of the host runs elsewhere. `all` is the list from before the drain.
    async fn until_empty(
        &self,
        client: &Client,
        all: &[ServiceView],
        begun: Instant,
    ) -> Result<(), Failure> {
        let host = &self.host;
        let mut moved = Vec::new();
        let mut printed = String::new();
        let mut complete_since = None;
        begin_handovers(client, host, all, &mut moved).await;
        loop {
            let reason = match obstacle(client, host, &mut moved).await {
                Ok(None) => {
                    let stable_for = complete_since.get_or_insert_with(Instant::now).elapsed();
                    if moved.is_empty()
                        || stable_for >= STABLE_AFTER
                        || begun.elapsed() >= self.wait
                    {
                        return Ok(());
                    }
                    sleep(10 * LOOK_EVERY).await;
                    continue;
                }
                Ok(Some(Obstacle::Pending(reason))) => reason,
                Ok(Some(Obstacle::Failed(id, reason))) => {
                    let time_left = self.wait.saturating_sub(begun.elapsed());
                    let outcome = withdraw(client, host, &id, time_left).await?;
                    let message = format!(
                        "the drain of {host} is withdrawn, because {id} works on none of its \
                         standbys ({reason}); {outcome}"
                    );
                    return Err(Failure::new(CONDITION_FAILED, escaped(message.as_bytes())));
                }
                Err(failure) if failure.is_transient() => failure.message,
                Err(failure) => return Err(failure),
            };

            complete_since = None;
            if begun.elapsed() >= self.wait {
                let message = format!("{host} stays drained, but {reason}");
                return Err(Failure::new(CONDITION_FAILED, message));
            }
            if reason != printed {
                print_note(&format!("waiting: {reason}"));
                printed = reason;
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

/// Returns true if `host` runs a service or is its standby, and all its other hosts are drained.
fn is_stranded(view: &ServiceView, host: &str, drained: &Drained) -> bool {
    let able = || view.hosts.iter().chain(&view.standbys).filter(|it| view.may_rely_on(it));
    view.kind.fails_over()
        && view.state != ServiceState::Paused
        && able().any(|it| it == host)
        && able().all(|it| it == host || drained.hosts.contains_key(it))
}

/// Returns true if a service runs on `host`, or is about to return there after a lost lease. Its
/// other hosts do not take over in that gap, because what it follows is still on `host`.
fn belongs_to(view: &ServiceView, host: &str) -> bool {
    use CandidateState::{Drained, Following};
    if !view.hosts.is_empty() {
        return view.hosts.iter().any(|it| it == host);
    }

    let now_ms = millis_since_1970(SystemTime::now());
    let has_just_run = view.history.first().is_some_and(|last| {
        last.node.as_deref() == Some(host)
            && Duration::from_millis(age_ms(last.until_ms, now_ms)) < RETURN_WITHIN
    });
    let state = view.candidates.iter().find(|it| it.host == host).map(|it| it.state);
    has_just_run
        && view.state != ServiceState::Paused
        && !matches!(state, None | Some(Drained | Following))
        && view.candidates.iter().any(|it| it.state == Following)
}

/// Adds a hand-over for each further service that runs on the host.
async fn begin_handovers<'a>(
    client: &Client,
    host: &'a str,
    all: &[ServiceView],
    moved: &mut Vec<Handover<'a>>,
) {
    for view in all.iter().filter(|it| it.kind.fails_over() && belongs_to(it, host)) {
        if moved.iter().all(|handover| handover.id != view.id()) {
            moved.push(Handover::begin(client, view, Destination::AnyExcept(host)).await);
        }
    }
}

/// Lets the host take the service back, and says whether that has worked.
async fn withdraw(
    client: &Client,
    host: &str,
    id: &ServiceId,
    time_left: Duration,
) -> Result<String, Failure> {
    key(client).update(|drained: &mut Drained| drained.hosts.remove(host)).await?;
    print_note(&format!("waiting: {} cannot move, and returns to {host}", shown(id)));

    let runs = |view: &ServiceView| view.id() == *id && view.state == ServiceState::Running;
    let returned = async {
        while !read(client).await.is_ok_and(|all| {
            all.services.iter().any(|view| runs(view) && view.hosts.iter().any(|it| it == host))
        }) {
            sleep(LOOK_EVERY).await;
        }
    };
    Ok(match timeout(RETURN_WITHIN.min(time_left), returned).await {
        Ok(()) => format!("it runs on {host} again"),
        Err(_) => format!("it has not returned to {host}: see `quorumctl services`"),
    })
}

/// Why a drain is not complete.
enum Obstacle {
    Pending(String),
    /// This service has failed on every standby.
    Failed(ServiceId, String),
}

/// Returns what the drain still waits for. Transfers the leadership last, because an election
/// would delay the services.
async fn obstacle<'a>(
    client: &Client,
    host: &'a str,
    moved: &mut Vec<Handover<'a>>,
) -> Result<Option<Obstacle>, Failure> {
    let all = read(client).await?;
    if !all.drained.iter().any(|it| it == host) {
        return Err(Failure::new(CONDITION_FAILED, format!("somebody has undrained {host}")));
    }

    // A service that is slow must not hide one that has failed.
    begin_handovers(client, host, &all.services, moved).await;
    let mut pending = None;
    moved.sort_by_key(|handover| handover.follows);
    for handover in moved {
        // The time of a follower begins when the services that it may follow have moved.
        if handover.follows && pending.is_some() {
            break;
        }
        let Some(view) = all.services.iter().find(|it| it.id() == handover.id) else { continue };
        let state = if view.hosts.iter().any(|it| it == host) {
            outstanding_step(view).unwrap_or_else(|| format!("has not stopped on {host} yet"))
        } else {
            match handover.observe(view, Instant::now()) {
                _ if matches!(view.state, ServiceState::Running | ServiceState::Paused) => continue,
                Progress::Arrived | Progress::Pending => "does not run elsewhere yet".to_owned(),
                Progress::Failed(reason) => return Ok(Some(Obstacle::Failed(view.id(), reason))),
            }
        };
        pending.get_or_insert_with(|| format!("{} {state}", shown(&view.id())));
    }
    if let Some(reason) = pending {
        return Ok(Some(Obstacle::Pending(reason)));
    }

    if let Some(job) = running_job(client, host).await? {
        return Ok(Some(Obstacle::Pending(job)));
    }

    let status = client.status().await?;
    if status.leader.as_deref() == Some(host) {
        let voters = status.members.iter().filter(|it| it.role == MemberRole::Voter);
        if voters.count() > 1 {
            let refused = client.move_leader(None).await.err();
            return Ok(refused
                .map(|error| Obstacle::Pending(format!("it still leads the cluster: {error}"))));
        }
    }
    Ok(None)
}

/// Returns the job that runs on a host. Reads the locks, because a job reports its start later.
pub(crate) async fn running_job(client: &Client, host: &str) -> Result<Option<String>, Error> {
    let mut locks = client.locks().await?.locks;
    locks.retain(|lock| lock.holders.iter().any(|place| place.node.as_deref() == Some(host)));
    let job = locks.iter().find_map(|lock| lock.name.strip_prefix(JOB_KEY_PREFIX.as_bytes()));
    Ok(job.map(|job| format!("job/{} still runs on {host}", escaped(job))))
}

/// Names the elections and locks that no drain can move, because their holders do not obey it.
async fn warn_of_other_holders(client: &Client, host: &str) -> Result<(), Failure> {
    let is_here = |place: &Place| place.node.as_deref() == Some(host);
    let elections = client.elections().await?.elections;
    let quoted = |name: &[u8]| format!("\"{}\"", escaped(name));
    let led = elections.iter().filter(|it| it.leader.iter().any(is_here));
    let mut names: Vec<String> = led.map(|it| quoted(&it.name)).collect();
    let mut timed_locks = Vec::new();
    for lock in client.locks().await?.locks {
        let holders = || lock.holders.iter().filter(|it| is_here(it));
        if holders().any(|it| it.timed.is_none()) {
            names.push(quoted(&lock.name));
        }
        let last = holders().filter_map(|it| it.timed).max_by_key(|it| it.ends_at_ms);
        timed_locks.extend(last.map(|timed| (quoted(&lock.name), timed)));
    }

    // The locks that end last decide when the host is idle.
    timed_locks.sort_by_key(|(_, timed)| timed.ends_at_ms);
    for (name, timed) in timed_locks.iter().rev().take(NAMES_MAX) {
        print_note(&format!("{host} still holds {name}: {}", timed_text(*timed)));
    }
    if !names.is_empty() {
        print_note(&format!(
            "{host} still holds {}: an API client, a command under `lock`, or an outdated \
             supervisor ignores a drain, so stop or restart it",
            names[..names.len().min(NAMES_MAX)].join(", ")
        ));
    }
    Ok(())
}

fn shown(id: &ServiceId) -> String {
    escaped(id.to_string().as_bytes())
}

impl Undrain {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let host = &self.host;
        let is_member = client.status().await?.members.iter().any(|member| member.name == *host);
        let change = |drained: &mut Drained| {
            let before = drained.clone();
            // A script that drains and undrains a host must not end a block by the way.
            let was_drained = drained.hosts.remove(host).is_some();
            if before.is_drained_by_block(host) || (is_member && !was_drained) {
                drained.split = None;
            }
            (before, drained.clone())
        };
        let (before, after) = key(client).update(change).await?;
        if before == after {
            let message =
                format!("{host:?} is not drained: `quorumctl services` shows the drained hosts");
            return Err(Failure::new(NOT_FOUND, message));
        }

        let line = if after.split.is_some() {
            format!("{host} is undrained, but the cluster is still blocked: see `quorumctl status`")
        } else {
            if before.split.is_some() {
                print_note("this cluster is no longer blocked as a second one");
            }
            until_standbys_return(client, |_, absent| absent == host).await;
            format!("{host} may run services and jobs again")
        };
        session.output.print(&json!({ "host": host, "drained": false }), line)?;
        Ok(SUCCESS)
    }
}
