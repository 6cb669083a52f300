//! Checks that every view reports a lasting fault, and that a planned restart logs no warning.

use std::fs;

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
        let leads =
            |host: &Host| query(host, "/v1/status").is_some_and(|it| it["role"] == "leader");
        let leader = self.cluster.hosts.iter().find(|host| leads(host)).ok_or("nobody leads");

        match fault {
            DeadDaemon | PowerCut | CannotSend => self.all_show(leader?, &["peer_unreachable"])?,
            Isolate | CannotReceive | PulledCable => {
                self.all_show(leader?, &["peer_unreachable"])?;
                self.all_show(victim, &["no_leader"])?;
                let list = query(victim, "/v1/services?consistency=local").unwrap_or_default();
                if entries(&list["services"]).any(|service| service["state"] != "unknown") {
                    return Err(format!("{} claims to know: {list}", victim.name));
                }
            }
            FullDisk => self.all_show(victim, &["disk_full"])?,
            HungDisk => self.all_show(victim, &["behind", "not_ready"])?,
            BesideRunaway => self.all_show(leader?, &["store_nearly_full"])?,
            // These leave all daemons working. `judge.rs` checks the list of services.
            _ => return Ok(()),
        }

        match run(leader?, "quorumctl", "doctor") {
            Err(Some(4)) => Ok(()),
            other => Err(format!("doctor ends with {other:?}")),
        }
    }

    /// Checks that the status, the metrics and the log of a host have one of these problems.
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
        Ok(())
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
