//! Shows in the status and the metrics which hosts reboot, which wait, and which have not returned.

use std::time::SystemTime;

use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use quorumd_client::messages::health::HealthCode;
use quorumd_client::messages::{HealthNote, Reboot, Reboots, StatusAnswer};
use quorumd_support::os::millis_since_1970;

use crate::node::Node;

/// Longest list of names in one note.
const NAMES_MAX: usize = 10;

pub(crate) struct RebootReport {
    reboots: Reboots,
    overdue: Vec<Reboot>,
}

impl RebootReport {
    /// A foreign value counts as no reboots, and `quorumctl reboot` reports it.
    pub(crate) fn of(node: &Node) -> Self {
        let record = node.view().machine.get(Reboots::KEY.as_bytes(), None).ok().flatten();
        let reboots = record.and_then(|record| serde_json::from_slice(&record.value).ok());
        let mut reboots: Reboots = reboots.unwrap_or_default();
        let now_ms = millis_since_1970(SystemTime::now());
        reboots.forget_silent(now_ms);
        let status = node.status();
        reboots.forget_removed(|name| status.replica.members.iter().any(|it| it.name == name));
        let overdue = reboots.rebooting.iter().filter(|host| host.is_overdue(now_ms));
        Self { overdue: overdue.cloned().collect(), reboots }
    }

    /// Returns the hosts that have a slot, and are not overdue.
    pub(crate) fn rebooting(&self) -> impl Iterator<Item = &str> {
        let in_time = self.reboots.rebooting.iter().filter(|host| !self.overdue.contains(host));
        in_time.map(|host| host.node.as_str())
    }

    pub(crate) fn add_to(&self, status: &mut StatusAnswer) {
        let Reboots { rebooting, waiting, .. } = &self.reboots;
        status.notes.extend(note("rebooting", "rebooting", rebooting));
        status.notes.extend(note("reboot_waits", "waiting to reboot", waiting));
        let late = "not back and healthy in time after a reboot";
        status.health.extend(note(HealthCode::RebootOverdue.kind().name, late, &self.overdue));
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        for (name, help, hosts) in [
            ("reboots_running", "Hosts that have a reboot slot", &self.reboots.rebooting),
            ("reboots_waiting", "Hosts that are waiting for a reboot slot", &self.reboots.waiting),
            ("reboots_overdue", "Hosts that have kept their reboot slot too long", &self.overdue),
        ] {
            registry.register(name, help, ConstGauge::new(hosts.len() as u64));
        }
    }
}

fn note(code: &str, what: &str, hosts: &[Reboot]) -> Option<HealthNote> {
    let mut names: Vec<String> =
        hosts.iter().take(NAMES_MAX).map(|host| host.node.escape_default().to_string()).collect();
    if hosts.len() > NAMES_MAX {
        names.push(format!("and {} more", hosts.len() - NAMES_MAX));
    }
    let detail = format!("{what}: {}", names.join(", "));
    (!hosts.is_empty()).then(|| HealthNote::new(code, detail))
}
