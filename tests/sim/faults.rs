//! Decides which faults a run has, and when they begin and end.

use std::collections::BTreeMap;

use quorumd_base::Rng;
use quorumd_engine::replica::Event;

use crate::cluster::{Cluster, SimEvent};
use crate::run::Lean;

/// The faults of one run.
#[derive(Clone, Debug)]
pub struct Faults {
    kinds: Vec<Kind>,
    pause_between: u64,
    /// True if faults last half a second at most.
    short: bool,
    pub(crate) is_stopped: bool,
    /// The source of random decisions about faults.
    pub rng: Rng,
    /// Number of faults drawn so far.
    pub drawn: u64,
    /// Number of faults of each kind.
    pub counts: BTreeMap<Kind, u64>,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A byte of a file changes while its host is down.
    BitRot,
    /// A process crashes, and may lose unsynced writes.
    Crash,
    /// All processes crash.
    CrashAll,
    /// The leader's process crashes.
    CrashLeader,
    /// Connections of a node break.
    Disconnect,
    /// The disks of a node are full.
    DiskFull,
    /// A write or a sync fails, which ends the process.
    DiskFails,
    /// The writes of a node hang for seconds.
    DiskHangs,
    /// The disk of a node is below its reserve, but can write.
    DiskLow,
    /// Writes of a node take long.
    DiskSlow,
    /// A process begins to apply entries wrongly.
    Diverge,
    /// One node is partitioned, often the leader.
    Isolate,
    /// The leader is partitioned from all nodes but one, or from all.
    IsolateLeader,
    /// All processes are shut down cleanly, and start again ten hours later.
    Night,
    /// One node receives nothing, or cannot send.
    OneWay,
    /// The nodes are split into two sides, sometimes with a link between them.
    Partition,
    /// A process is stopped for a while.
    Pause,
    /// The leader's process is stopped for a while.
    PauseLeader,
    /// A process is shut down cleanly and started again.
    Shutdown,
    /// Messages to or from one node take long.
    SlowLinks,
    /// The wall clock of a host jumps.
    WallClock,
}

const KINDS: [Kind; 20] = [
    Kind::BitRot,
    Kind::Crash,
    Kind::CrashAll,
    Kind::CrashLeader,
    Kind::Disconnect,
    Kind::DiskFull,
    Kind::DiskFails,
    Kind::DiskHangs,
    Kind::DiskLow,
    Kind::DiskSlow,
    Kind::Diverge,
    Kind::Isolate,
    Kind::IsolateLeader,
    Kind::OneWay,
    Kind::Partition,
    Kind::Pause,
    Kind::PauseLeader,
    Kind::Shutdown,
    Kind::SlowLinks,
    Kind::WallClock,
];

impl Faults {
    /// Continues the numbers and the random decisions of an earlier cluster's faults.
    pub fn continue_after(&mut self, former: &Self) {
        (self.drawn, self.rng) = (former.drawn, former.rng.clone());
    }

    /// Returns true if disks may become full in this run.
    pub fn may_fill_disks(&self) -> bool {
        self.kinds.contains(&Kind::DiskFull) || self.kinds.contains(&Kind::DiskLow)
    }

    /// Returns true if processes may still crash in this run. A calm run begins no fault.
    pub fn may_crash(&self) -> bool {
        self.drawn > 0 && !self.is_stopped && self.kinds.contains(&Kind::Crash)
    }

    /// Draws the kinds of faults and the time between them.
    pub fn draw(lean: Lean, rng: &mut Rng) -> Self {
        let often = rng.between(2, 4);
        let drawn: Vec<Kind> = KINDS.into_iter().filter(|_| rng.chance(1, often)).collect();
        let longest = if rng.chance(1, 2) { 2_500_000 } else { 700_000 };
        let kinds = match lean {
            // These come from `damage.rs`, and never heal.
            Lean::Damage => vec![Kind::DiskFull, Kind::DiskHangs, Kind::DiskLow],
            Lean::Elections => vec![
                Kind::CrashLeader,
                Kind::Disconnect,
                Kind::IsolateLeader,
                Kind::OneWay,
                Kind::Partition,
                Kind::PauseLeader,
                Kind::SlowLinks,
            ],
            Lean::Leases | Lean::Supervisors => vec![
                Kind::Crash,
                Kind::DiskFull,
                Kind::Pause,
                Kind::Disconnect,
                Kind::Isolate,
                Kind::IsolateLeader,
                Kind::PauseLeader,
                Kind::Shutdown,
                Kind::SlowLinks,
            ],
            Lean::Members => [drawn, vec![Kind::CrashLeader, Kind::IsolateLeader]].concat(),
            // Numbers that no file knows stay behind only if states and clocks are right.
            Lean::Lives => {
                let is_sound = |kind: &Kind| !matches!(kind, Kind::Diverge | Kind::WallClock);
                drawn
                    .into_iter()
                    .filter(is_sound)
                    .chain([Kind::Isolate, Kind::Night, Kind::Shutdown])
                    .collect()
            }
            Lean::Failover
            | Lean::Forming
            | Lean::Nothing
            | Lean::Rollbacks
            | Lean::Services
            | Lean::Sizes
            | Lean::Slow
            | Lean::Steps => drawn,
            Lean::Restarts => vec![
                Kind::Crash,
                Kind::CrashAll,
                Kind::CrashLeader,
                Kind::DiskFails,
                Kind::DiskSlow,
                Kind::Shutdown,
            ],
            Lean::Snapshots => vec![
                Kind::CrashLeader,
                Kind::Disconnect,
                Kind::DiskSlow,
                Kind::Isolate,
                Kind::OneWay,
                Kind::Pause,
                Kind::SlowLinks,
            ],
        };
        let longest = if matches!(lean, Lean::Lives | Lean::Nothing | Lean::Supervisors) {
            longest
        } else {
            700_000
        };
        Self {
            kinds,
            pause_between: rng.between(200_000, longest),
            short: rng.chance(1, 2) || lean == Lean::Elections,
            is_stopped: lean == Lean::Damage,
            rng: rng.fork(),
            drawn: 0,
            counts: BTreeMap::new(),
        }
    }
}

impl Cluster {
    /// Begins a fault and plans the next one.
    pub fn next_fault(&mut self) {
        if self.faults.is_stopped || self.faults.kinds.is_empty() {
            return;
        }
        let after = 1_000 + self.rng.below(self.faults.pause_between);
        self.plan(after, SimEvent::Fault);
        let kind = self.rng.below(self.faults.kinds.len() as u64) as usize;
        let kind = self.faults.kinds[kind];
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        self.faults.drawn += 1;
        if self.plan.without_faults.contains(&self.faults.drawn) {
            return;
        }
        *self.faults.counts.entry(kind).or_default() += 1;
        self.log(|| format!("fault {}: {kind:?}", self.faults.drawn));
        match kind {
            Kind::BitRot => {
                let which = (self.rng.chance(1, 2), self.rng.below(1 << 40));
                self.crash_and_restart(node);
                self.nodes[node].rot = Some(which);
            }
            Kind::Crash => self.crash_and_restart(node),
            Kind::CrashAll => {
                for node in 0..self.nodes.len() {
                    self.crash_and_restart(node);
                }
            }
            Kind::CrashLeader => {
                let leader = self.leader();
                self.crash_and_restart(leader.unwrap_or(node));
            }
            Kind::Disconnect => self.disconnect_some(node),
            Kind::DiskFails | Kind::DiskFull | Kind::DiskHangs | Kind::DiskLow | Kind::DiskSlow => {
                self.disk_fault(kind, node)
            }
            Kind::Diverge => self.diverge(node),
            Kind::Night => {
                for node in 0..self.nodes.len() {
                    self.nodes[node].clock.pass_night();
                    if self.nodes[node].process.is_some() {
                        self.stop(node);
                    }
                }
            }
            Kind::Pause => self.pause(node),
            Kind::PauseLeader => self.pause(self.leader().unwrap_or(node)),
            Kind::Shutdown => self.shut_down(node),
            Kind::WallClock => self.nodes[node].clock.step_wall(&mut self.rng),
            Kind::Isolate
            | Kind::IsolateLeader
            | Kind::OneWay
            | Kind::Partition
            | Kind::SlowLinks => self.network_fault(kind, node),
        }
    }

    fn network_fault(&mut self, kind: Kind, node: usize) {
        let often = self.rng.chance(1, 2);
        let node = if often { self.leader().unwrap_or(node) } else { node };
        let others = |node: usize, cluster: &Self| -> Vec<usize> {
            (0..cluster.nodes.len()).filter(|&other| other != node).collect()
        };
        let links = match kind {
            Kind::IsolateLeader => {
                let leader = self.leader().unwrap_or(node);
                let mut away = others(leader, self);
                let kept = self.rng.below(1 + away.len() as u64) as usize;
                if away.len() > 1 && kept < away.len() {
                    away.remove(kept);
                }
                away.into_iter().flat_map(|other| [(leader, other), (other, leader)]).collect()
            }
            Kind::OneWay => {
                let inbound = self.rng.chance(1, 2);
                let link = |other| if inbound { (other, node) } else { (node, other) };
                others(node, self).into_iter().map(link).collect()
            }
            Kind::Partition => {
                let sides: Vec<bool> = self.nodes.iter().map(|_| self.rng.chance(1, 2)).collect();
                let mut links = Vec::new();
                for from in 0..sides.len() {
                    for to in 0..sides.len() {
                        let crosses = from != to && sides[from] != sides[to];
                        // Sometimes a link between the sides remains: a partial partition.
                        if crosses && self.rng.chance(7, 8) {
                            links.push((from, to));
                        }
                    }
                }
                links
            }
            Kind::SlowLinks => {
                let more = 1_000 + self.rng.below(500_000);
                let (inward, outward) = (self.rng.chance(2, 3), self.rng.chance(2, 3));
                let mut links = Vec::new();
                for other in others(node, self) {
                    links.extend(inward.then_some((other, node)));
                    links.extend(outward.then_some((node, other)));
                }
                for &(from, to) in &links {
                    self.network.slow_down(from, to, more);
                }
                self.log(|| format!("{links:?} take {more} us more"));
                let after = self.fault_lasts(4_000_000);
                self.plan(after, SimEvent::RestoreLinks(links));
                return;
            }
            _ => {
                let others = others(node, self).into_iter();
                others.flat_map(|other| [(node, other), (other, node)]).collect()
            }
        };
        self.cut(links);
    }

    fn fault_lasts(&mut self, most: u64) -> u64 {
        let most = if self.faults.short { 500_000 } else { most };
        50_000 + self.rng.below(most)
    }

    fn disk_fault(&mut self, kind: Kind, node: usize) {
        let after = self.fault_lasts(3_000_000);
        match kind {
            Kind::DiskFull => self.set_full(node, true),
            Kind::DiskHangs => self.nodes[node].hangs_until = self.now + 2 * after,
            Kind::DiskLow => self.handle(node, Event::DiskLow { low: true }),
            Kind::DiskSlow => self.nodes[node].slowness = self.rng.between(5, 60),
            _ => {
                let nth = self.rng.below(40);
                let host = &mut self.nodes[node];
                host.faulty_disk = true;
                if self.rng.chance(2, 3) {
                    host.raft_disk.fail_after(nth);
                } else {
                    host.state_disk.fail_after(nth);
                }
                return;
            }
        }
        self.plan(after, SimEvent::DiskHeals(node));
    }

    /// Ends slow writes and frees space on the disks of a node.
    pub fn disk_heals(&mut self, node: usize) {
        self.nodes[node].slowness = 1;
        self.handle(node, Event::DiskLow { low: false });
        if self.nodes[node].full {
            self.set_full(node, false);
        }
    }

    /// Returns the leader of the newest term, as far as the nodes know.
    pub fn leader(&self) -> Option<usize> {
        let raft = |node: usize| self.nodes[node].process.as_ref().map(|p| p.replica.raft());
        let leads = |node: &usize| {
            raft(*node).is_some_and(|raft| raft.role() == quorumd_engine::raft::Role::Leader)
        };
        let all = (0..self.nodes.len()).filter(leads);
        all.max_by_key(|&node| raft(node).map(|raft| raft.term()))
    }

    fn crash_and_restart(&mut self, node: usize) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.crash(node);
        let after = if self.rng.chance(1, 2) { 20_000 } else { 3_000_000 };
        let after = 1_000 + self.rng.below(after);
        self.plan(after, SimEvent::Start(node));
    }

    fn pause(&mut self, node: usize) {
        if !self.nodes[node].runs() {
            return;
        }
        let node_life = self.nodes[node].boot;
        self.nodes[node].paused = true;
        self.log(|| format!("n{} is stopped", self.nodes[node].id));
        let after = if self.rng.chance(1, 2) { 300_000 } else { 4_000_000 };
        let after = self.fault_lasts(after);
        self.plan(after, SimEvent::Resume { node, boot: node_life });
    }

    fn disconnect_some(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|&other| other != node) {
            if self.rng.chance(2, 3) {
                let (first, second) =
                    if self.rng.chance(1, 2) { (node, other) } else { (other, node) };
                self.disconnect(first, second, false);
            }
        }
    }

    fn cut(&mut self, links: Vec<(usize, usize)>) {
        for &(from, to) in &links {
            self.network.cut(from, to);
            if self.rng.chance(1, 2) {
                // A firewall may reject connections at once. To the dialling node, the peer then
                // seems dead.
                let redial_failed = self.rng.chance(1, 2);
                let after = if redial_failed { 20_000 } else { 3_000_000 };
                let (after, boot) = (self.rng.below(after), self.nodes[from].boot);
                if let Some(link) = self.network.link(from, to) {
                    let (node, peer) = (from, to);
                    self.plan(after, SimEvent::LinkLost { node, peer, boot, link, redial_failed });
                }
            }
        }
        self.log(|| format!("cut {links:?}"));
        let after = self.fault_lasts(4_000_000);
        self.plan(after, SimEvent::RestoreLinks(links));
    }

    /// Ends all faults, and starts all processes that are down.
    pub fn end_faults(&mut self) {
        self.log(|| "all faults end".to_owned());
        self.faults.is_stopped = true;
        self.nodes.iter_mut().for_each(|host| host.state.applies_wrongly = false);
        self.network.heal();
        for node in 0..self.nodes.len() {
            self.disk_heals(node);
            self.nodes[node].raft_disk.sound();
            self.nodes[node].state_disk.sound();
            self.start(node);
            let boot = self.nodes[node].boot;
            self.plan(0, SimEvent::Resume { node, boot });
        }
    }
}
