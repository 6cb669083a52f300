//! Begins and ends the lives of a cluster: its bootstrap, its recovery from one member, and its
//! replacement by a new cluster into which a backup is restored.

use std::collections::BTreeMap;

use quorumd_base::{Boot, ClusterId, Index, NodeId};
use quorumd_engine::bootstrap::{Bootstrap, Decision, Seed, Seeds, StartMode};
use quorumd_engine::state::EpochStart;
use quorumd_engine::wire::{HelloAnswer, Profile};

use crate::cluster::Cluster;
use crate::oracle::Oracle;
use crate::restorer::Restorer;
use crate::upgrades::Upgrade;
use crate::workload::read;

impl Cluster {
    /// Lets the first voter create the cluster of the listed hosts. `forming/` tries that under
    /// faults.
    pub(crate) fn found(&mut self) {
        let (voters, listed) = self.listed;
        let seed = |host: usize| {
            let name = &self.nodes[host].name;
            (name.clone(), Seed { address: format!("{name}:1"), voter: host < voters })
        };
        let seeds: Seeds = (0..listed).map(seed).collect();
        let mode = if self.plan.seed % 4 == 3 { StartMode::Auto } else { StartMode::New };
        let format = self.readable_format();
        let blank = |name: &str| {
            let node = self.nodes.iter().find(|host| host.name == name).expect("it is listed").id;
            mode.blank_profile(&seeds, |state| Profile::new(node, Boot(1), format, state))
        };

        let (name, own) = (self.nodes[0].name.clone(), blank(&self.nodes[0].name));
        let others = BTreeMap::from_iter(seeds.keys().map(|name| (name.clone(), blank(name))));
        let (mut now, rng) = (self.nodes[0].clock.now(self.now), self.rng.fork());
        let mut first = Bootstrap::new(name, seeds, mode, own, rng, now.instant);
        let mut genesis = loop {
            for greeting in first.greetings(now) {
                let profile = others[&greeting.name].clone();
                first.greeted(greeting, Ok(HelloAnswer::Blank { profile }));
            }
            if let Decision::Create(genesis) = first.decide(now) {
                break genesis;
            }
            now.instant = first.next_deadline();
        };
        self.upgrade.backdate(&mut genesis);
        self.nodes[..listed].iter_mut().for_each(|host| host.genesis = Some(genesis.clone()));
        self.oracle = Oracle::new(genesis.first_state(), &genesis.membership);
    }

    /// Ends this cluster in the middle of its work. Returns the one that continues a night later,
    /// from what one host knows, however far it lags.
    pub(crate) fn next_life(mut self) -> Self {
        let mut next = Self::blank(self.plan.clone(), self.trace.clone());
        (next.now, next.upgrade) = (self.now, Upgrade::DONE);
        (next.rng, next.operator.rng) = (self.rng.fork(), self.rng.fork());
        next.faults.continue_after(&self.faults);
        next.workload.continue_after(&self.workload);
        next.operator.next_id = self.operator.next_id;
        for (host, former) in next.nodes.iter_mut().zip(&self.nodes) {
            (host.id, host.clock) = (NodeId(next.operator.next_id), former.clock.clone());
            host.clock.pass_night();
            next.operator.next_id += 1;
        }
        match self.any_running() {
            Some(host) if self.rng.chance(1, 2) => next.recover(&mut self, host),
            source => {
                next.found();
                if let Some(process) = source.and_then(|host| self.nodes[host].process.as_ref()) {
                    let machine = &read(&process.view).machine;
                    next.workload
                        .add_restorer(Restorer::of_backup(machine.epoch(), machine.revision()));
                }
            }
        }
        next.oracle.numbers = self.oracle.numbers;
        next.begin();
        next
    }

    /// Does what `quorumd recover` does with the files of a host of the former cluster.
    fn recover(&mut self, former: &mut Self, host: usize) {
        self.log(|| format!("the cluster is recovered from n{}", former.nodes[host].id));
        former.crash(host);
        former.disk_heals(host);
        former.nodes[host].clock.pass_night();
        std::mem::swap(&mut self.nodes[host], &mut former.nodes[host]);
        let host = &mut self.nodes[host];
        let start = EpochStart::draw(host.clock.now(self.now).wall, self.rng.next_u64());
        let log = host.recover(ClusterId(self.rng.next_u64() | 1), start);
        let state = log.genesis.as_ref().expect("it has a cluster").first_state();
        self.oracle = Oracle::new(state, log.first_membership().expect("it has a cluster"));
        let cut_off =
            (1..=log.cut.index.get()).map(|index| former.oracle.committed.entry(Index(index)));
        for entry in cut_off.flatten().chain(&log.entries) {
            self.oracle.inherit(host.id, entry);
        }
    }
}
