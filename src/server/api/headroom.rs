//! Reports how close each limit is and who uses most of it, in the status and in the metrics.
//!
//! Anybody can read both, so they name users but no keys.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::services::room;
use super::shared::services::Services;
use crate::base::limits;
use crate::client::messages::HealthNote;
use crate::engine::state::UserTotals;
use crate::server::host::{Consumer, Counted, Usage};

/// From this share of a limit on, the status shows a problem.
const WARNING_PERCENT: u64 = 90;
/// Largest number of limits in the status.
const NOTES_MAX: usize = 10;

/// One limit and its use.
struct Reading {
    /// The label in the metrics.
    name: String,
    /// The code of the problem in the status.
    code: &'static str,
    usage: Usage,
}

/// Returns a problem for each limit that is nearly reached.
pub(super) fn health(services: &Services) -> Vec<HealthNote> {
    let mut notes = Vec::new();
    for Reading { name, code, usage } in readings(services) {
        if usage.used > 0 && usage.used * 100 >= usage.max * WARNING_PERCENT {
            let detail =
                if name == usage.limit { usage.to_string() } else { format!("{name}: {usage}") };
            notes.push(HealthNote { code: code.to_owned(), detail });
        }
    }

    // The status must fit into a response to another member, however many rules there are.
    notes.truncate(NOTES_MAX);
    notes
}

pub(super) fn register_metrics(services: &Services, registry: &mut Registry) {
    let ratios = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
    let consumers = Family::<[(&str, String); 1], Gauge>::default();
    for Reading { name, usage, .. } in readings(services) {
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

fn readings(services: &Services) -> Vec<Reading> {
    let (host, node) = (&services.host, services.host.node());
    let reading = |code, usage: Usage| Reading { name: usage.limit.to_owned(), code, usage };
    let local = host.usage().into_iter().chain([room::usage(node)]);
    let mut readings: Vec<_> = local.map(|usage| reading("limit_nearly_reached", usage)).collect();

    let (rules, store_bytes_max) = (host.access(), node.status().store_bytes_max);
    let view = node.view();
    let machine = &view.machine;
    let leases = Usage {
        limit: "leases",
        used: machine.lease_count() as u64,
        max: limits::LEASES_MAX as u64,
        largest: largest(machine.leases_by_user()),
    };
    let store = Usage {
        limit: "store bytes",
        used: machine.live_bytes(),
        max: store_bytes_max,
        largest: largest(machine.bytes_by_user()),
    };
    readings.extend([reading("leases_nearly_full", leases), reading("store_nearly_full", store)]);

    for quota in rules.quotas() {
        let limit = match quota.counted {
            Counted::Bytes(_) => "bytes",
            Counted::Leases => "leases",
        };
        let (used, uid) = quota.highest_use(machine);
        let largest = uid.map(|uid| Consumer { uid, pid: None, used });
        let usage = Usage { limit, used, max: quota.max, largest };
        readings.push(Reading { name: quota.to_string(), code: "limit_nearly_reached", usage });
    }
    readings
}

fn largest(totals: &UserTotals) -> Option<Consumer> {
    totals.largest().map(|(uid, used)| Consumer { uid, pid: None, used })
}
