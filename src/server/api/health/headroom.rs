//! Reports how close each limit is and who uses most of it, in the status and in the metrics.
//!
//! Anybody can read both, so they name users and the patterns of limits, but no stored keys.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorumd_base::limits;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::state::StateMachine;

use crate::api::context::services::Services;
use crate::api::services::{room, rule_records};
use crate::host::{AccessRules, Consumer, Counted, Quota, Usage};

/// From this share of a limit on, the status shows a problem.
const WARNING_PERCENT: u64 = 90;
/// Largest number of limits in the status.
pub(super) const NOTES_MAX: usize = 10;

/// One limit and its use.
pub(super) struct Reading {
    /// The label in the metrics.
    pub name: String,
    /// The code of the problem in the status.
    pub code: HealthCode,
    pub usage: Usage,
}

pub(super) fn is_nearly_reached(usage: &Usage) -> bool {
    usage.used > 0 && usage.used * 100 >= usage.max * WARNING_PERCENT
}

/// Returns a problem for each limit that is nearly reached.
pub(super) fn health(readings: &[Reading], rules: &AccessRules) -> Vec<HealthNote> {
    let mut notes = Vec::new();
    for Reading { name, code, usage } in readings {
        if is_nearly_reached(usage) {
            let mut detail =
                if *name == usage.limit { usage.to_string() } else { format!("{name}: {usage}") };
            let largest = usage.largest.map(|consumer| consumer.uid);
            if let Some(rule) = rules.agent_rules().find(|rule| Some(rule.uid()) == largest) {
                detail += &format!(" (the agents of @{})", rule.rights.name);
            }
            notes.push(HealthNote { uid: largest, ..code.note(detail) });
        }
    }

    // The status must fit into a response to another member, however many rules there are.
    notes.truncate(NOTES_MAX);
    notes
}

pub(super) fn register_metrics(readings: impl Iterator<Item = Reading>, registry: &mut Registry) {
    let ratios = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
    let consumers = Family::<[(&str, String); 1], Gauge>::default();
    for Reading { name, usage, .. } in readings {
        let labels = [("limit", name)];
        ratios.get_or_create(&labels).set(usage.used as f64 / usage.max.max(1) as f64);

        // As a label, the user would restart a pending alert whenever another user has most.
        if let Some(largest) = usage.largest {
            consumers.get_or_create(&labels).set(largest.uid.into());
        }
    }
    registry.register("limit_used_ratio", "Share of each limit that is in use", ratios);
    registry.register("limit_top_uid", "ID of the user who uses most of each limit", consumers);
}

pub(super) fn readings(services: &Services) -> Vec<Reading> {
    let host = &services.host;
    let node = services.host.node();
    let reading = |code, usage: Usage| Reading { name: usage.limit.to_owned(), code, usage };
    let local =
        host.usage().into_iter().map(|usage| reading(HealthCode::ConnectionsNearlyFull, usage));
    let mut readings: Vec<_> = local.collect();
    readings.push(reading(HealthCode::ReportsNearlyFull, room::usage(node)));

    let of_rules = rule_records::usage(node);
    let rules = host.access();
    let store_bytes_max = node.status().store_bytes_max;
    let view = node.view();
    let machine = &view.machine;
    let mut add = |code, limit, used, max, largest: Option<(u32, u64)>| {
        let largest = largest.map(|(uid, used)| Consumer { uid, process: None, used });
        readings.push(reading(code, Usage { limit, used, max, scope: None, largest }));
    };

    let used = machine.lease_count() as u64;
    let largest = machine.leases_by_user().largest();
    add(HealthCode::LeasesNearlyFull, "leases", used, limits::LEASES_MAX as u64, largest);
    let used = machine.live_bytes();
    let largest = machine.bytes_by_user().largest();
    add(HealthCode::StoreNearlyFull, "store bytes", used, store_bytes_max, largest);
    let (used, largest) = machine.longest_queue();
    add(
        HealthCode::QueueNearlyFull,
        "entries of one queue",
        used,
        limits::QUEUE_LENGTH_MAX as u64,
        largest,
    );
    let (used, max, largest) = machine.idempotency_usage();
    add(HealthCode::IdempotencyNearlyFull, "idempotency keys", used, max, largest);

    for quota in rules.quotas() {
        readings.push(of_quota(quota, &rules, machine));
    }
    for (rule, usage) in of_rules {
        let name = format!("services of {rule}");
        readings.push(Reading { name, code: HealthCode::ReportsNearlyFull, usage });
    }
    readings
}

fn of_quota(quota: &Quota, rules: &AccessRules, machine: &StateMachine) -> Reading {
    let (suffix, code, limit) = match quota.counted {
        Counted::Bytes(_) => ("", HealthCode::LimitNearlyReached, "bytes"),
        Counted::ElectionValues => {
            (" for election values", HealthCode::LimitNearlyReached, "bytes")
        }
        Counted::Leases => ("", HealthCode::LeasesNearlyFull, "leases"),
    };
    let (used, uid) = quota.highest_use(machine, |uid| rules.names_administrator(uid));
    let largest = uid.map(|uid| Consumer { uid, process: None, used });
    let usage = Usage { limit, used, max: quota.max, scope: quota.counted.patterns(), largest };
    Reading { name: format!("{quota}{suffix}"), code, usage }
}
