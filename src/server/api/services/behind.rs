//! Keeps services under control on a host that has stopped applying changes (`replica/lag.rs`).
//!
//! Such a host can still write, but never learns the outcome. Its daemon writes a *marker* key, so
//! that the host counts as no standby. For each marked host, the leader adds to its status which
//! services must leave that host. The daemon requests that status, and passes it on to the holders.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumd_base::{SERVICE_REPORT_PREFIX, Span, Stage, limits};
use quorumd_client::messages::{Exclusion, HealthNote, ServiceId};
use quorumd_engine::replica::{RequestError, Role};
use quorumd_engine::state::{Condition, Operation, Record, Selection};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use super::facts::{self, Entry, Hosts, queue_of};
use crate::api::context::Context;
use crate::api::rights::permit::read_queue;
use crate::api::tables::handovers::Handover;
use crate::host::Subject;
use crate::node::{Node, NodeStatus, Topic, sleep_at_most};
use crate::sidecar::http::problem::ApiError;

/// Follows the name of the host in the key of its marker.
const MARKER_SUFFIX: &str = "/behind";
/// How often the marker is written again, or looked for, because a write may be lost or late.
const MARK_EVERY: Duration = Duration::from_secs(10);
/// Pause between two requests to the leader, each of which costs a TLS handshake.
const REQUEST_EVERY: Duration = Duration::from_secs(1);
/// How long a write is pursued whose outcome this host cannot learn.
const SEND_FOR: Span = Span::from_millis(500);

/// Runs as long as the API is served.
pub(crate) async fn attend(context: Arc<Context>) -> Infallible {
    let node = &context.node;
    let mut changes = node.follow(Topic::Status);
    let key = Bytes::from(format!("{SERVICE_REPORT_PREFIX}{}{MARKER_SUFFIX}", node.status().name));
    let mut marked_at: Option<Instant> = None;

    loop {
        let status = node.status();
        if let Some(reason) = status.replica.behind {
            if marked_at.is_none_or(|at| at.elapsed() >= MARK_EVERY) {
                marked_at = Some(Instant::now());
                let key = key.clone();
                let value = reason.to_string().into();
                let mark = Operation::Put { key, value, lease: None, condition: Condition::None };
                let _ = node.submit(mark, None, SEND_FOR).await;
            }

            // Without a response, nothing is known that would justify a stop.
            let handovers = request_handovers(&context, &status).await;
            context.handovers.replace(handovers.unwrap_or_default());
            sleep(REQUEST_EVERY).await;
            continue;
        }
        context.handovers.replace(Vec::new());

        // The marker may be among the entries that this node has yet to apply.
        let is_stored = matches!(node.view().machine.get(&key, None), Ok(Some(_)));
        if status.replica.ready && (marked_at.take().is_some() || is_stored) {
            let selection = Selection::Key(key.clone());
            let unmark = Operation::Delete { selection, condition: Condition::None };
            let _ = node.submit(unmark, None, limits::TIMEOUT_DEFAULT).await;
        }
        tokio::select! {
            () = changes.changed() => {}
            () = sleep_at_most(MARK_EVERY) => {}
        }
    }
}

async fn request_handovers(context: &Context, status: &NodeStatus) -> Option<Vec<Handover>> {
    #[derive(Deserialize)]
    struct LeaderStatus {
        handovers: Vec<Handover>,
    }

    let leader = status.replica.members.iter().find(|member| member.leader)?;
    let request = context.services.enrolment.member_status(&leader.name, &leader.address);
    let json = timeout(limits::MEMBER_STATUS_TIMEOUT.as_duration(), request).await.ok()?.ok()?;
    let LeaderStatus { mut handovers } = serde_json::from_slice(&json).ok()?;
    handovers.retain(|handover| handover.host == status.name);
    Some(handovers)
}

/// Writes a report. On a host that applies nothing, a report counts once it was sent: a supervisor
/// repeats its report regularly anyway, but would retry an unknown outcome twice a second.
pub(super) async fn write(
    context: &Context,
    uid: u32,
    operation: Operation,
    time_limit: Span,
) -> Result<(), ApiError> {
    let is_behind = context.node.status().replica.behind.is_some();
    let time_limit = if is_behind { time_limit.min(SEND_FOR) } else { time_limit };
    match context.node.submit_as(Some(uid), operation, None, time_limit).await {
        Err(RequestError::OutcomeUnknown) if is_behind => Ok(()),
        outcome => context.accepted_outcome(outcome?).map(drop),
    }
}

/// Returns the hosts that have a marker among these records, each with the reason.
pub(super) fn hosts(records: &[Record]) -> BTreeMap<String, String> {
    let marked = |record: &Record| {
        let key = str::from_utf8(&record.key).ok()?.strip_prefix(SERVICE_REPORT_PREFIX)?;
        let host = key.strip_suffix(MARKER_SUFFIX).filter(|host| !host.contains('/'))?;
        Some((host.to_owned(), String::from_utf8_lossy(&record.value).into_owned()))
    };
    records.iter().filter_map(marked).collect()
}

/// On the leader, returns the handovers of all marked hosts, those with an order first.
pub(crate) fn handovers(node: &Node) -> Vec<Handover> {
    if node.status().replica.role != Role::Leader {
        return Vec::new();
    }

    let (hosts, entries) = facts::collect(node);
    let is_managed = |entry: &&Entry| {
        let name = entry.id.queue_name().unwrap_or_default();
        let maintenance = node.view().machine.maintenance(name.as_bytes());
        maintenance.is_none_or(|maintenance| matches!(maintenance.stage, Stage::Requested))
    };
    let mut handovers = Vec::new();
    for entry in entries.iter().filter(|entry| entry.id.kind.fails_over()).filter(is_managed) {
        let holders = entry.holders.iter();
        handovers.extend(holders.filter_map(|(holder, _)| handover(entry, holder, &hosts)));
    }
    handovers.sort_by_key(|handover| handover.order.is_none());
    handovers
}

fn handover(entry: &Entry, holder: &str, hosts: &Hosts) -> Option<Handover> {
    if !hosts.behind.contains_key(holder) {
        return None;
    }

    let order =
        Exclusion::of(holder, entry.pause.as_deref(), &hosts.drained, entry.moves_to.as_deref())
            .map(|exclusion| exclusion.describe("it"));
    let is_wanted = entry.waiters.iter().any(|waiter| !hosts.behind.contains_key(waiter));
    if order.is_none() && !is_wanted {
        return None;
    }
    Some(Handover { host: holder.to_owned(), service: entry.id.to_string(), order })
}

/// Returns the handovers of this host that `subject` may see, as notes of the status.
pub(crate) fn notes(context: &Context, subject: &Subject) -> Vec<HealthNote> {
    let note = |handover: Handover| {
        let id = ServiceId::parse(&handover.service)?;
        if !context.may(subject, read_queue(&queue_of(&id)?)) {
            return None;
        }

        let (code, cause) = match &handover.order {
            Some(order) => (HealthNote::HANDOVER_ORDERED, order.as_str()),
            None => (HealthNote::HANDOVER_WANTED, "this host is behind, and another one is ready"),
        };
        Some(HealthNote::handover(code, &id, cause))
    };
    context.handovers.all().into_iter().filter_map(note).collect()
}
