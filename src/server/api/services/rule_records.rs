//! Reads and removes the records of what runs behind agents.
//!
//! Pods come and go, so they have no reports of their own. Instead, each rule has one *record* for
//! each of its elections, supervised locks and jobs: the key `_services/@RULE/KIND/NAME`. It says
//! that the work should run, and the queue says where it does. `agent_reports.rs` writes the
//! records, and `agents.rs` lists them. In these files, a `rule` is spelled `@RULE`.

use bytes::Bytes;
use quorumd_base::{AgentName, NODE_NAME_RULE, SERVICE_REPORT_PREFIX, Span, is_node_name, limits};
use quorumd_client::messages::{ServiceId, ServiceKind, ServiceReport};
use quorumd_engine::state::{
    Operation, QueueEntry, Record, Selection, StateMachine, Txn, TxnOperation,
};
use serde::{Deserialize, Serialize};

use super::departed;
use super::facts::{queue_of, records, report_key};
use crate::api::context::Context;
use crate::api::rights::reservation;
use crate::host::{RequiredRight, Usage};
use crate::node::Node;
use crate::node::handle::agent_names::agent_name;
use crate::sidecar::http::problem::ApiError;

/// The kinds that have records.
pub(super) const KINDS: [ServiceKind; 3] =
    [ServiceKind::Election, ServiceKind::Lock, ServiceKind::Job];
/// Largest number of records of one rule and kind.
pub(super) const RECORDS_MAX: usize = 1_000;

/// The value of a record, once a supervisor has run the work. Until then, the value is empty.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct LastRun {
    /// `HOST@RULE`
    pub(super) host: String,
    pub(super) report: ServiceReport,
}

impl LastRun {
    pub(super) fn of(record: &Record) -> Option<Self> {
        serde_json::from_slice(&record.value).ok()
    }
}

/// Returns true if `host` is this `@RULE`, or one of its agents.
pub(super) fn is_behind(host: &str, rule: &str) -> bool {
    AgentName::parse(host).is_some_and(|host| Some(host.rule) == AgentName::parse_rule(rule))
}

/// Returns `@RULE` for the name in a request.
pub(super) fn parse_rule(name: &[u8]) -> Result<String, ApiError> {
    match str::from_utf8(name) {
        Ok(name) if is_node_name(name) => Ok(AgentName::of_rule(name).to_string()),
        _ => Err(ApiError::invalid(format!("the name of a rule must be {NODE_NAME_RULE}"))),
    }
}

pub(super) fn prefix(rule: &str, kind: ServiceKind) -> Bytes {
    format!("{SERVICE_REPORT_PREFIX}{rule}/{kind}/").into()
}

pub(super) fn get(node: &Node, rule: &str, id: &ServiceId) -> Option<Record> {
    let key = report_key(rule, id);
    node.view().machine.get(&key, None).ok()?
}

/// Returns the rules that have any key, by reading one key of each. This member's configuration may
/// lack them.
pub(super) fn rules(node: &Node) -> Vec<String> {
    let all = Selection::Prefix(format!("{SERVICE_REPORT_PREFIX}@").into());
    let first_after = |after: Option<&[u8]>| {
        let machine = &node.view().machine;
        let record = machine.records(&all, after, machine.revision()).ok()?.next()?;
        let rule = record.key[SERVICE_REPORT_PREFIX.len()..].split(|byte| *byte == b'/').next()?;
        String::from_utf8(rule.to_vec()).ok()
    };

    // `0` is the character after `/`.
    let next =
        |rule: &String| first_after(Some(format!("{SERVICE_REPORT_PREFIX}{rule}0").as_bytes()));
    // A bare `@` has the marks of unreachable holders.
    std::iter::successors(first_after(None), next).filter(|rule| rule != "@").collect()
}

/// Returns all records of a rule.
pub(super) fn of_rule(node: &Node, rule: &str) -> Vec<(ServiceId, Record)> {
    let prefix = format!("{SERVICE_REPORT_PREFIX}{rule}/");
    let all = records(&node.view().machine, prefix.clone().into());
    let with_id = |record: Record| {
        let id = ServiceId::parse(str::from_utf8(&record.key[prefix.len()..]).ok()?)?;
        KINDS.contains(&id.kind).then_some((id, record))
    };
    all.into_iter().filter_map(with_id).collect()
}

/// Returns the host of a queue entry, if it is behind an agent.
pub(super) fn agent_of(machine: &StateMachine, entry: &QueueEntry) -> Option<String> {
    agent_name(machine, machine.lease(entry.lease)?.node)
}

/// Returns true if an agent of the rule runs this work, or waits for it.
pub(super) fn is_in_queue(node: &Node, rule: &str, id: &ServiceId) -> bool {
    let Some(name) = queue_of(id) else { return false };
    let machine = &node.view().machine;
    let is_own =
        |entry: &QueueEntry| agent_of(machine, entry).is_some_and(|it| is_behind(&it, rule));

    // The holder usually decides, and thousands may wait.
    machine.holders(&name).iter().any(is_own)
        || machine.queue(&name).is_some_and(|queue| queue.waiters.iter().any(is_own))
}

/// Removes the idle records of one service, and returns their rules.
pub(super) async fn forget_service(
    context: &Context,
    uid: u32,
    id: &ServiceId,
    timeout: Span,
) -> Result<Vec<String>, ApiError> {
    let node = &context.node;
    let mut rules = rules(node);
    rules.retain(|rule| get(node, rule, id).is_some() && !is_in_queue(node, rule, id));
    delete(context, uid, rules.iter().map(|rule| report_key(rule, id)).collect(), timeout).await?;
    Ok(rules)
}

/// Removes the idle records of one rule, and its departures. Returns false if there were none.
pub(super) async fn forget_rule(
    context: &Context,
    uid: u32,
    rule: &str,
    timeout: Span,
) -> Result<bool, ApiError> {
    let node = &context.node;
    let idle = of_rule(node, rule).into_iter().filter(|(id, _)| !is_in_queue(node, rule, id));
    let departures = node.view().machine.get(&departed::key(rule), None).ok().flatten();
    let keys: Vec<Bytes> =
        idle.map(|(_, record)| record).chain(departures).map(|it| it.key).collect();

    let has_any = !keys.is_empty();
    delete(context, uid, keys, timeout).await?;
    Ok(has_any)
}

async fn delete(
    context: &Context,
    uid: u32,
    keys: Vec<Bytes>,
    timeout: Span,
) -> Result<(), ApiError> {
    // The leader cannot check this, because every member may write these keys for its agents.
    if !keys.is_empty() && !reservation::is_free(context, &RequiredRight::Admin) {
        return Err(ApiError::forbidden(
            "this node may not administer the cluster: send the request through a voter that may",
        ));
    }

    for batch in keys.chunks(limits::TXN_OPERATIONS_MAX) {
        let deletions = batch.iter().map(|key| TxnOperation::Delete(Selection::Key(key.clone())));
        let txn = Operation::Txn(Txn { then: deletions.collect(), ..Txn::default() });
        context.accepted_outcome(context.node.submit_as(Some(uid), txn, None, timeout).await?)?;
    }
    Ok(())
}

/// Returns for each rule how close its most frequent kind is to the limit.
pub(crate) fn usage(node: &Node) -> Vec<(String, Usage)> {
    let count = |rule: &str, kind| {
        let selection = Selection::Prefix(prefix(rule, kind));
        let machine = &node.view().machine;
        machine.records(&selection, None, machine.revision()).map_or(0, Iterator::count) as u64
    };
    let usage = |rule: String| {
        let (used, kind) = KINDS.into_iter().map(|kind| (count(&rule, kind), kind)).max()?;
        let scope = Some(format!("{kind}s, which `quorumctl services {rule}` lists"));
        Some((
            rule,
            Usage { limit: "entries", used, max: RECORDS_MAX as u64, scope, largest: None },
        ))
    };
    rules(node).into_iter().filter_map(usage).collect()
}
