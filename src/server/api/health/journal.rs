//! Logs a warning for each problem that lasts, and for each failover.
//!
//! Every host logs the problems of hosts. Only the leader logs those of services.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumd_base::log::{info, warn};
use quorumd_client::messages::health::{HealthCode, HealthProblem, Platform, grouped, problems};
use quorumd_engine::replica::Role;
use quorumd_support::os::millis_since_1970;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::status::{own_status, status_of};
use super::symptoms::Observations;
use super::{agent_rules, relay};
use crate::api::context::Context;
use crate::api::context::services::Services;
use crate::api::services;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// A restart, an election or a move is over before so many checks in a row have seen it.
const LASTING_CHECKS: u32 = 3;

/// Tells a problem from the others, although the figures in its detail change: by its code, its
/// service, and its position among those that agree in both.
type Identity = (HealthCode, Option<String>, usize);

#[derive(Default)]
struct Journal {
    /// How many checks in a row have seen each problem.
    seen: BTreeMap<Identity, u32>,
    /// Failovers until this time were logged, or were left to another leader.
    logged_until_ms: u64,
}

/// Runs as long as the API is served.
pub(in crate::api) async fn log_problems(context: Arc<Context>) -> Infallible {
    let logged_until_ms = millis_since_1970(SystemTime::now());
    let mut journal = Journal { logged_until_ms, ..Journal::default() };
    loop {
        sleep(CHECK_EVERY).await;

        // Many services take a while, and this task also accepts the connections.
        let observations = Observations::of(&context.services).await;
        let services = context.services.clone();
        let checked = spawn_blocking(move || journal.check(&services, &observations));
        journal = checked.await.expect("reading the status does not panic");
    }
}

impl Journal {
    fn check(mut self, services: &Services, observations: &Observations) -> Self {
        let node = services.host.node();
        if node.status().replica.role != Role::Leader {
            let mut status = status_of(services, observations);
            status.health.extend(agent_rules::note(services));
            relay::add_to(&mut status, node);
            self.logged_until_ms = status.time_ms;
            self.seen.retain(|(code, service, _), _| {
                service.is_none() && *code != HealthCode::ServiceDeparted
            });
            self.lasting(problems(&status, &[])).iter().for_each(log);
            return self;
        }

        let status = own_status(services, observations);
        let views = services::views(node);
        let since_ms = self.logged_until_ms;
        for view in &views {
            for past in view.failovers().filter(|past| past.until_ms > since_ms) {
                let service = view.id().to_string();
                warn!(
                    ?service,
                    host = past.node,
                    end = ?past.end,
                    cause = past.cause,
                    "a service has failed on its host"
                );
                self.logged_until_ms = self.logged_until_ms.max(past.until_ms);
            }
        }
        grouped(self.lasting(problems(&status, &views))).iter().for_each(log);
        self
    }

    /// Takes the current problems, and returns those to log. When a group of problems grows, all of
    /// it is returned, because the new one can have any position.
    fn lasting(&mut self, mut problems: Vec<HealthProblem>) -> Vec<HealthProblem> {
        let mut before = std::mem::take(&mut self.seen);
        let mut sizes = BTreeMap::new();
        let mut grown = Vec::new();
        for problem in &problems {
            let group = (problem.code, problem.service.clone());
            let size: &mut usize = sizes.entry(group.clone()).or_default();
            *size += 1;

            let identity = (problem.code, problem.service.clone(), *size);
            let checks = before.remove(&identity).unwrap_or(0).saturating_add(1);
            grown.extend((checks == LASTING_CHECKS).then_some(group));
            self.seen.insert(identity, checks);
        }

        for ((code, service, _), _) in
            before.iter().filter(|(_, checks)| **checks >= LASTING_CHECKS)
        {
            info!(code = code.kind().name, service, "a problem is over");
        }
        problems.retain(|problem| grown.contains(&(problem.code, problem.service.clone())));
        problems
    }
}

fn log(problem: &HealthProblem) {
    let HealthProblem { code, severity, detail, reason, remedy, symptoms, .. } = problem;
    let details = [detail].into_iter().chain(symptoms.iter().map(|symptom| &symptom.detail));
    let detail = details.cloned().collect::<Vec<_>>().join("; ");
    let remedy = Platform::detect().adapt(remedy);
    warn!(code = code.kind().name, %severity, detail, reason, remedy, "a problem persists");
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;
    use crate::api::health::register_metrics;
    use crate::api::health::status::starting_view;
    use crate::node::Starting;

    /// `ctl/commands/diagnosis/views_test.rs` checks the other views.
    #[test]
    fn every_problem_has_a_series_and_is_logged_once_if_it_lasts() {
        let mut status = starting_view(&Starting::new("n1", "blue").status());
        for code in HealthCode::ALL {
            let mut journal = Journal::default();
            let logged = [1, 1, 0, 1, 1, 1, 1, 2, 2, 2].map(|count| {
                status.time_ms += 1;
                status.health = vec![code.note(status.time_ms); count];
                journal.lasting(problems(&status, &[])).len()
            });
            assert_eq!(logged, [0, 0, 0, 0, 0, 1, 0, 0, 0, 2]);

            let mut registry = Registry::default();
            register_metrics(&problems(&status, &[]), &mut registry);
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            let kind = code.kind();
            let series =
                format!("problems{{code={:?},severity=\"{}\"}} 2", kind.name, kind.severity);
            assert!(text.contains(&series), "{text}");
        }
    }
}
