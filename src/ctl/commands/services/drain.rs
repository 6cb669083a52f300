//! `quorumctl drain` and `undrain`: empty a host for maintenance, and let it work again.

use std::time::{Duration, SystemTime};

use clap::Args;
use quorumd_base::{DRAINED_KEY, JOB_KEY_PREFIX};
use quorumd_client::messages::Drained;
use quorumd_client::{Client, Error, MemberRole, Place, ServiceId, ServiceState, ServiceView};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS};
use quorumd_support::os::millis_since_1970;
use quorumd_support::terminal::{escaped, print_note};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::manage::obstacle_on;
use super::moving::until_standbys_return;
use super::{LOOK_EVERY, outstanding_step, read};
use crate::json_key::JsonKey;
use crate::session::{Session, duration};

/// Longest list of names in one sentence.
const NAMES_MAX: usize = 10;

#[derive(Args, Debug)]
#[command(after_help = "\
The host runs no services or jobs until `quorumctl undrain`, even after a reboot.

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
#[command(after_help = "Examples:\n  quorumctl undrain web1")]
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

        let mut moved = Vec::new();
        let mut printed = String::new();
        note_services_on(host, &all, &mut moved);
        loop {
            let reason = match obstacle(client, host, &mut moved).await {
                Ok(None) => break,
                Ok(Some(reason)) => reason,
                Err(failure) if failure.is_transient() => failure.message,
                Err(failure) => return Err(failure),
            };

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

        warn_of_other_holders(client, host).await?;
        let line = format!("{host} is drained, until `quorumctl undrain {host}`");
        session.output.print(&json!({ "host": host, "drained": true }), line)?;
        Ok(SUCCESS)
    }
}

/// Returns true if `host` runs a service or is its standby, and all its other hosts are drained.
fn is_stranded(view: &ServiceView, host: &str, drained: &Drained) -> bool {
    let able = || view.hosts.iter().chain(&view.standbys);
    view.kind.fails_over()
        && view.state != ServiceState::Paused
        && able().any(|it| it == host)
        && able().all(|it| it == host || drained.hosts.contains_key(it))
}

fn note_services_on(host: &str, all: &[ServiceView], moved: &mut Vec<ServiceId>) {
    for view in all.iter().filter(|it| it.kind.fails_over() && it.hosts.iter().any(|it| it == host))
    {
        if !moved.contains(&view.id()) {
            moved.push(view.id());
        }
    }
}

/// Returns what the drain still waits for. Transfers the leadership last, because an election
/// would delay the services.
async fn obstacle(
    client: &Client,
    host: &str,
    moved: &mut Vec<ServiceId>,
) -> Result<Option<String>, Failure> {
    let all = read(client).await?;
    if !all.drained.iter().any(|it| it == host) {
        return Err(Failure::new(CONDITION_FAILED, format!("somebody has undrained {host}")));
    }

    note_services_on(host, &all.services, moved);
    for view in all.services.iter().filter(|view| moved.contains(&view.id())) {
        let name = shown(&view.id());
        if view.hosts.iter().any(|it| it == host) {
            let state =
                outstanding_step(view).unwrap_or_else(|| format!("has not stopped on {host} yet"));
            return Ok(Some(format!("{name} {state}")));
        }
        if !matches!(view.state, ServiceState::Running | ServiceState::Paused) {
            let failure = if view.problem.is_some() { view.last_failure() } else { None };
            let failure = failure.map(|(on, it)| format!(" (last on {on}: {})", it.detail));
            let failure = escaped(failure.unwrap_or_default().as_bytes());
            let mut reason = format!("{name} does not run elsewhere yet{failure}");
            if view.state == ServiceState::Down && view.standbys.is_empty() {
                reason += &format!("; no standby is left, so consider `quorumctl undrain {host}`");
            }
            return Ok(Some(reason));
        }
    }

    if let Some(job) = running_job(client, host).await? {
        return Ok(Some(job));
    }

    let status = client.status().await?;
    if status.leader.as_deref() == Some(host) {
        let voters = status.members.iter().filter(|it| it.role == MemberRole::Voter);
        if voters.count() > 1 {
            let refused = client.move_leader(None).await.err();
            return Ok(refused.map(|error| format!("it still leads the cluster: {error}")));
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
    let locks = client.locks().await?.locks;
    let led = elections.iter().filter(|it| it.leader.iter().any(is_here)).map(|it| &it.name);
    let held = locks.iter().filter(|it| it.holders.iter().any(is_here)).map(|it| &it.name);
    let names: Vec<String> = led.chain(held).map(|name| format!("\"{}\"", escaped(name))).collect();
    if !names.is_empty() {
        print_note(&format!(
            "{host} still holds {}: an API client, a command under `lock`, or a supervisor from \
             before the upgrade ignores a drain, so stop or restart it",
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
        let change =
            |drained: &mut Drained| drained.hosts.remove(host).inspect(|_| drained.split = None);
        if key(client).update(change).await?.is_none() {
            let message =
                format!("{host:?} is not drained: `quorumctl services` shows the drained hosts");
            return Err(Failure::new(NOT_FOUND, message));
        }
        until_standbys_return(client, |_, absent| absent == host).await;
        let line = format!("{host} may run services and jobs again");
        session.output.print(&json!({ "host": host, "drained": false }), line)?;
        Ok(SUCCESS)
    }
}
