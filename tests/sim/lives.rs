//! Begins and ends the lives of a cluster: its bootstrap, its recovery from one member, and its
//! replacement by a new cluster into which a backup is restored.

use std::collections::BTreeMap;

use quorumd_base::{Boot, ClusterId, Index, NodeId};
use quorumd_engine::replica::{Bootstrap, BootstrapStep, Seed};
use quorumd_engine::state::EpochStart;
use quorumd_engine::wire::{Claim, ClaimedState, HelloAnswer};

use crate::cluster::Cluster;
use crate::oracle::Oracle;
use crate::restorer::Restorer;
use crate::upgrades::Upgrade;
use crate::workload::read;

/// Largest number of rounds of questions after which all founders must know their cluster.
const ROUNDS_MAX: usize = 100;

impl Cluster {
    /// Lets the listed hosts query each other until all know their cluster. Half of the queries are
    /// lost, and the first voter may fall silent when one other voter has learned it.
    pub(crate) fn found(&mut self) {
        let (voters, listed) = self.listed;
        let seed = |host: usize| {
            let name = &self.nodes[host].name;
            (name.clone(), Seed { address: format!("{name}:1"), voter: host < voters })
        };
        let seeds: BTreeMap<String, Seed> = (0..listed).map(seed).collect();
        let state = ClaimedState::Blank { members_digest: Bootstrap::members_digest(&seeds) };
        let format = self.readable_format();
        let claim = |node| Claim::new(node, Boot(1), format, state.clone());
        let mut asking = Vec::new();
        for host in &mut self.nodes[..listed] {
            let (name, wall) = (host.name.clone(), host.clock.now(self.now).wall);
            let mut blank =
                Bootstrap::new(name, &claim(host.id), seeds.clone(), wall, self.rng.fork());
            if self.plan.seed % 4 == 3 {
                blank.date_revisions();
            }
            if let BootstrapStep::Adopt(genesis) = blank.begin() {
                host.genesis = Some(genesis);
            }
            asking.push(blank);
        }
        let (falls_silent, mut has_told) = (self.rng.chance(1, 2), false);
        for host in (0..listed).cycle().take(ROUNDS_MAX * listed) {
            if !self.nodes[host].blank() {
                continue;
            }
            for name in asking[host].waiting_for() {
                let peer = self.nodes.iter().position(|it| it.name == name).expect("it is listed");
                if self.rng.chance(1, 2) || (peer == 0 && falls_silent && has_told) {
                    continue;
                }
                let blank = HelloAnswer::Blank { claim: claim(self.nodes[peer].id) };
                let answer = self.nodes[peer].genesis.clone().map_or(blank, HelloAnswer::Genesis);
                if let BootstrapStep::Adopt(genesis) = asking[host].answered(&name, &answer) {
                    has_told |= (1..voters).contains(&host);
                    self.nodes[host].genesis = Some(genesis);
                    break;
                }
            }
        }
        let known: Vec<_> = self.nodes[..listed].iter().map(|host| &host.genesis).collect();
        let agree = known.iter().all(|genesis| genesis.is_some() && *genesis == known[0]);
        crate::ensure!(agree, "founded_once", "the founders know {known:?}");
        for genesis in self.nodes[..listed].iter_mut().flat_map(|host| &mut host.genesis) {
            self.upgrade.backdate(genesis);
        }
        let genesis = self.nodes[0].genesis.as_ref().expect("all know it");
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
