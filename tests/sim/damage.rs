//! Damages a minority of the hosts for good, changes the leader again and again, and checks that
//! leases still end in time.

use std::collections::BTreeMap;

use quorumd_base::Term;
use quorumd_engine::replica::Event;
use quorumd_engine::wire::MembersAction;

use crate::cluster::{Cluster, SimEvent};

const SECOND: u64 = 1_000_000;
const STEP: u64 = 20_000;
/// The bound of `docs/reference/guarantees.md`: two election timeouts and half a second.
const BOUND_BEYOND_ELECTIONS: u64 = SECOND / 2;
/// A majority has a leader after this time, also if some elections end in a tie.
const LEADERLESS_MAX: u64 = 8 * SECOND;

/// A fault that never heals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Dead,
    Deaf,
    DiskFull,
    DiskHangs,
    /// The disk is below its reserve, but can write. Such a host still belongs to the majority.
    DiskLow,
    /// The same on a host that was away for so long that it needs a snapshot, which it refuses.
    DiskLowAndBehind,
    Mute,
    Stopped,
}

const DAMAGES: [Damage; 9] = [
    Damage::Dead,
    Damage::Deaf,
    Damage::DiskFull,
    Damage::DiskFull,
    Damage::DiskHangs,
    Damage::DiskHangs,
    Damage::DiskLowAndBehind,
    Damage::Mute,
    Damage::Stopped,
];

impl Cluster {
    /// Runs clients on a cluster whose faults never heal.
    pub(crate) fn outlast_damage(&mut self) {
        self.network.heal();
        let healthy = self.rng.between(2 * SECOND, 4 * SECOND);
        self.run_until(healthy);
        let damages = self.draw_damages();
        for (&node, &damage) in &damages {
            self.log(|| format!("n{} is damaged for good: {damage:?}", self.nodes[node].id));
            self.damage(node, damage);
        }
        let bound = 2 * self.options.raft.election_timeout.as_micros() + BOUND_BEYOND_ELECTIONS;
        let term_length = self.rng.between(2 * SECOND, 8 * SECOND);
        let (mut term, mut since) = (Term(0), (self.now, 0));
        let (mut change_at, mut led_at) = (self.now + term_length, self.now);
        while self.now < healthy + 16 * SECOND {
            self.keep_damages(&damages, self.now - healthy);
            self.run_until(self.now + STEP);
            let is_away = |node: &usize| {
                let away = [Damage::Deaf, Damage::Mute, Damage::Stopped];
                damages.get(node).is_some_and(|damage| away.contains(damage))
            };
            let Some(leader) = self.leader().filter(|leader| !is_away(leader)) else {
                let waited = self.now - led_at;
                crate::ensure!(waited < LEADERLESS_MAX, "lease_ends_in_time", "nobody leads");
                continue;
            };
            let waited = self.now - std::mem::replace(&mut led_at, self.now);
            let raft = self.nodes[leader].process.as_ref().expect("it leads").replica.raft();
            if std::mem::replace(&mut term, raft.term()) != term {
                since = (self.now, waited);
            }
            self.oracle.lease_ends.check(self.oracle.truth.machine(), since, bound);
            if self.now >= change_at {
                change_at = self.now + term_length;
                self.change_leader(leader, &damages);
            }
        }
    }

    fn draw_damages(&mut self) -> BTreeMap<usize, Damage> {
        let (voters, members) = self.listed;
        let mut damages = BTreeMap::new();
        if self.rng.chance(1, 2) {
            let all = self.rng.chance(1, 2);
            let low = (0..voters).filter(|_| all || self.rng.chance(1, 2));
            damages.extend(low.map(|node| (node, Damage::DiskLow)));
        }
        let minority = self.rng.below((voters as u64).div_ceil(2) + 1).min((voters as u64 - 1) / 2);
        let mut nodes: Vec<usize> = (voters..members).collect();
        for _ in 0..minority {
            let any = self.rng.below(voters as u64) as usize;
            nodes.push(self.leader().filter(|_| self.rng.chance(1, 2)).unwrap_or(any));
        }
        for node in nodes {
            damages.insert(node, DAMAGES[self.rng.below(DAMAGES.len() as u64) as usize]);
        }
        damages
    }

    fn damage(&mut self, node: usize, damage: Damage) {
        let others: Vec<usize> = (0..self.nodes.len()).filter(|&other| other != node).collect();
        match damage {
            Damage::Dead => self.crash(node),
            Damage::Deaf => others.iter().for_each(|&other| self.network.cut(other, node)),
            Damage::DiskFull => self.set_full(node, true),
            Damage::DiskHangs => self.nodes[node].hangs_until = 3_600 * SECOND,
            Damage::DiskLow => {}
            Damage::DiskLowAndBehind => {
                let links: Vec<_> =
                    others.iter().flat_map(|&it| [(node, it), (it, node)]).collect();
                links.iter().for_each(|&(from, to)| self.network.cut(from, to));
                self.plan(2 * SECOND, SimEvent::RestoreLinks(links));
            }
            Damage::Mute => others.iter().for_each(|&other| self.network.cut(node, other)),
            Damage::Stopped => self.nodes[node].paused = true,
        }
    }

    /// Reports the free space, as `node/threads/disk.rs` does again and again.
    fn keep_damages(&mut self, damages: &BTreeMap<usize, Damage>, elapsed: u64) {
        if !elapsed.is_multiple_of(12 * STEP) {
            return;
        }
        for (&node, damage) in damages {
            if matches!(damage, Damage::DiskFull | Damage::DiskLow | Damage::DiskLowAndBehind) {
                self.handle(node, Event::DiskLow { low: true });
            }
            if *damage == Damage::DiskFull {
                self.handle(node, Event::Disk { full: true });
            }
        }
    }

    /// Returns true if another host has discarded entries that this one may lack.
    fn may_need_snapshot(&self, node: usize) -> bool {
        let Some(own) = &self.nodes[node].process else { return true };
        let next = own.replica.raft().commit().next();
        let mut processes = self.nodes.iter().filter_map(|it| it.process.as_ref());
        processes.any(|process| process.replica.raft().first_index() > next)
    }

    /// Transfers leadership, or kills the leader if the others are a majority without it.
    fn change_leader(&mut self, leader: usize, damages: &BTreeMap<usize, Damage>) {
        let can_write = |node: usize| match damages.get(&node) {
            None => true,
            // A killed leader can return as a host that is low and behind.
            Some(Damage::DiskLow) => !self.may_need_snapshot(node),
            Some(_) => false,
        };
        let others = (0..self.listed.0).filter(|&node| node != leader && can_write(node));
        let others: Vec<usize> = others.filter(|&node| self.nodes[node].runs()).collect();
        // A damaged leader must find a successor by itself.
        if !can_write(leader) {
            return;
        }
        if others.len() > self.listed.0 / 2 && self.rng.chance(1, 2) {
            self.crash(leader);
            let after = self.rng.between(1_000, SECOND);
            self.plan(after, SimEvent::Start(leader));
        } else if let Some(&to) = others.get(self.rng.below(others.len() as u64 + 1) as usize) {
            self.order(leader, MembersAction::Transfer { to: Some(self.nodes[to].id) });
        }
    }
}
