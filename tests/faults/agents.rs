//! Puts the clients of two hosts behind agents, and kills, restarts and pauses those agents.
//!
//! An agent may use any of the five daemons, so all other faults reach it too. `clients/mod.rs`
//! says which clients use it. The checks of safety do not know who is behind an agent.

use std::thread::sleep;

use quorumd::base::Rng;
use rustix::process::Signal;

use crate::cluster::{Cluster, Part};
use crate::history::{Event, MILLISECOND, Record, Time, now, time_until};
use crate::machine::host::{Host, send_signal};
use crate::machine::programs::{AGENT_TOKEN, LOCKS, Program, STEP_ELECTIONS};
use crate::nemesis::{Fault, choose};
use crate::operator::run;

/// A voter and a learner. At most one of them is damaged for good.
const AGENT_HOSTS: [&str; 2] = ["h2", "h4"];

impl Cluster {
    fn agent_hosts(&self) -> Vec<&Host> {
        let hosts = self.hosts.iter().map(|host| &**host);
        hosts.filter(|host| self.has_agents && AGENT_HOSTS.contains(&host.name.as_str())).collect()
    }

    /// Starts the programs of a member.
    pub fn enable_programs(&self, host: &Host) {
        let has_agent = self.agent_hosts().iter().any(|it| it.index == host.index);
        let programs = self.programs.iter().copied().chain(has_agent.then_some(Program::Agent));
        host.state().enabled = programs.collect();
    }

    /// Returns the daemons' section `agents`. The first call creates the token on the first host,
    /// where the option `source` leads to the CA.
    pub fn agent_settings(&self, source: &str) -> String {
        if !self.has_agents {
            return String::new();
        }

        let key = self.agent_key.get_or_init(|| {
            let first = &self.hosts[0];
            let members = Vec::from_iter(self.hosts.iter().map(|it| it.name.as_str())).join(",");
            let arguments = format!("agent-token {AGENT_TOKEN} --members {members} {source}");
            let key = run(first, "quorumd", &arguments).unwrap();
            for host in self.agent_hosts() {
                std::fs::copy(first.home.join(AGENT_TOKEN), host.home.join(AGENT_TOKEN)).unwrap();
            }
            key
        });
        let rule = format!("{{keys: ['{key}'], read: '*', write: '*', lock: '*', campaign: '*'}}");
        format!("agents: {{listen: ':7403', rules: {{all: {rule}}}}}\n")
    }
}

/// Sends a signal to an agent every few seconds. Its host restarts it.
pub fn disturb(cluster: &Cluster, mut rng: Rng, end: Time) {
    let pause = |rng: &mut Rng, most: u64| {
        sleep(time_until(end.min(now() + rng.below(most).cast_signed() * MILLISECOND)));
    };
    loop {
        pause(&mut rng, 10_000);
        if now() >= end {
            return;
        }

        let host = choose(&mut rng, &cluster.agent_hosts());
        let fault = choose(&mut rng, &[Fault::Kill, Fault::Kill, Fault::Restart, Fault::Pause]);
        let Some(_claim) = cluster.claim(host, Part::Processes, 0) else { continue };
        let Some(agent) = host.state().pid(Program::Agent) else { continue };
        let kind = format!("{fault:?}Agent");
        host.recorder.record(Event::Fault { kind, detail: String::new() });
        match fault {
            Fault::Kill => host.kill(agent),
            Fault::Restart => host.terminate(agent),
            _ => {
                send_signal(agent, Signal::STOP);
                pause(&mut rng, 6_000);
                send_signal(agent, Signal::CONT);
            }
        }
    }
}

/// Returns what no agent has passed on since the faults ended. The check of progress asks each host
/// for writes and changes, but is content with the grants of any host.
pub fn missing_grants(history: &[Record]) -> impl Iterator<Item = String> {
    let is_granted = |names: &[&str]| {
        let healed = history.iter().skip_while(|record| record.event != Event::Healed);
        healed.filter(|record| AGENT_HOSTS.contains(&record.host.as_str())).any(|record| {
            matches!(&record.event, Event::Granted { name, .. } if names.contains(&name.as_str()))
        })
    };
    [("a step", is_granted(&STEP_ELECTIONS)), ("a timed lock", is_granted(&LOCKS))]
        .into_iter()
        .filter(|(_, is_granted)| !is_granted)
        .map(|(grant, _)| format!("{grant} through an agent"))
}
