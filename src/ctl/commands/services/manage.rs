//! `quorumctl unmanage` and `manage`: leave a service to an operator, and supervise it again.

use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quorumd_base::{Maintenance, Stage, StageChange};
use quorumd_client::messages::Situation;
use quorumd_client::{CandidateView, Client, Code, Error, ServiceId, ServiceKind, ServiceView};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS};
use quorumd_supervisor::management::until_record;
use quorumd_support::terminal::{escaped, print_note};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::moving::until_standbys_return;
use super::{LOOK_EVERY, find, read};
use crate::confirm::{ask_to_continue, has_terminal};
use crate::session::{Session, duration};

/// How long a command waits for a report that nothing depends on. Its host may be down.
const REPORT_WITHIN: Duration = Duration::from_secs(5);

const UNMANAGED_AGAIN: &str = "somebody has run `quorumctl unmanage` again";

#[derive(Args, Debug)]
#[command(after_help = "\
Until `quorumctl manage`, no host starts, stops, checks or fences the service.

Examples:
  quorumctl unmanage db --reason upgrade")]
pub(crate) struct Unmanage {
    /// Service or virtual IP: NAME or KIND/NAME
    name: String,
    /// Reason for the maintenance, shown to other operators
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// How long to wait for the confirmation of the service's host
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "30s")]
    wait: Duration,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  quorumctl manage db\n  quorumctl manage db --force")]
pub(crate) struct Manage {
    /// Unmanaged service or virtual IP: NAME or KIND/NAME
    name: String,
    /// Assert that the service's host is powered off, so that another host starts the service
    #[arg(long)]
    force: bool,
    /// How long to wait for the confirmation of the service's host
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "2m")]
    wait: Duration,
}

impl Unmanage {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let id = find(&read(client).await?.services, &self.name)?.id();
        let name = escaped(self.name.as_bytes());
        let earlier = client.maintenance(&id).await?;
        client.unmanage(&id, self.reason.as_deref()).await?;

        let record = settled(client, &id, &[Stage::Requested, Stage::Blocked], self.wait).await?;
        let hosts = holders(client, &id).await?;
        let host = hosts.first().map_or("its host", String::as_str);
        match record.as_ref().map(|record| (record.stage, record)) {
            Some((Stage::Confirmed, record)) => {
                if self.reason.is_some() && earlier.is_some() {
                    let note = escaped(record.note.as_bytes());
                    print_note(&format!("{name} keeps its earlier record: unmanaged {note}"));
                }
            }
            Some((Stage::Requested, record)) => {
                client.manage_step(&id, StageChange::Manage, record).await?;
                return refuse(format!(
                    "{name} stays managed, because the supervisor on {host} has not responded: it \
                     is down or stopping, or cannot write its state"
                ));
            }
            Some((Stage::Blocked, _)) => {
                return refuse(format!(
                    "{name} no longer fails over, but {host} has not confirmed, and may still stop \
                     or fence it: repeat this command, or run `quorumctl manage {name}`"
                ));
            }
            Some((Stage::Resuming, _)) | None => {
                return refuse(format!(
                    "{name} stays managed, because it has left its host or somebody has run \
                     `quorumctl manage`: repeat this command"
                ));
            }
        }

        let is_late = |host: &CandidateView| !is_hands_off(host);
        let is_reversed = |stage| stage != Some(Stage::Confirmed);
        let reported = remaining_hosts(client, &id, is_late, REPORT_WITHIN);
        let Some(late_hosts) = unless_reversed(client, &id, is_reversed, reported).await? else {
            return refuse(format!("somebody has run `quorumctl manage {name}`"));
        };
        for late in late_hosts {
            print_note(&format!("{late} has not confirmed, and may stop what you start there"));
        }
        let place = hosts.first().map(|host| format!(" on {host}")).unwrap_or_default();
        let line = format!("{name} is unmanaged{place}, until `quorumctl manage {name}`");
        let result = json!({ "service": id.to_string(), "managed": false, "hosts": hosts });
        session.output.print(&result, line)?;
        Ok(SUCCESS)
    }
}

impl Manage {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let name = escaped(self.name.as_bytes());
        let Some((id, record)) = find_unmanaged(client, &self.name).await? else {
            let message = format!("{name} is not unmanaged: see `quorumctl services`");
            return Err(Failure::new(NOT_FOUND, message));
        };

        if self.force {
            print_note(&format!("warning: unless its host is off, {name} will run twice"));
            if has_terminal() {
                ask_to_continue()?;
            }
        }
        let step = if self.force { StageChange::Force } else { StageChange::Manage };
        client.manage_step(&id, step, &record).await?;

        let is_reversed = |stage| !matches!(stage, None | Some(Stage::Resuming));
        let managed = self.until_managed(client, &id);
        if unless_reversed(client, &id, is_reversed, managed).await?.is_none() {
            return refuse(UNMANAGED_AGAIN.to_owned());
        }

        let result = json!({ "service": id.to_string(), "managed": true });
        session.output.print(&result, format!("{name} is managed again"))?;
        Ok(SUCCESS)
    }

    /// Waits until the supervisors have taken the service back.
    async fn until_managed(&self, client: &Client, id: &ServiceId) -> Result<(), Failure> {
        if self.force {
            return remaining_hosts(client, id, is_hands_off, REPORT_WITHIN).await.map(drop);
        }

        let name = escaped(self.name.as_bytes());
        let mut confirming = pin!(self.unconfirmed(client, id));
        let unconfirmed = match timeout(REPORT_WITHIN, &mut confirming).await {
            Ok(unconfirmed) => unconfirmed,
            Err(_) => {
                print_note(&format!("waiting for the supervisors of {name} to confirm"));
                confirming.await
            }
        };
        if let Some(hosts) = unconfirmed? {
            return refuse(format!(
                "{name} stays unmanaged until {hosts} has confirmed: start its supervisor or \
                 see its journal, and repeat this command, or power the host off and run \
                 `quorumctl manage {name} --force`"
            ));
        }
        remaining_hosts(client, id, is_hands_off, REPORT_WITHIN).await?;
        until_standbys_return(client, |view, _| view.id() == *id).await;
        Ok(())
    }

    /// Waits for the end of the maintenance. Returns the hosts that prevent it.
    async fn unconfirmed(
        &self,
        client: &Client,
        id: &ServiceId,
    ) -> Result<Option<String>, Failure> {
        let Some(record) = client.maintenance(id).await? else { return Ok(None) };

        // Without a holder, the operator may have mounted the disk on any of the hosts.
        if record.lease.is_none() && record.stage == Stage::Resuming {
            let hosts = remaining_hosts(client, id, is_hands_off, self.wait).await?;
            if !hosts.is_empty() {
                return Ok(Some(hosts.join(" and ")));
            }
            client.manage_step(id, StageChange::Force, &record).await?;
            return Ok(None);
        }

        match settled(client, id, &[Stage::Resuming], self.wait).await? {
            None => Ok(None),
            Some(record) if record.stage == Stage::Resuming => {
                Ok(holders(client, id).await?.pop().or_else(|| Some("its host".to_owned())))
            }
            Some(_) => refuse(UNMANAGED_AGAIN.to_owned()),
        }
    }
}

/// Finds a record without the list, which lacks a service whose hosts were all removed.
async fn find_unmanaged(
    client: &Client,
    name: &str,
) -> Result<Option<(ServiceId, Maintenance)>, Error> {
    let by_kind = [ServiceKind::Service, ServiceKind::Address]
        .map(|kind| ServiceId { kind, name: name.to_owned() });
    for id in ServiceId::parse(name).into_iter().chain(by_kind) {
        if let Some(record) = client.maintenance(&id).await? {
            return Ok(Some((id, record)));
        }
    }
    Ok(None)
}

/// Says what to do if the service is unmanaged.
pub(crate) async fn obstacle(client: &Client, id: &ServiceId) -> Result<Option<String>, Error> {
    if !matches!(id.kind, ServiceKind::Service | ServiceKind::Address) {
        return Ok(None);
    }
    let record = match client.maintenance(id).await {
        // The user may lack the right to read about this service.
        Err(error) if error.code() == Some(Code::Forbidden) => None,
        record => record?,
    };

    let record = record.filter(|record| record.stage != Stage::Requested);
    let text = record.map(|record| format!("{id} is {record}; run `quorumctl manage {id}` first"));
    Ok(text.map(|text| escaped(text.as_bytes())))
}

/// Returns the [`obstacle`] of a service on which an operator may be working on `host`.
pub(crate) async fn obstacle_on(
    client: &Client,
    services: &[ServiceView],
    host: &str,
) -> Result<Option<String>, Error> {
    for view in services {
        let is_candidate = view.candidates.iter().any(|candidate| candidate.host == host);
        let is_concerned = view.hosts == [host] || (view.hosts.is_empty() && is_candidate);
        if is_concerned && let Some(obstacle) = obstacle(client, &view.id()).await? {
            return Ok(Some(obstacle));
        }
    }
    Ok(None)
}

/// Returns the result of `wait`, or `None` as soon as the stage shows that somebody has run the
/// opposite command.
async fn unless_reversed<T>(
    client: &Client,
    id: &ServiceId,
    is_reversed: impl Fn(Option<Stage>) -> bool,
    wait: impl Future<Output = Result<T, Failure>>,
) -> Result<Option<T>, Failure> {
    let is_reversed = |record: Option<&Maintenance>| is_reversed(record.map(|it| it.stage));
    let result = tokio::select! {
        result = wait => result?,
        _ = until_record(client, id, is_reversed) => return Ok(None),
    };

    // The watch may lag behind the wait.
    let record = client.maintenance(id).await?;
    Ok((!is_reversed(record.as_ref())).then_some(result))
}

/// Returns the record when it has left the `pending` stages, or as it is after `wait`.
async fn settled(
    client: &Client,
    id: &ServiceId,
    pending: &[Stage],
    wait: Duration,
) -> Result<Option<Maintenance>, Error> {
    let changed = until_record(client, id, |record| {
        record.is_none_or(|record| !pending.contains(&record.stage))
    });
    match timeout(wait, changed).await {
        Ok(record) => Ok(record),
        Err(_) => client.maintenance(id).await,
    }
}

/// Waits until no host is pending, and returns those that still are after `wait`.
async fn remaining_hosts(
    client: &Client,
    id: &ServiceId,
    is_pending: impl Fn(&CandidateView) -> bool,
    wait: Duration,
) -> Result<Vec<String>, Failure> {
    let begun = Instant::now();
    loop {
        let candidates = view_of(client, id).await?.into_iter().flat_map(|view| view.candidates);
        let hosts: Vec<String> = candidates.filter(&is_pending).map(|it| it.host).collect();
        if hosts.is_empty() || begun.elapsed() >= wait {
            return Ok(hosts);
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn holders(client: &Client, id: &ServiceId) -> Result<Vec<String>, Failure> {
    Ok(view_of(client, id).await?.map(|view| view.hosts).unwrap_or_default())
}

async fn view_of(client: &Client, id: &ServiceId) -> Result<Option<ServiceView>, Failure> {
    Ok(read(client).await?.services.into_iter().find(|view| view.id() == *id))
}

fn is_hands_off(candidate: &CandidateView) -> bool {
    candidate.situation == Some(Situation::Unmanaged)
}

fn refuse<T>(message: String) -> Result<T, Failure> {
    Err(Failure::new(CONDITION_FAILED, message))
}
