//! Makes services of the applications that use `/v1/lead`, which have no supervisor.
//!
//! The daemon writes one report when a host's first candidate calls, so that the host is missed if
//! the application dies. The state is read from the queue, so a change of leader writes no report.

use std::time::{Duration, SystemTime};

use quorumd_base::{MOVE_PREFIX, PAUSE_PREFIX, Span};
use quorumd_client::messages::{
    CandidateState, DurationText, Exclusion, ServiceId, ServiceReport, Situation,
};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Candidate, Condition, Lease, Operation, Selection, StateMachine};
use quorumd_support::os::{millis_since_1970, time_text};

use super::facts::{self, report_key, report_of};
use super::room::{Counts, Group};
use crate::api::context::Context;
use crate::node::Node;
use crate::sidecar::http::problem::ApiError;

/// How soon a pause, a drain or a move is noticed between two requests.
pub(crate) const CHECK_OBSTACLE_EVERY: Span = Span::from_millis(250);
/// The reported end of a step is corrected if it is wrong by more than this.
const STEP_END_TOLERANCE_MS: u64 = 1_000;

/// Returns why `host` may not lead this election.
pub(crate) fn obstacle(machine: &StateMachine, host: &str, id: &ServiceId) -> Option<String> {
    let pause = facts::pause(machine, &id.name);
    let target = facts::moves_to(machine, id);
    let exclusion =
        Exclusion::of(host, pause.as_deref(), &facts::drained(machine), target.as_deref());
    Some(exclusion?.describe("the election"))
}

/// Returns true if anything in the cluster is paused, or is being moved.
pub(crate) fn has_pause_or_move(machine: &StateMachine) -> bool {
    [PAUSE_PREFIX, MOVE_PREFIX].into_iter().any(|prefix| {
        let selection = Selection::Prefix(prefix.into());
        machine
            .records(&selection, None, machine.revision())
            .is_ok_and(|mut it| it.next().is_some())
    })
}

fn is_listed(node: &Node, id: &ServiceId) -> bool {
    let key = report_key(&node.status().name, id);
    matches!(node.view().machine.get(&key, None), Ok(Some(_)))
}

/// Refuses an election in which this host could not be listed.
pub(crate) fn check_room(context: &Context, uid: u32, id: &ServiceId) -> Result<(), ApiError> {
    let node = &context.node;
    if is_listed(node, id) {
        return Ok(());
    }

    context.check_key(&report_key(&node.status().name, id))?;
    match Counts::of(node).obstacle(Group::Applications, uid) {
        Some(obstacle) => Err(ApiError::precondition_unmet(obstacle)),
        None => Ok(()),
    }
}

/// Adds this host to the list of services, unless it is there.
pub(crate) async fn list(
    node: &Node,
    uid: u32,
    id: &ServiceId,
    timeout: Span,
) -> Result<(), RequestError> {
    if is_listed(node, id) {
        return Ok(());
    }

    let report = super::put(&node.status().name, id, standby_report(), Condition::Absent);
    match node.submit_as(Some(uid), report, None, timeout).await {
        // Elections must go on when the store is full. The next request tries again.
        Ok(_) | Err(RequestError::QuotaExceeded) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes this host from the list of services if none of its candidates is left in the queue.
pub(crate) async fn unlist_if_last(
    node: &Node,
    uid: u32,
    id: &ServiceId,
    timeout: Span,
) -> Result<(), RequestError> {
    let status = node.status();
    let has_candidates = || {
        let view = node.view();
        let mut candidates = view.machine.candidates(status.replica.node);
        candidates.any(|candidate| candidate.queue.name == id.name)
    };

    let report = report_of(&node.view().machine, &status.name, id);
    if has_candidates() || report.is_none_or(|report| !report.is_of_application()) {
        return Ok(());
    }
    node.submit(super::delete(&status.name, id), None, timeout).await?;
    super::standby::unmark(node, id, timeout).await;

    // A candidate that has joined meanwhile has still seen the report.
    if has_candidates() {
        list(node, uid, id, timeout).await?;
    }
    super::departed::record(node, &status.name, id, timeout).await;
    Ok(())
}

/// Returns the write that tells other hosts when the last step ends, unless they know it.
pub(crate) fn report_step_end(
    machine: &StateMachine,
    host: &str,
    id: &ServiceId,
    left: Span,
) -> Option<Operation> {
    let record = machine.get(&report_key(host, id), None).ok()??;
    let mut report: ServiceReport = serde_json::from_slice(&record.value).ok()?;
    let end_ms = millis_since_1970(SystemTime::now()) + left.as_millis();

    let error_ms = report.overdue_at_ms.unwrap_or_default().abs_diff(end_ms);
    if !report.is_of_application() || error_ms <= STEP_END_TOLERANCE_MS {
        return None;
    }

    report.overdue_at_ms = Some(end_ms);
    // The condition keeps this from restoring a report that a `DELETE` has just removed.
    Some(super::put(host, id, report, Condition::ModRevision(record.mod_revision)))
}

/// Completes the report of the host whose candidate is first in the queue, with this lease.
pub(super) fn describe_leader(
    report: &mut ServiceReport,
    lease: &Lease,
    obstacle: Option<&str>,
    machine: &StateMachine,
) {
    // The lease limits how long either transition can take, so neither counts as stuck.
    let now_ms = millis_since_1970(SystemTime::now());
    report.since_ms = now_ms;

    if lease.awaits_first_step() {
        report.state = CandidateState::Starting;
        return;
    }
    let inherited = machine
        .candidate_of(lease)
        .filter(|it| machine.has_jumped() && machine.is_outdated(it.token));
    if (obstacle.is_none() && inherited.is_none()) || lease.candidate().is_none() {
        report.state = CandidateState::Running;
        return;
    }

    let end = match report.overdue_at_ms {
        Some(at_ms) if at_ms.saturating_add(STEP_END_TOLERANCE_MS) >= now_ms => {
            format!("by {}", time_text(Duration::from_millis(at_ms)))
        }
        // The host is down, or has not reported the end yet.
        _ => format!("within {}", DurationText(lease.ttl.as_duration())),
    };
    report.state = CandidateState::Stopping;
    report.describe(Situation::Application, &format!(" whose last step ends {end}"));
    if let (Some(Candidate { queue, token, .. }), None) = (inherited, obstacle) {
        report.detail += ": it led before the outage";
        if machine.may_renew_token(&queue, token) {
            // A candidate's identity includes its kernel's boot (`sidecar/candidate.rs`).
            report.detail += ". It leads again at its next call, unless its host has rebooted. \
                              Any other candidate waits until the step ends";
        }
    }
}

/// Returns the report of a host whose candidates wait.
pub(super) fn standby_report() -> ServiceReport {
    let mut report =
        ServiceReport::new(CandidateState::Standby, millis_since_1970(SystemTime::now()));
    report.describe(Situation::Application, "");
    report
}
