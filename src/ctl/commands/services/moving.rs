//! `quorumctl move`: stops a service on its host, and returns when it runs on another one.
//!
//! While this command runs, a key under its lease makes all hosts but one leave the queue. So a
//! move that is interrupted leaves nothing behind.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quorumd_client::messages::Move as MoveValue;
use quorumd_client::{
    Bind, CandidateState, Client, Code, DurationText, GrantLeaseRequest, HexId, PutCondition,
    PutOptions, ServiceId, ServiceKind, ServiceState, ServiceView, WriteOptions,
};
use quorumd_supervisor::candidate::requirement::move_key;
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, SUCCESS};
use quorumd_supervisor::retry::unless_signalled;
use quorumd_supervisor::signals::Signals;
use quorumd_support::terminal::{escaped, print_note};
use tokio::time::{Instant, interval, sleep, timeout};

use super::handover::{ABSENCE_MAX, Destination, Handover, Progress, state_line};
use super::{LOOK_EVERY, find, manage, outstanding_step, read};
use crate::session::{Session, duration};

/// How long the other hosts stay away after this command was killed.
const TTL: Duration = Duration::from_secs(6);
/// Without a health check, work counts as running from its start, although it may fail at once.
const WATCHED_FOR: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
#[command(after_help = "\
The service stays on its new host until it stops there; `preempt` does not move it back.

Examples:
  quorumctl move db
  quorumctl move db --to web2")]
pub(crate) struct Move {
    /// Service to move: NAME or KIND/NAME
    name: String,
    /// Host to move the service to [default: its first standby]
    #[arg(long, value_name = "HOST")]
    to: Option<String>,
    /// How long to wait until the service runs on the new host
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "5m")]
    wait: Duration,
}

impl Move {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let mut signals = Signals::listen()?;
        let mut all = read(client).await?.services;
        all.retain(|view| view.kind.fails_over());
        let mut view = find(&all, &self.name)?.clone();
        let name = escaped(view.name.as_bytes());
        if let Some(obstacle) = manage::obstacle(client, &view.id()).await? {
            return Err(Failure::new(CONDITION_FAILED, obstacle));
        }
        let to = match target(&view, self.to.as_deref()) {
            Ok(Some(to)) => to,
            Ok(None) => return Err(cannot_move(&view, &why_no_standby(client, &view).await)),
            Err(why) => return Err(cannot_move(&view, &why)),
        };
        if view.hosts != [to.clone()] || view.state != ServiceState::Running {
            let signalled = unless_signalled(&mut signals, pending());
            view = move_to(client, &view, &to, self.wait, signalled).await?;
        } else if waiting_hosts(client, &view).await.contains(&to) {
            print_note(&escaped(format!("nothing was moved: {}", same_host(&to)).as_bytes()));
        }
        session.output.print(&view, format!("{name} runs on {to}"))?;
        Ok(SUCCESS)
    }
}

/// Moves a service, and returns its entry when it runs on `to`. `interrupted` ends the move early.
pub(crate) async fn move_to(
    client: &Client,
    view: &ServiceView,
    to: &str,
    wait: Duration,
    interrupted: impl Future<Output = Result<ServiceView, Failure>>,
) -> Result<ServiceView, Failure> {
    let ttl = Some(DurationText(TTL));
    let info = Some("quorumctl move".to_owned());
    let request = GrantLeaseRequest { ttl, info, bind: Some(Bind::None), ..Default::default() };
    let lease = client.grant_lease(&request, &WriteOptions::default()).await?.answer.lease;

    let mut interrupted = pin!(interrupted);
    let mut handover = None;
    let mut is_ordered = false;
    let moved = async {
        let handover = handover.insert(Handover::begin(client, view, Destination::Host(to)).await);
        order(client, &view.id(), to, lease).await?;
        is_ordered = true;
        let arrived = timeout(wait, until_arrived(client, handover)).await;
        let arrived = match arrived {
            Ok(arrived) => arrived,
            Err(_) => Err(why_late(client, view, to).await),
        };
        arrived.map_err(|why| cannot_move(view, &why))
    };
    let mut moved = tokio::select! {
        moved = moved => moved,
        interrupted = &mut interrupted => interrupted,
        () = keep_alive(client, lease) => Err(cannot_move(view, "this host was offline too long")),
    };

    // If this fails, the lease expires.
    let _ = client.revoke_lease(lease, &WriteOptions::default()).await;
    if let (Ok(_), Some(handover)) = (&moved, &handover) {
        tokio::select! {
            why = until_failed(client, handover) => moved = Err(cannot_move(view, &why)),
            interrupted = interrupted => moved = interrupted,
            () = sleep(WATCHED_FOR) => {}
        }
    }
    until_standbys_return(client, |it, _| it.id() == view.id()).await;
    if is_ordered
        && let Err(failure) = &mut moved
        && !failure.message.is_empty()
        && let Some(text) = interruption(client, view).await
    {
        failure.message += &escaped(format!("; {text}").as_bytes());
    }
    moved
}

/// Says what has become of a service that a failed move has stopped.
async fn interruption(client: &Client, before: &ServiceView) -> Option<String> {
    let source = before.hosts.first()?;
    let now = read(client).await.ok()?.services.into_iter().find(|it| it.id() == before.id())?;
    let last_holder = |view: &ServiceView| view.history.first().map(|past| past.token);
    if last_holder(&now) == last_holder(before) && now.state != ServiceState::Stopping {
        return None;
    }

    let outcome = match now.hosts.first() {
        Some(host) if now.state == ServiceState::Running => format!("it now runs on {host}"),
        _ => format!("`quorumctl services {}` shows when it runs again", now.id().shell_word()),
    };
    Some(format!("the move has interrupted it on {source}, and {outcome}"))
}

fn cannot_move(view: &ServiceView, why: &str) -> Failure {
    Failure::new(CONDITION_FAILED, escaped(format!("cannot move {}: {why}", view.name).as_bytes()))
}

/// Returns the host to which the service can move, or `None` if it has no standby.
fn target(view: &ServiceView, wanted: Option<&str>) -> Result<Option<String>, String> {
    use CandidateState::*;
    if view.state == ServiceState::Paused {
        return Err("it is paused: run `quorumctl resume` first".to_owned());
    }
    if view.hosts.len() > 1 {
        return Err("it runs on several hosts at once: drain one of them instead".to_owned());
    }
    let candidates = || view.candidates.iter().filter(|it| view.may_rely_on(&it.host));
    let in_state = |state| candidates().find(|it| it.state == state);
    let found = match wanted {
        Some(host) => candidates().find(|it| it.host == host),
        None => in_state(Standby).or(in_state(Following)),
    };
    match (found, wanted) {
        (Some(it), _) if matches!(it.state, Standby | Starting | Running) => {
            Ok(Some(it.host.clone()))
        }
        (Some(it), _) if it.state == Following => Err(format!(
            "its host is set by `follows`, so move what it follows instead ({}: {})",
            it.host, it.detail
        )),
        (Some(it), _) => Err(state_line(it)),
        (None, Some(host)) => Err(format!("it is not set up on a member named {host}")),
        (None, None) => Ok(None),
    }
}

/// A queue can have waiters that are no standbys for a move.
async fn why_no_standby(client: &Client, view: &ServiceView) -> String {
    let waiting = waiting_hosts(client, view).await;
    match view.hosts.first() {
        Some(host) if waiting.contains(host) => {
            format!("it has no standby on another host; {}", same_host(host))
        }
        Some(host) if waiting.iter().any(|it| !view.may_rely_on(it)) => format!(
            "it has no standby on a member, and a move cannot go from a member to an agent. To \
             hand over, stop the program that leads on {host}"
        ),
        _ => format!("it has no standby: see `quorumctl services {}`", view.name),
    }
}

fn same_host(host: &str) -> String {
    format!(
        "another candidate waits on {host} itself, but a move chooses a host, not one of its \
         candidates. To hand over, stop the program that leads"
    )
}

/// Returns the host of each waiter. The list of services cannot tell, because it has one row for
/// each host. This only improves a message, so an error counts as an empty queue.
async fn waiting_hosts(client: &Client, view: &ServiceView) -> Vec<String> {
    let Some(queue) = view.id().queue_name() else { return Vec::new() };
    let waiters = match view.kind {
        ServiceKind::Lock => client.lock_view(queue).await.map(|lock| lock.waiters),
        _ => client.election(queue).await.map(|election| election.candidates),
    };
    waiters.unwrap_or_default().into_iter().filter_map(|waiter| waiter.node).collect()
}

async fn order(client: &Client, id: &ServiceId, to: &str, lease: HexId) -> Result<(), Failure> {
    let value = MoveValue { kind: id.kind, to: to.to_owned() };
    let value = serde_json::to_vec(&value).map_err(std::io::Error::from)?;
    let write = WriteOptions::retrying(TTL);
    let options = PutOptions { condition: PutCondition::Absent, lease: Some(lease), write };
    match client.put_with(move_key(id), value, &options).await {
        Err(error) if error.code() == Some(Code::PreconditionFailed) => Err(Failure::new(
            CONDITION_FAILED,
            "another `quorumctl move` of this service is still running",
        )),
        response => Ok(response.map(drop)?),
    }
}

async fn why_late(client: &Client, before: &ServiceView, to: &str) -> String {
    let all = read(client).await.map(|all| all.services).unwrap_or_default();
    let view = all.iter().find(|view| view.id() == before.id());
    if let Some(step) = view.and_then(outstanding_step) {
        return format!("it {step}; the move is cancelled, so repeat it with a longer --wait");
    }

    let mut holders = view.iter().flat_map(|view| &view.hosts);
    match holders.find(|host| *host != to) {
        Some(host) => format!("it has not stopped on {host} in time"),
        None => format!("it did not start on {to} in time"),
    }
}

/// Returns when the lease has ended.
async fn keep_alive(client: &Client, lease: HexId) {
    let mut due = interval(TTL / 6);
    loop {
        due.tick().await;
        if client.keep_alive(lease).await.is_err_and(|it| it.code() == Some(Code::LeaseNotFound)) {
            return;
        }
    }
}

/// Waits until the service runs on its target. Fails as soon as that host fails or leaves, so that
/// the other hosts may run the service again.
async fn until_arrived(
    client: &Client,
    handover: &mut Handover<'_>,
) -> Result<ServiceView, String> {
    loop {
        sleep(LOOK_EVERY).await;
        let Ok(all) = read(client).await else { continue };
        let view = all.services.into_iter().find(|view| view.id() == handover.id);
        let view = view.ok_or("its supervisors were stopped")?;

        match handover.observe(&view, Instant::now()) {
            Progress::Pending => {}
            Progress::Arrived => return Ok(view),
            Progress::Failed(_) if view.state == ServiceState::Paused => {
                return Err("it is paused".to_owned());
            }
            Progress::Failed(reason) => return Err(reason),
        }
    }
}

/// Returns the reason when the service fails on its target.
async fn until_failed(client: &Client, handover: &Handover<'_>) -> String {
    loop {
        let all = read(client).await.map(|all| all.services).unwrap_or_default();
        let view = all.iter().find(|view| view.id() == handover.id);
        let mut candidates = view.iter().flat_map(|view| &view.candidates);
        if let Some(reason) = candidates.find_map(|it| handover.new_failure(it)) {
            return reason;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Gives the other hosts a moment to enter the queue again, so that the next command finds them.
pub(super) async fn until_standbys_return(
    client: &Client,
    concerns: impl Fn(&ServiceView, &str) -> bool,
) {
    let waits = |view: &ServiceView| {
        view.candidates
            .iter()
            .any(|it| it.state == CandidateState::Absent && concerns(view, &it.host))
    };
    let returned = async {
        while read(client).await.is_ok_and(|all| all.services.iter().any(waits)) {
            sleep(LOOK_EVERY).await;
        }
    };
    // An application returns with its next request, and a host that is down does not return.
    let _ = timeout(ABSENCE_MAX, returned).await;
}
