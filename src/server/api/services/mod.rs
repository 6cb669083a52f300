//! Handles `/v1/services` and `/v1/reports`: the list of everything that should run.
//!
//! Each supervisor reports on its own host. The reports are keys without a lease, so an entry stays
//! while all its hosts are down. They only explain: who runs a service and who waits for it is read
//! from its queue. Start at `facts.rs`, which collects both from the store for `verdict.rs` to
//! judge. `rule_records.rs` says what takes the place of reports behind agents.

pub(super) mod addresses;
pub(super) mod agent_reports;
mod agents;
mod agreement;
pub(super) mod applications;
pub(super) mod behind;
pub(super) mod departed;
mod facts;
mod holders;
pub(super) mod leaders;
pub(super) mod reboots;
pub(super) mod room;
pub(super) mod rule_records;
pub(super) mod standby;
mod verdict;
#[cfg(test)]
mod verdict_test;

use bytes::Bytes;
use http::StatusCode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorumd_base::timing::election_outage;
use quorumd_base::{DRAINED_KEY, Span, limits};
use quorumd_client::messages::{
    CandidateState, ReportAnswer, ServiceId, ServiceKind, ServiceReport, ServiceView,
    ServicesAnswer,
};
use quorumd_engine::state::{Condition, Operation, QueueKind, QueueName, Selection};

use crate::api::context::Context;
use crate::api::rights::permit::{read_key, read_prefix, read_queues, use_queue};
use crate::host::RequiredRight;
use crate::node::Node;
use crate::sidecar::http::body;
use crate::sidecar::http::params::path_bytes;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use behind::write;
use facts::{queue_of, report_key, report_of};
use room::{Counts, Group};

/// Returns the locks and elections of all services on which members report.
pub(super) fn listed_queues(node: &Node) -> Vec<QueueName> {
    let (_, entries) = facts::collect(node);
    entries.iter().filter_map(|entry| queue_of(&entry.id)).collect()
}

/// Returns all services as this node knows them.
pub(super) fn views(node: &Node) -> Vec<ServiceView> {
    let (hosts, entries) = facts::collect(node);
    let entries = agents::with_records(node, entries);
    entries.into_iter().map(|entry| verdict::judge(entry, &hosts)).collect()
}

/// `GET /v1/services`
pub(super) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(&["consistency", "min_revision", "rule"])?;
    let rule = params.bytes("rule").map(|name| rule_records::parse_rule(&name)).transpose()?;
    // The elections of service files are `service/NAME`.
    context.permit(&request.subject, vec![read_prefix(&"_elections/service%2F".into())])?;
    let kinds = [QueueKind::Election, QueueKind::Lock];
    let reads_all = kinds.into_iter().all(|kind| context.may(&request.subject, read_queues(kind)));
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    let (mut hosts, entries) = facts::collect(&context.node);
    let mut entries = agents::with_records(&context.node, entries);
    agents::add_elections(&context.node, &mut entries);
    hosts.is_outdated &= params.consistency()?.local;
    let shows_pauses = reads_all && rule.is_none();
    let paused = shows_pauses.then(|| facts::unlisted_pauses(&context.node, &entries));
    entries.retain(|entry| reads_all || entry.id.kind == ServiceKind::Service);
    entries.retain(|entry| rule.as_ref().is_none_or(|rule| agents::is_of_rule(entry, rule)));
    let response = ServicesAnswer {
        services: entries.into_iter().map(|entry| verdict::judge(entry, &hosts)).collect(),
        drained: hosts.drained.hosts.into_keys().collect(),
        paused: paused.unwrap_or_default(),
        stale: !context.node.status().replica.ready,
    };
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&context.node.view())))
}

/// `DELETE /v1/services/{kind}/{name}`
pub(super) async fn remove(context: &Context, request: ApiRequest) -> ApiResult {
    if let Some(name) = path_bytes(&request.rest, "name")?.strip_prefix(b"@") {
        return remove_rule(context, request, rule_records::parse_rule(name)?).await;
    }

    let id = id_of(&request)?;
    let params = request.params(&[])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;
    let mut hosts = Vec::new();
    let entry = facts::collect(&context.node).1.into_iter().find(|entry| entry.id == id);
    let has_record = |rule: &String| rule_records::get(&context.node, rule, &id).is_some();
    let is_listed = entry.is_some() || rule_records::rules(&context.node).iter().any(has_record);
    if let Some(entry) = &entry {
        // The reports name the hosts that must confirm `manage`.
        if entry.unmanaged.is_some() {
            let detail = format!("{id} is unmanaged: run `quorumctl manage {id}` first");
            return Err(ApiError::precondition_unmet(detail));
        }
        let gone = entry.reports.iter().map(|it| &it.host).filter(|it| !entry.is_in_queue(it));
        hosts.extend(gone.cloned());
    }
    for host in &hosts {
        write(context, request.caller.uid, delete(host, &id), params.timeout()?).await?;
    }
    let rules = rule_records::forget_service(context, request.caller.uid, &id, params.timeout()?);
    hosts.extend(rules.await?);

    let last_hosts = departed::forget(&context.node, &id, params.timeout()?).await?;
    Ok(changed(context, if is_listed { hosts } else { last_hosts }))
}

/// `DELETE /v1/services/@{rule}`
async fn remove_rule(context: &Context, request: ApiRequest, rule: String) -> ApiResult {
    let params = request.params(&[])?;
    let timeout = params.timeout()?;
    context.wait_until_fresh(params.consistency()?, timeout).await?;
    let has_removed =
        rule_records::forget_rule(context, request.caller.uid, &rule, timeout).await?;
    Ok(changed(context, Vec::from_iter(has_removed.then_some(rule))))
}

/// `PUT /v1/reports/{kind}/{name}`
pub(super) async fn put_report(context: &Context, request: ApiRequest) -> ApiResult {
    if context.agent.is_some() {
        return agent_reports::put(context, request).await;
    }

    let (id, timeout) = permitted_report(context, &request)?;
    let report: ServiceReport = body::json(request.body, limits::SERVICE_REPORT_BYTES_MAX).await?;

    let is_following = report.state == CandidateState::Following;
    let lacks_work = report.file.as_ref().is_some_and(|file| !file.has_work);
    let hosts = store_report(context, request.caller.uid, &id, report, timeout).await?;

    // A host that is behind would not see its marker, and counts as unfit anyway.
    if is_following
        && context.node.status().replica.why_behind().is_none()
        && let Some(election) = standby::election_of(&id)
    {
        standby::mark(&context.node, &election, standby::FOLLOWER_TTL, timeout).await;
    }

    let mut response = ReportAnswer::new(hosts);
    if lacks_work {
        response.others_have_work = facts::others_have_work(&context.node, &id);
    }
    response.renewal_delay_ms = renewal_delay_ms(&context.node);
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&context.node.view())))
}

/// Returns how long an election that succeeds in its first round delays a renewal on this host.
fn renewal_delay_ms(node: &Node) -> Option<u64> {
    // A renewal takes two round trips. With the election, there are eight.
    let replica = &node.status().replica;
    let round_trips = Span::from_millis(4 * replica.renewal_time?.as_millis());
    Some(election_outage(replica.election_timeout, round_trips).as_millis())
}

/// Returns this host if its report has changed.
async fn store_report(
    context: &Context,
    uid: u32,
    id: &ServiceId,
    mut report: ServiceReport,
    timeout: Span,
) -> Result<Vec<String>, ApiError> {
    let host = context.node.status().name.clone();
    let before = report_of(&context.node.view().machine, &host, id);
    let group = Group::of(id.kind, &report);

    match before.filter(|before| Group::of(id.kind, before) == group) {
        Some(before) => {
            report.failure = report.failure.or(before.failure.clone());
            // The guard of a killed supervisor reports the stop, but has not read the file.
            if report.state == CandidateState::Stopping && report.file.is_none() {
                report.file.clone_from(&before.file);
            }
            // A crash or a reboot does not begin a new rollout.
            if let (Some(file), Some(earlier)) = (&mut report.file, &before.file)
                && file.settings == earlier.settings
            {
                file.since_ms = earlier.since_ms;
            }
            // A host that is behind does not know its latest report.
            if report == before && context.node.status().replica.why_behind().is_none() {
                return Ok(Vec::new());
            }
        }
        None => {
            if let Some(obstacle) = Counts::of(&context.node).obstacle(group, uid) {
                return Err(ApiError::too_many(obstacle));
            }
        }
    }
    write(context, uid, put(&host, id, report, Condition::None), timeout).await?;
    Ok(vec![host])
}

/// `DELETE /v1/reports/{kind}/{name}`
pub(super) async fn delete_report(context: &Context, request: ApiRequest) -> ApiResult {
    if context.agent.is_some() {
        return agent_reports::delete(context, request).await;
    }

    let (id, timeout) = permitted_report(context, &request)?;
    let host = context.node.status().name.clone();
    let before = report_of(&context.node.view().machine, &host, &id);
    write(context, request.caller.uid, delete(&host, &id), timeout).await?;
    if let Some(before) = before {
        departed::record(&context.node, &host, &id, timeout).await;
        if before.state == CandidateState::Following
            && let Some(election) = standby::election_of(&id)
        {
            standby::unmark(&context.node, &election, timeout).await;
        }
    }
    Ok(changed(context, vec![host]))
}

/// Adds the number of services in each state, and a series for each service that has a problem or
/// has recently failed over.
pub(super) fn register_metrics(views: Vec<ServiceView>, now_ms: u64, registry: &mut Registry) {
    let states = Family::<[(&str, String); 2], Gauge>::default();
    let problems = Family::<[(&str, String); 3], Gauge>::default();
    let failovers = Family::<[(&str, String); 2], Gauge>::default();
    for view in views {
        let kind = ("kind", view.kind.to_string());
        states.get_or_create(&[kind.clone(), ("state", view.state.to_string())]).inc();
        if let Ok(count @ 1..) = i64::try_from(view.failovers_in_last_hour(now_ms)) {
            failovers.get_or_create(&[kind.clone(), ("service", view.name.clone())]).set(count);
        }
        if let Some(problem) = view.problem {
            let labels = [kind, ("service", view.name), ("problem", problem.code.to_string())];
            problems.get_or_create(&labels).set(1);
        }
    }
    registry.register("services", "Services, jobs and file sets in each state", states);
    registry.register("service_problem", "1 for each service that has a problem", problems);
    registry.register("service_recent_failovers", "Failovers in the last hour", failovers);
}

/// Returns a right that everybody has who may read, lock or campaign for any name.
fn any_right() -> RequiredRight {
    read_key(&Bytes::from_static(DRAINED_KEY.as_bytes()))
}

pub(super) fn id_of(request: &ApiRequest) -> Result<ServiceId, ApiError> {
    let bytes = path_bytes(&request.rest, "name")?;
    let id = str::from_utf8(&bytes).ok().and_then(ServiceId::parse);
    id.ok_or_else(|| ApiError::invalid("a service is named by KIND/NAME, such as service/db"))
}

/// Whoever may run a service may report on it. Returns the service and the time limit.
fn permitted_report(
    context: &Context,
    request: &ApiRequest,
) -> Result<(ServiceId, Span), ApiError> {
    let id = id_of(request)?;
    let timeout = request.params(&[])?.timeout()?;
    let rights = match queue_of(&id) {
        Some(queue) => vec![use_queue(&queue)],
        None if id.kind != ServiceKind::Files => vec![RequiredRight::Admin],
        // Whoever may write may use leases, and may publish a directory without reading anything.
        None if context.may(&request.subject, RequiredRight::Lease) => Vec::new(),
        None => vec![any_right()],
    };
    context.permit(&request.subject, rights)?;
    let id = room::entry_of_user(&context.node, id, request.caller.uid);
    context.check_key(&report_key(&context.node.status().name, &id))?;
    Ok((id, timeout))
}

fn put(host: &str, id: &ServiceId, report: ServiceReport, condition: Condition) -> Operation {
    let value = serde_json::to_vec(&report).expect("the types of the API can be serialized").into();
    Operation::Put { key: report_key(host, id), value, lease: None, condition }
}

fn delete(host: &str, id: &ServiceId) -> Operation {
    Operation::Delete {
        selection: Selection::Key(report_key(host, id)),
        condition: Condition::None,
    }
}

fn changed(
    context: &Context,
    hosts: Vec<String>,
) -> http::Response<crate::sidecar::http::stream::Body> {
    json(StatusCode::OK, &ReportAnswer::new(hosts), StoreVersion::of(&context.node.view()))
}
