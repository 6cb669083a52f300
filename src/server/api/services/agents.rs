//! Adds what runs behind agents to the list of services.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_client::messages::{ServiceId, ServiceKind};
use quorumd_engine::state::{
    QueueKind, QueueName, Record, StateMachine, kind_prefix, parse_queue_key,
};

use super::facts::{Entry, HostReport, queue_of};
use super::rule_records::{self, LastRun, RECORDS_MAX, is_behind};
use crate::host::is_agent_uid;
use crate::node::Node;

/// Adds the records of all rules to the entries on which members report.
pub(super) fn with_records(node: &Node, entries: Vec<Entry>) -> Vec<Entry> {
    let status = node.status();
    let read = |id: &ServiceId| Entry::read(id.clone(), Vec::new(), &node.view(), &status);
    let mut all = BTreeMap::from_iter(entries.into_iter().map(|entry| (entry.id.clone(), entry)));
    for rule in rule_records::rules(node) {
        for (id, record) in rule_records::of_rule(node, &rule) {
            let entry = all.entry(id).or_insert_with_key(read);
            entry.rules.push(rule.clone());
            entry.reports.extend(report_in(&record, entry));
        }
    }
    all.into_values().collect()
}

/// Returns the report of a job's last run, or that of the current holder.
fn report_in(record: &Record, entry: &Entry) -> Option<HostReport> {
    let LastRun { host, report } = LastRun::of(record)?;
    let revision = record.mod_revision.get();

    // A pod may have the name of an earlier one, whose report is older than the new token.
    let is_current = entry.is_held_by(&host) && entry.token.is_some_and(|it| it.get() < revision);
    (is_current || entry.id.kind == ServiceKind::Job).then_some(HostReport {
        host,
        revision,
        report,
    })
}

/// Returns true if the rule has a record of this service, or runs it.
pub(super) fn is_of_rule(entry: &Entry, rule: &str) -> bool {
    let holders = entry.holders.iter().map(|(host, _)| host);
    entry.rules.iter().chain(holders).any(|host| is_behind(host, rule))
}

/// Adds the elections that an agent leads without a record, such as those of `/v1/elections`.
pub(super) fn add_elections(node: &Node, entries: &mut Vec<Entry>) {
    let mut queues = elections(&node.view().machine);
    for listed in entries.iter().filter_map(|entry| queue_of(&entry.id)) {
        queues.remove(&listed);
    }

    let status = node.status();
    let unlisted = queues.iter().filter_map(|queue| {
        let name = str::from_utf8(&queue.name).ok()?.to_owned();
        let id = ServiceId { kind: ServiceKind::Election, name };
        Some(Entry::read(id, Vec::new(), &node.view(), &status))
    });
    entries.extend(unlisted.filter(|entry| entry.is_led_by_agent));
    entries.sort_by(|one, other| one.id.cmp(&other.id));
}

/// Returns the elections in which agents campaign.
fn elections(machine: &StateMachine) -> BTreeSet<QueueName> {
    if !machine.leases_by_user().all().any(|(uid, _)| is_agent_uid(uid)) {
        return BTreeSet::new();
    }

    let mut by_rule: BTreeMap<u32, BTreeSet<QueueName>> = BTreeMap::new();
    for lease in machine.leases().filter(|lease| is_agent_uid(lease.uid)) {
        let own = by_rule.entry(lease.uid).or_default();
        let keys =
            lease.keys.iter().filter(|key| key.starts_with(kind_prefix(QueueKind::Election)));
        let queues = keys.filter_map(|key| Some(parse_queue_key(key)?.0));
        // One lease can be in any number of elections, and one rule must not flood the list.
        own.extend(queues.take(RECORDS_MAX - own.len()));
    }
    by_rule.into_values().flatten().collect()
}
