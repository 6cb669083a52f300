//! Handles the reads of `/v1/leases`: shows one lease, or lists them.

use http::StatusCode;
use quorumd_base::{Span, limits};
use quorumd_client::messages::{Bind as BindView, HexId, KeyName, LeaseView, LeasesAnswer};
use quorumd_engine::replica::{DeadlineState, LeaseDeadline};
use quorumd_engine::state::{Bind, Lease, StateMachine};

use crate::api::context::Context;
use crate::api::context::page::limit;
use crate::api::context::scans::Extent;
use crate::api::context::views::timed_view;
use crate::host::RequiredRight;
use crate::node::{Clock, NodeStatus};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::room::in_turn;

/// The longest wait for the remaining time, from a leader that has just confirmed the read.
const LEADER_PATIENCE: Span = Span::from_secs(2);

/// `GET /v1/leases/{id}`
pub(crate) async fn get(context: &Context, request: ApiRequest) -> ApiResult {
    let lease = request.lease()?;
    let params = request.params(&["consistency", "min_revision"])?;
    context.permit(&request.subject, vec![RequiredRight::Lease])?;
    let (freshness, timeout, started) = (params.consistency()?, params.timeout()?, Clock.instant());
    context.wait_until_fresh(freshness, timeout).await?;
    let keys = context.node.view().machine.lease(lease).map_or(0, |lease| lease.keys.len());
    let turn = context.scan_turn(Extent::Entries(keys), timeout).await?;

    let status = context.node.status();
    let lease_deadline = context.node.deadline_for_holder(lease);
    let (mut response, is_pinned, store_version) = {
        let view = context.node.view();
        let lease = view.machine.lease(lease).ok_or_else(ApiError::lease_not_found)?;
        context.permit_lease(&request.subject, lease.uid)?;
        let keys = context.visible_keys(&request.subject, lease).into_iter().map(KeyName).collect();
        let mut response = lease_view(&view.machine, lease, lease_deadline, &status);
        response.keys = keys;
        (response, view.machine.is_pinned(lease.id), StoreVersion::of(&view))
    };
    drop(turn);

    if is_pinned {
        response.remaining_ms = None;
    } else if !freshness.local {
        // Only the leader sees all renewals: the holder may have moved on to another member since
        // this node gave it a deadline. Without the leader, the other fields are still of use.
        let timeout = timeout.less(Clock.instant().since(started)).min(LEADER_PATIENCE);
        let left = context.node.lease_time(lease, timeout).await;
        response.remaining_ms = left.ok().flatten().map(|left| left.as_millis());
    }
    Ok(json(StatusCode::OK, &response, store_version))
}

/// `GET /v1/leases`: returns the caller's own leases, and all leases for administrators.
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(&["consistency", "min_revision", "limit", "start_after"])?;
    let limit = limit(&params)?;
    let after = params.lease("start_after")?;

    context.permit(&request.subject, vec![RequiredRight::Lease])?;
    let all = context.may_use_all_leases(&request.subject);
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;

    let _turn = context.scan_turn(Extent::Unknown, params.timeout()?).await?;
    let account = request.account();
    let caller_uid = request.caller.uid;
    let encode = || {
        let status = context.node.status();
        let (mut leases, store_version) = {
            let view = context.node.view();
            let shown = |lease: &&Lease| all || lease.uid == caller_uid;
            let later = view.machine.leases().filter(|lease| Some(lease.id) > after).filter(shown);
            let now = Clock.instant();
            let render = |lease: &Lease| {
                lease_view(
                    &view.machine,
                    lease,
                    view.deadlines.lease_deadline(lease.id, now),
                    &status,
                )
            };
            let leases = later.take(limit + 1).map(render);
            (leases.collect::<Vec<_>>(), StoreVersion::of(&view))
        };

        let more = leases.len() > limit;
        leases.truncate(limit);
        let response = LeasesAnswer::new(leases, more, store_version.revision.get());
        json(StatusCode::OK, &response, store_version)
    };
    Ok(in_turn(&account, encode).await)
}

fn lease_view(
    machine: &StateMachine,
    lease: &Lease,
    lease_deadline: Option<LeaseDeadline>,
    status: &NodeStatus,
) -> LeaseView {
    let lease_deadline = if lease.kind().runs_low() { None } else { lease_deadline };
    let bind = match lease.bind {
        Bind::Connection => BindView::Connection,
        Bind::Node | Bind::Restart => BindView::Node,
        Bind::None => BindView::None,
        Bind::Process => BindView::Process,
    };
    let mut view = LeaseView::new(HexId(lease.id.get()), lease.ttl.as_millis(), bind, lease.uid);
    (view.remaining_ms, view.valid_for_ms) = times(lease_deadline, lease.ttl.as_millis());
    view.node = status.recorded_name(machine, lease.node);
    view.pid = lease.pid;
    view.info.clone_from(&lease.info);
    view.timed = timed_view(lease);
    view.taken_over = lease.is_taken_over();
    view
}

/// Returns the remaining time of a lease and the time until its deadline, in milliseconds. Both
/// count from the last confirmed keepalive. The time until the deadline is shorter than the time to
/// live by a margin.
fn times(lease_deadline: Option<LeaseDeadline>, ttl_ms: u64) -> (Option<u64>, Option<u64>) {
    let margin = limits::deadline_margin(Span::from_millis(ttl_ms));
    match lease_deadline {
        Some(LeaseDeadline { state: DeadlineState::Lost, .. }) => (None, Some(0)),
        Some(LeaseDeadline { valid_for, .. }) => {
            (Some((valid_for + margin).as_millis()), Some(valid_for.as_millis()))
        }
        None => (None, None),
    }
}
