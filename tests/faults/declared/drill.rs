//! Tries out snapshots of the voters' volumes on other hosts of the same network.
//!
//! The copies run no clients, so the checks find any write that production loses or gets from them.
//! Production gets no remedy, and none of its daemons may exit.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use super::serves;
use crate::cluster::{HOSTS, query};
use crate::machine::disk::Disk;
use crate::machine::dns::Resolver;
use crate::machine::host::Host;
use crate::machine::network::{Effect, Rule, address};
use crate::machine::programs::Program;
use crate::operator::{FIRST_VOTERS, Operator, run};

/// Longer than a restarted daemon needs to listen, and than the pauses between dials.
const TIME_TO_CONNECT: Duration = Duration::from_secs(4);

/// The sides on which clients write after the snapshots.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Writes {
    Neither,
    Originals,
    Copies,
    Both,
}

impl Operator<'_> {
    pub(super) fn drill(&mut self, writes: Writes) -> Result<(), String> {
        let cluster = self.cluster;
        let programs: Vec<_> = cluster.hosts.iter().map(|it| it.state().enabled.clone()).collect();
        if matches!(writes, Writes::Neither | Writes::Copies) {
            cluster.hosts.iter().for_each(|host| stop_clients(host));
        }

        let copies = self.copy_voters();
        let late = self.rng.below(FIRST_VOTERS as u64) as usize;
        let early: Vec<_> = copies.iter().filter(|copy| copy.index != HOSTS + late).collect();
        early.iter().for_each(|copy| copy.state().enabled = [Program::Daemon].into());
        self.insist("two copies serve", || early.iter().all(|copy| serves(copy)).then_some(()))?;
        if matches!(writes, Writes::Copies | Writes::Both) {
            self.insist("a write to a copy", || run(early[0], "quorumctl", "put drill 1").ok())?;
        }

        self.restart_beside_copies(&cluster.hosts[late])?;
        copies[late].state().enabled = [Program::Daemon].into();
        self.insist("the third copy serves", || serves(&copies[late]).then_some(()))?;
        let any = cluster.any_host(&mut self.rng);
        self.restart_beside_copies(any)?;

        self.power_off(&copies.iter().collect::<Vec<_>>());
        for (host, programs) in cluster.hosts.iter().zip(programs) {
            host.state().enabled = programs;
            let keys = self.insist("a read", || query(host, "/v1/kv?prefix=drill"))?;
            if keys["count"] != 0 {
                return Err(format!("{} without the write of a copy", host.name));
            }
        }
        Ok(())
    }

    /// Returns hosts with power, on which the voters' names lead to these hosts themselves.
    fn copy_voters(&self) -> Vec<Arc<Host>> {
        let voters = self.cluster.voters();
        let snapshots = Disk::snapshot_together(voters.iter().map(|voter| &voter.disk));
        let record = |it: &Arc<Host>| (it.name.clone(), address(HOSTS + it.index).parse().unwrap());

        let mut copies = Vec::new();
        for (voter, snapshot) in voters.iter().zip(snapshots) {
            let copy = self.cluster.spare_host(HOSTS + voter.index);
            copy.disk.restore(snapshot);
            copy.state().resolver = Resolver::Stale(voters.iter().map(record).collect());
            copy.power_on();
            self.cluster.configure(&copy, voter, "");
            copies.push(copy);
        }
        copies
    }

    /// Restarts a daemon, which only the copies can reach at first.
    fn restart_beside_copies(&self, host: &Host) -> Result<(), String> {
        let cluster = self.cluster;
        let (from, to) = ((0..HOSTS).collect(), [host.index].into());
        let rule =
            cluster.network.add_rule(Rule { from, to, effect: Effect::Loss { percent: 100 } });
        self.restart(host, &[Program::Daemon])?;
        sleep(TIME_TO_CONNECT);

        let others = || cluster.hosts.iter().filter(|other| other.index != host.index);
        self.insist("the other originals serve", || others().all(|it| serves(it)).then_some(()))?;
        cluster.network.remove_rule(rule);
        self.wait_until_whole("a whole cluster beside the copies")
    }
}

fn stop_clients(host: &Host) {
    let programs = std::mem::replace(&mut host.state().enabled, [Program::Daemon].into());
    for program in programs.into_iter().filter(|program| *program != Program::Daemon) {
        let process = host.state().pid(program);
        process.into_iter().for_each(|process| host.kill(process));
    }
}
