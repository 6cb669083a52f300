//! Shows the problems of this member's agents in its status and its metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorumd_client::messages::StatusAnswer;
use quorumd_client::messages::health::{HealthCode, names};

use super::headroom::{NOTES_MAX, Reading, is_nearly_reached};
use crate::api::context::services::Services;
use crate::api::tables::budget::Class;
use crate::api::tables::roster::{Rejection, Roster};
use crate::host::Usage;

/// What the agents of each rule use on this member.
#[derive(Default)]
pub(in crate::api) struct AgentReport {
    /// By rule and setting.
    limits: BTreeMap<(String, &'static str), Usage>,
    /// The number of agents whose token names another CA, by rule.
    outdated: BTreeMap<String, u32>,
    /// The hosts on which all users can read the token, by rule.
    public_tokens: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Default)]
struct Totals {
    connections: u64,
    streams: u64,
    outdated: u32,
}

impl AgentReport {
    pub fn of(services: &Services) -> Self {
        let mut report = Self::default();
        if !services.serves_agents {
            return report;
        }

        let tls = services.host.node().tls().current();
        let connections = services.agents.connections(0);
        let mut by_rule = BTreeMap::<&str, Totals>::new();
        for connection in &connections {
            let totals = by_rule.entry(&connection.rule).or_default();
            totals.connections += 1;
            totals.streams += connection.budgets[Class::Ordinary as usize].open_requests();
            totals.outdated += u32::from(connection.has_outdated_ca(tls.issuer.as_deref()));
            if let Some(greeting) = connection.greeting.get().filter(|it| it.has_public_token) {
                let hosts = report.public_tokens.entry(connection.rule.clone()).or_default();
                hosts.insert(greeting.host.clone());
            }
        }

        for rule in services.host.access().agent_rules() {
            let name = &rule.rights.name;
            let totals = by_rule.remove(name.as_str()).unwrap_or_default();
            report.outdated.insert(name.clone(), totals.outdated);
            for (setting, limit, used, max) in [
                ("max_connections", "connections", totals.connections, rule.max_connections),
                ("max_streams", "open requests", totals.streams, rule.max_streams),
            ] {
                let usage = Usage { limit, used, max, scope: None, largest: None };
                report.limits.insert((name.clone(), setting), usage);
            }
        }
        report
    }

    pub fn add_to(&self, status: &mut StatusAnswer, roster: &Roster) {
        let now = Instant::now();
        let reached = roster.reached_limits(now);
        let refusing = reached.iter().map(|(rule, limit)| {
            format!("agents.rules.{rule}: a limit has caused refusals in the last minute ({limit})")
        });
        let near = self
            .limits
            .iter()
            .filter(|(limit, usage)| is_nearly_reached(usage) && !reached.contains(limit))
            .map(|((rule, setting), usage)| format!("agents.rules.{rule}.{setting}: {usage}"));
        let details = refusing.chain(near).take(NOTES_MAX);
        status.health.extend(details.map(|detail| HealthCode::AgentLimit.note(detail)));

        let outdated = self.outdated.iter().filter(|(_, agents)| **agents > 0).take(NOTES_MAX);
        status.health.extend(outdated.map(|(rule, _)| {
            let detail = format!("agents of @{rule} have a token for a CA that was replaced");
            HealthCode::AgentCaOutdated.note(detail)
        }));

        status.health.extend(self.public_tokens.iter().take(NOTES_MAX).map(|(rule, hosts)| {
            let hosts = names(&Vec::from_iter(hosts.iter().cloned()));
            HealthCode::AgentTokenExposed
                .note(format!("all users of {hosts} can read the token of @{rule}"))
        }));

        // Anybody who reaches the port can present a wrong token, so that is only a notice.
        for (rejection, ip) in roster.rejections(now) {
            let detail = |why| format!("an agent at {ip} has failed to connect, because {why}");
            match rejection {
                Rejection::OpenFiles => status.health.push(HealthCode::AgentLimit.note(
                    "agents were refused in the last minute, because half of the daemon's limit on \
                     open files is in use",
                )),
                Rejection::OtherCa => status.notes.push(HealthCode::AgentRefused.note(detail(
                    "its token names another CA: renew it with `quorumd agent-token NEW --renew \
                     OLD`",
                ))),
                Rejection::UnknownKey => status.notes.push(HealthCode::AgentRefused.note(detail(
                    "no rule lists its key: add the key, replace the token, or stop the agent",
                ))),
            }
        }
    }

    /// Returns the limits for the metrics of `headroom.rs`.
    pub fn readings(&self) -> impl Iterator<Item = Reading> {
        self.limits.iter().map(|((rule, setting), usage)| Reading {
            name: format!("agents.rules.{rule}.{setting}"),
            code: HealthCode::AgentLimit,
            usage: usage.clone(),
        })
    }

    pub fn register(&self, registry: &mut Registry) {
        let counts = Family::<[(&str, String); 1], Gauge>::default();
        for (rule, agents) in &self.outdated {
            counts.get_or_create(&[("rule", rule.clone())]).set((*agents).into());
        }
        let help = "Connected agents whose token names a CA that was replaced";
        registry.register("agents_with_outdated_ca", help, counts);
    }
}
