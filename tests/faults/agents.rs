//! Puts the clients of two hosts behind agents, and kills, restarts and pauses those agents.
//!
//! An agent may use any of the five daemons, so all other faults reach it too. `clients/mod.rs`
//! says which clients use it. The checks of safety do not know who is behind an agent.

use std::thread::sleep;

use quorumd::base::Rng;
use rustix::process::Signal;

use crate::cluster::{Cluster, Part, query};
use crate::history::{Event, MILLISECOND, Record, Time, now, time_until};
use crate::machine::host::{Host, send_signal};
use crate::machine::programs::{AGENT_TOKEN, LOCKS, Program, SHORT_TTL_ELECTIONS, STEP_ELECTIONS};
use crate::nemesis::{Fault, choose};
use crate::operator::run;

/// A voter and a learner. At most one of them is damaged for good.
pub const AGENT_HOSTS: [&str; 2] = ["h2", "h4"];

impl Cluster {
    fn agent_hosts(&self) -> Vec<&Host> {
        let hosts = self.hosts.iter().map(|host| &**host);
        hosts
            .filter(|host| self.has_agents && self.agent_names.contains(&host.name.as_str()))
            .collect()
    }

    /// Starts the programs of a member.
    pub fn enable_programs(&self, host: &Host) {
        let has_agent = self.agent_hosts().iter().any(|it| it.index == host.index);
        let programs = self.programs.iter().copied().chain(has_agent.then_some(Program::Agent));
        host.state().enabled = programs.collect();
    }

    /// Creates a token on this host, gives it to the agents, and returns its key.
    fn create_agent_token(&self, host: &Host, source: &str) -> Option<String> {
        let members = Vec::from_iter(self.hosts.iter().map(|it| it.name.as_str())).join(",");
        let file = format!("{}.token", now());
        let arguments = format!("agent-token {file} --members {members} {source}");
        let key = run(host, "quorumd", &arguments).ok()?;
        for target in self.agent_hosts() {
            let next = target.home.join("next.token");
            std::fs::copy(host.home.join(&file), &next).unwrap();
            std::fs::rename(next, target.home.join(AGENT_TOKEN)).unwrap();
        }
        Some(key)
    }

    /// Returns the daemons' section `agents`. The first call creates the token on the first host,
    /// where the option `source` leads to the CA.
    pub fn agent_settings(&self, source: &str) -> String {
        if !self.has_agents {
            return String::new();
        }

        let key =
            self.agent_key.get_or_init(|| self.create_agent_token(&self.hosts[0], source).unwrap());
        let rule = format!("{{keys: ['{key}'], read: '*', write: '*', lock: '*', campaign: '*'}}");
        format!("agents: {{listen: ':7403', rules: {{all: {rule}}}}}\n")
    }
}

/// Gives the running agents a token for the current CA, unless that has `pin`. A rotation may go on
/// after the faults, so the caller repeats this, which also makes up for a failure.
pub fn replace_token(cluster: &Cluster, healthy: &[&Host], pin: &mut String) -> Option<()> {
    const ADD_KEY: &str = r#"cd disk/etc && sed "s|{keys: \[|&'$0', |" quorumd.yaml >next &&
        mv next quorumd.yaml"#;

    let first = healthy[0];
    let ca = query(first, "/v1/ca")?;
    let own = ca["members"].as_array()?.iter().find(|it| it["name"] == first.name.as_str())?;
    let issuer = own["issuer"].as_str().filter(|issuer| *issuer != pin.as_str())?;

    let key = cluster.create_agent_token(first, "--config disk/etc/quorumd.yaml")?;
    for host in healthy {
        let mut edit = host.command(&["sh", "-c", ADD_KEY, &key].map(str::to_owned));
        edit.status().unwrap().success().then_some(())?;
        run(host, "quorumctl", "reload").ok()?;
    }
    first.recorder.note(format!("the agents have a token for the CA {issuer}"));
    issuer.clone_into(pin);
    Some(())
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

/// Returns the sidecars behind which no leader with a short TTL has worked in the whole run.
pub fn missing_leaders(history: &[Record]) -> impl Iterator<Item = String> {
    let has_led = |election: &str, is_agent: bool| {
        history.iter().any(|Record { host, event, .. }| {
            matches!(event, Event::Valid { lock, .. } if lock == election)
                && AGENT_HOSTS.contains(&host.as_str()) == is_agent
        })
    };
    let sidecars = [("a member", false), ("an agent", true)];
    let pairs = SHORT_TTL_ELECTIONS.into_iter().flat_map(move |name| sidecars.map(|it| (name, it)));
    pairs
        .filter(move |&(name, (_, is_agent))| !has_led(name, is_agent))
        .map(|(name, (sidecar, _))| format!("a leader of {name} behind {sidecar}"))
}
