//! Remembers for a day the services and elections whose last candidate has left.
//!
//! An orderly stop withdraws the report, so a deployment that stops the old version everywhere and
//! never starts the new one would leave no trace. The last host lists the service in one small key
//! of its own, which has no lease and counts towards no user's limit. The agents of a rule count as
//! the one host `@RULE`, so they displace no entries of others.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorumd_base::{Revision, SERVICE_REPORT_PREFIX, Span, age_ms};
use quorumd_client::messages::health::HealthCode;
use quorumd_client::messages::{HealthNote, ServiceId};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Condition, Operation, Outcome, Refusal, Selection};
use quorumd_support::os::{millis_since_1970, time_text};

use super::facts::{queue_of, report_key};
use super::rule_records;
use crate::node::Node;

/// An ordinary deployment has its candidates back by then.
const MENTIONED_AFTER_MS: u64 = 30_000;
const FORGOTTEN_AFTER_MS: u64 = 24 * 3_600_000;
/// Maximum number of services in the key of a host, and in the status.
const SERVICES_MAX: usize = 20;

/// Each `KIND/NAME` with the time when it was left, the newest first.
type Departures = Vec<(String, u64)>;

/// Lists a service whose report `host` has just withdrawn, unless it has another host.
pub(super) async fn record(node: &Node, host: &str, id: &ServiceId, timeout: Span) {
    if !id.kind.fails_over() || is_reported(node, &all_hosts(node), id) {
        return;
    }

    let name = id.to_string();
    let now_ms = millis_since_1970(SystemTime::now());
    let add = |list: &mut Departures| {
        list.retain(|(other, at_ms)| *other != name && age_ms(*at_ms, now_ms) < FORGOTTEN_AFTER_MS);
        list.insert(0, (name.clone(), now_ms));
        list.truncate(SERVICES_MAX);
    };
    // The candidate has left, whether or not this succeeds.
    let _ = update(node, host, add, timeout).await;
}

/// Retires a service, and returns the hosts that had listed it.
pub(super) async fn forget(
    node: &Node,
    id: &ServiceId,
    timeout: Span,
) -> Result<Vec<String>, RequestError> {
    let name = id.to_string();
    let remove = |list: &mut Departures| list.retain(|(other, _)| *other != name);
    let mut hosts = Vec::new();
    for host in all_hosts(node) {
        if update(node, &host, remove, timeout).await? {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

/// Returns a note for each service that has not returned.
pub(crate) fn notes(node: &Node) -> Vec<HealthNote> {
    let hosts = all_hosts(node);
    let mut latest = BTreeMap::<String, u64>::new();
    let mut ranks = BTreeMap::<String, usize>::new();
    for (rank, (name, at_ms)) in
        hosts.iter().flat_map(|it| read(node, it).0.into_iter().enumerate())
    {
        ranks.entry(name.clone()).or_insert(rank);
        let known = latest.entry(name).or_default();
        *known = at_ms.max(*known);
    }

    let now_ms = millis_since_1970(SystemTime::now());
    let note = |(name, at_ms): (String, u64)| {
        if !(MENTIONED_AFTER_MS..FORGOTTEN_AFTER_MS).contains(&age_ms(at_ms, now_ms)) {
            return None;
        }
        let id = ServiceId::parse(&name)?;
        let is_held = !node.view().machine.holders(&queue_of(&id)?).is_empty();
        if is_held || is_reported(node, &hosts, &id) {
            return None;
        }
        Some(HealthCode::ServiceDeparted.note(format!(
            "{id} has had no candidate since {}: start it again, or retire it with `quorumctl \
             services remove {}`",
            time_text(Duration::from_millis(at_ms)),
            id.shell_word()
        )))
    };

    // The hosts take turns, so that one cannot fill the status.
    let mut latest = Vec::from_iter(latest);
    latest.sort_by_key(|(name, _)| ranks[name]);
    latest.into_iter().filter_map(note).take(SERVICES_MAX).collect()
}

fn all_hosts(node: &Node) -> Vec<String> {
    let status = node.status();
    let members = status.replica.members.iter().map(|member| member.name.clone());
    members.chain(rule_records::rules(node)).collect()
}

fn is_reported(node: &Node, hosts: &[String], id: &ServiceId) -> bool {
    let exists = |key: Bytes| matches!(node.view().machine.get(&key, None), Ok(Some(_)));
    hosts.iter().any(|host| exists(report_key(host, id)))
}

pub(super) fn key(host: &str) -> Bytes {
    format!("{SERVICE_REPORT_PREFIX}{host}/departed").into()
}

fn read(node: &Node, host: &str) -> (Departures, Option<Revision>) {
    let record = node.view().machine.get(&key(host), None).ok().flatten();
    let list = record.as_ref().and_then(|record| serde_json::from_slice(&record.value).ok());
    (list.unwrap_or_default(), record.map(|record| record.mod_revision))
}

/// Returns true if the list of the host has changed.
async fn update(
    node: &Node,
    host: &str,
    change: impl Fn(&mut Departures),
    timeout: Span,
) -> Result<bool, RequestError> {
    // After so many newer entries, a new one would have been dropped from the list anyway.
    for _ in 0..=SERVICES_MAX {
        let (before, revision) = read(node, host);
        let mut list = before.clone();
        change(&mut list);
        if list == before {
            break;
        }

        let condition = revision.map_or(Condition::Absent, Condition::ModRevision);
        let operation = if list.is_empty() {
            Operation::Delete { selection: Selection::Key(key(host)), condition }
        } else {
            let value = serde_json::to_vec(&list).expect("it has texts and numbers").into();
            Operation::Put { key: key(host), value, lease: None, condition }
        };
        match node.submit(operation, None, timeout).await? {
            Outcome::Refused(Refusal::PreconditionFailed { .. }) => {}
            outcome => return Ok(!matches!(outcome, Outcome::Refused(_))),
        }
    }
    Ok(false)
}
