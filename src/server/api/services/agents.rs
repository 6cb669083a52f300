//! Lists the elections that agents lead. Agents store no reports, so only their leases show them.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_client::messages::{ServiceId, ServiceKind};
use quorumd_engine::state::{QueueKind, QueueName, StateMachine, kind_prefix, parse_queue_key};

use super::facts::{Entry, queue_of};
use crate::host::is_agent_uid;
use crate::node::Node;

/// One lease can be in any number of elections, and one rule must not flood the list.
const ELECTIONS_OF_RULE_MAX: usize = 1_000;

/// Adds the elections that an agent leads, and on which no member reports.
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
        own.extend(queues.take(ELECTIONS_OF_RULE_MAX - own.len()));
    }
    by_rule.into_values().flatten().collect()
}
