//! Checks that every view of every host reports a lasting fault, and a planned restart no warning.

use std::fs;
use std::thread::scope;

use serde_json::Value;

use super::scenario::Fault;
use crate::cluster::{Cluster, query, repeat_until};
use crate::history::{SECOND, now};
use crate::machine::host::Host;
use crate::machine::programs::Program;
use crate::operator::run;
use crate::support::http::try_ask;

/// Remembers where the logs of the daemons have ended before a round.
pub struct Views<'a> {
    cluster: &'a Cluster,
    log_lengths: Vec<usize>,
}

impl<'a> Views<'a> {
    pub fn before_fault(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            log_lengths: cluster.hosts.iter().map(|it| log(cluster, it).len()).collect(),
        }
    }

    /// Says which view is wrong about a fault that has lasted, and was not healed yet.
    pub fn check_lasting(&self, fault: Fault, victim: &Host) -> Result<(), String> {
        if fault.length().is_some() {
            return Ok(());
        }

        // The journal waits until a problem has lasted, and a new leader begins that wait again.
        let mut result = Ok(());
        repeat_until(now() + 20 * SECOND, || {
            result = self.compare(fault, victim);
            result.clone().ok()
        });
        result
    }

    /// Returns the first warning of a round without a fault.
    pub fn check_routine(&self, fault: Fault) -> Result<(), String> {
        match self.cluster.hosts.iter().flat_map(|host| self.warnings(host)).next() {
            Some(line) if fault == Fault::Restart => Err(format!("a restart has logged: {line}")),
            _ => Ok(()),
        }
    }

    fn compare(&self, fault: Fault, victim: &Host) -> Result<(), String> {
        use Fault::*;
        // What the victim must show, and what all other hosts must.
        let (own, others): (&[&str], &[&str]) = match fault {
            DeadDaemon | PowerCut => (&[], &["peer_unreachable"]),
            Isolate | CannotSend | CannotReceive | PulledCable => {
                let list = query(victim, "/v1/services?consistency=local").unwrap_or_default();
                if entries(&list["services"]).any(|service| service["state"] != "unknown") {
                    return Err(format!("{} claims to know: {list}", victim.name));
                }
                (&["no_leader"], &["peer_unreachable"])
            }
            FullDisk => (&["disk_full"], &["voter_cannot_write", "member_behind"]),
            HungDisk => (&["behind", "not_ready"], &["voter_cannot_write", "member_behind"]),
            BesideRunaway => (&["store_nearly_full"], &["store_nearly_full"]),
            // These leave all daemons working. `judge.rs` checks the list of services.
            _ => return Ok(()),
        };

        // Each `doctor` waits for the victim, so all hosts are checked at the same time.
        scope(|scope| {
            let mut checks = Vec::new();
            for host in &self.cluster.hosts {
                let codes = if host.index == victim.index { own } else { others };
                if !codes.is_empty() {
                    checks.push(scope.spawn(move || self.all_show(host, codes)));
                }
            }
            checks.into_iter().try_for_each(|check| check.join().unwrap())
        })
    }

    /// Checks that the status, the metrics and the log of a host have one of these problems, and
    /// that its `doctor` finds something.
    fn all_show(&self, host: &Host, codes: &[&str]) -> Result<(), String> {
        let status = run(host, "quorumctl", "status --output json").unwrap_or_default();
        let status: Value = serde_json::from_str(&status).unwrap_or_default();
        let listed = entries(&status["problems"]).map(|it| format!("code={}", it["code"]));
        let metrics = try_ask(&host.socket(), "GET /metrics", &[], b"");

        for (view, text) in [
            ("status", listed.collect()),
            ("metrics", metrics.map(|response| response.text().to_string()).unwrap_or_default()),
            ("log", self.warnings(host).concat()),
        ] {
            if !codes.iter().any(|code| text.contains(&format!("code={code:?}"))) {
                return Err(format!("{codes:?} is missing from the {view} of {}", host.name));
            }
        }

        match run(host, "quorumctl", "doctor") {
            Err(Some(4)) => Ok(()),
            other => Err(format!("doctor on {} ends with {other:?}", host.name)),
        }
    }

    fn warnings(&self, host: &Host) -> Vec<String> {
        let log = log(self.cluster, host);
        let lines = String::from_utf8_lossy(&log[self.log_lengths[host.index]..]);
        lines.lines().filter(|line| line.contains(" WARN ")).map(str::to_owned).collect()
    }
}

fn log(cluster: &Cluster, host: &Host) -> Vec<u8> {
    fs::read(cluster.results.join(format!("{}-{}.log", host.name, Program::Daemon.name()))).unwrap()
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
