//! Runs `engine/bootstrap/` and the decisions of `engine/split_brain/` on voters with one secret,
//! through first boots, lost volumes, stale names, copies, and old voters that return.
//!
//! These runs last minutes and need no log, so they have a `World` of their own. `checks.rs` has
//! what must hold at all times, and each story below says how it must end.

mod checks;
mod hellos;
mod world;

use std::ops::Range;

use quorumd_base::ClusterId;
use quorumd_engine::bootstrap::{Beginning, StartMode};

use crate::ensure;
use crate::run::Report;
use crate::trace::Trace;
use checks::YOUNG_FOR;
use world::{SECOND, TICK, World};

/// Once the faults have ended, everything must be settled within this time.
const SETTLES_WITHIN: u64 = 40 * SECOND;

pub fn run(seed: u64, trace: Trace) -> Report {
    let mut world = World::new(seed, trace);
    match world.rng.below(8) {
        0 => world.lose_volumes(),
        1 | 2 => world.move_names(),
        3 => world.copy_a_volume(),
        4 => world.recover_and_return(),
        _ => world.boot_for_the_first_time(),
    }
    world.report.count("micros", world.now * 1_000);
    world.report
}

impl World {
    /// Daemons and requests come and go. Exactly one cluster forms, if anybody may create one.
    fn boot_for_the_first_time(&mut self) {
        let all = self.first_voters();
        let modes = [StartMode::Auto, StartMode::Never, StartMode::Restore];
        let mix = self.rng.between(1, 3);
        for host in all.clone() {
            self.hosts[host].mode = modes[self.rng.below(mix) as usize].clone();
        }
        let before_loss = self.rng.below(20 * SECOND);
        self.disturb(all.clone(), before_loss);
        if self.clusters.is_empty() && self.rng.chance(1, 2) {
            self.stop(all.end - 1);
            self.hosts[all.end - 1].volume = self.new_volume();
        }
        self.disturb(all.clone(), 20 * SECOND);

        // An operator repeats a request that was refused in favour of another one.
        let needs_request = self.hosts.iter().any(|host| host.mode == StartMode::Never);
        let chosen = self.pick(all.clone());
        self.settle("all voters have a cluster", |world| {
            if needs_request && world.clusters.is_empty() {
                world.request(chosen);
            }
            all.clone().all(|host| world.cluster_of(host).is_some())
        });
        ensure!(self.clusters.len() == 1, "one_creator", "{} clusters", self.clusters.len());
    }

    /// A majority takes the empty voters in, a minority keeps them out, and nobody's data lets them
    /// begin again.
    fn lose_volumes(&mut self) {
        let (all, first) = (self.first_voters(), self.form());
        let (lost, offset) = (self.rng.between(1, all.end as u64) as usize, self.pick(all.clone()));
        for host in (0..lost).map(|host| (host + offset) % all.end) {
            self.stop(host);
            self.hosts[host].volume = self.new_volume();
        }
        self.disturb(all.clone(), 30 * SECOND);

        if lost == all.end {
            self.settle("a new cluster has all voters", |world| {
                all.clone().all(|host| world.cluster_of(host).is_some_and(|it| it != first))
            });
        } else if 2 * lost < all.end {
            self.settle("all voters are back", |world| world.active(first, 0).len() == all.end);
        } else {
            self.pass(SETTLES_WITHIN);
        }
        let expected = 1 + usize::from(lost == all.end);
        ensure!(self.clusters.len() == expected, "no_second_cluster", "after {lost} losses");
    }

    /// New hosts get the names of a cluster that still runs, whose resolvers learn that late. The
    /// newer cluster never forms, is blocked, or is too old for that and is reported.
    fn move_names(&mut self) {
        let (old, first) = (self.first_voters(), self.form());
        let new = self.add_voters();
        let stale_for = [0, 8 * SECOND, 60 * SECOND, YOUNG_FOR + 30 * SECOND][self.pick(0..4)];
        let stale_for = self.rng.between(stale_for * 99 / 100, stale_for);
        let refresh = |world: &mut Self| {
            let names = world.hosts[new.start].names.clone();
            old.clone().for_each(|host| world.hosts[host].names = names.clone());
        };

        if stale_for == 0 {
            refresh(self);
        }
        for host in new.clone() {
            self.start(host);
        }
        self.pass(stale_for);
        refresh(self);
        self.pass(SETTLES_WITHIN);

        ensure!(self.serves(first), "first_cluster_serves", "it has yielded to a newer one");
        let Some(second) = self.cluster_of(new.start) else {
            ensure!(stale_for < SETTLES_WITHIN, "settles", "the new hosts have formed no cluster");
            return self.report.count("second clusters prevented", 1);
        };
        if stale_for < YOUNG_FOR {
            ensure!(!self.serves(second), "second_is_blocked", "two clusters serve");
        } else {
            let is_reported = self.reports_rival(old) && self.reports_rival(new);
            ensure!(is_reported, "rivals_are_reported", "two clusters serve unnoticed");
        }
    }

    /// A copy exits, or is recovered beside the healthy cluster. That cluster goes on serving.
    fn copy_a_volume(&mut self) {
        let (all, first) = (self.first_voters(), self.form());
        let original = self.pick(all.clone());
        let copy = self.add_copy(original);
        self.disturb(all.clone(), 10 * SECOND);
        self.pass(5 * SECOND);

        let is_recovered = self.rng.chance(1, 2);
        if is_recovered {
            self.recover(copy);
        }
        self.start(copy);
        if is_recovered && self.rng.chance(1, 2) {
            // It even takes the original's name, and the cluster has an outage afterwards.
            let name = self.hosts[copy].name.clone();
            self.hosts.iter_mut().for_each(|host| _ = host.names.insert(name.clone(), copy));
            self.stop(original);
            self.pass(SECOND);
            let others = Vec::from_iter(all.clone().filter(|host| *host != original));
            others.iter().for_each(|host| self.stop(*host));
            self.pass(SETTLES_WITHIN);
            others.iter().for_each(|host| self.start(*host));
        }
        self.pass(SETTLES_WITHIN);

        ensure!(self.serves(first), "first_cluster_serves", "a copy has stopped it");
        let runs = self.hosts[copy].daemon.is_some();
        ensure!(runs == is_recovered, "copy_exits", "the copy runs: {runs}");
    }

    /// All voters but one go away, and return after its recovery. They stop, unless they had a
    /// leader before the recovered daemon first started. Then both clusters serve, and page.
    fn recover_and_return(&mut self) {
        let (all, first) = (self.first_voters(), self.form());
        let survivor = self.pick(all.clone());
        let others = Vec::from_iter(all.filter(|host| *host != survivor));
        let outage = |world: &mut Self| {
            for &host in &others {
                world.stop(host);
                world.hosts[host].kernel += world.rng.below(2);
            }
            let length = world.rng.between(35 * SECOND, 90 * SECOND);
            world.pass(length);
        };
        let wake = |world: &mut Self, side: u8| {
            for &host in &others {
                world.hosts[host].side = side;
                world.start(host);
                let pause = world.rng.below(3 * SECOND);
                world.pass(pause);
            }
        };

        outage(self);
        self.stop(survivor);
        self.recover(survivor);
        let had_leader = self.rng.chance(1, 3);
        if had_leader {
            wake(self, 0);
            self.pass(3 * SECOND);
            outage(self);
        }
        self.pass(SECOND);
        self.start(survivor);
        self.pass(2 * SECOND);

        // They may first serve for a while where they cannot hear of the recovery.
        let side = self.pick(0..2) as u8;
        wake(self, side);
        self.pass(20 * SECOND);
        wake(self, 0);
        self.pass(SETTLES_WITHIN);

        ensure!(self.serves(first) == had_leader, "old_voters_stop", "had a leader: {had_leader}");
        let is_reported = !had_leader || self.reports_rival(survivor..survivor + 1);
        ensure!(is_reported, "rivals_are_reported", "two clusters serve unnoticed");
    }

    fn first_voters(&self) -> Range<usize> {
        0..self.seeds.len()
    }

    fn pick(&mut self, among: Range<usize>) -> usize {
        among.start + self.rng.below(among.len() as u64) as usize
    }

    /// Lets the first voters form a cluster, and run it for a while.
    fn form(&mut self) -> ClusterId {
        let all = self.first_voters();
        all.clone().for_each(|host| self.start(host));
        self.settle("a cluster has all voters", |world| world.led_with(0).len() == all.end);
        self.pass(5 * SECOND);
        self.cluster_of(0).expect("it has a leader")
    }

    /// Lets an operator request a cluster on a blank node that has no request.
    fn request(&mut self, host: usize) {
        let beginning = if self.rng.chance(1, 3) { Beginning::Backup } else { Beginning::Empty };
        let (now, instant) = (self.now, self.clocks().instant);
        let is_idle = self.hosts[host].daemon.as_ref().is_some_and(|it| it.request.is_none());
        if is_idle && self.cluster_of(host).is_none() {
            self.log(host, format_args!("gets a request: {beginning:?}"));
            let daemon = self.daemon(host);
            daemon.bootstrap.request(beginning, instant);
            daemon.request = Some((beginning, now));
            self.report.count("clusters requested", 1);
        }
    }

    /// Restarts and partitions these hosts, and lets requests come and go. All run afterwards.
    fn disturb(&mut self, hosts: Range<usize>, time: u64) {
        self.loss = self.rng.below(3) * 10;
        let faults = self.rng.below(3);
        for _ in 0..time / TICK {
            let host = self.pick(hosts.clone());
            let has_request =
                self.hosts[host].daemon.as_ref().is_some_and(|it| it.request.is_some());
            match self.rng.below(100) {
                0..20 => self.start(host),
                20..30 if self.now > 3 * SECOND => self.request(host),
                30..36 if has_request => self.withdraw_request(host),
                36..46 => self.hosts[host].side = 0,
                46 if faults > 0 => self.stop(host),
                47 if faults > 1 => self.hosts[host].side = 1,
                48 if faults > 0 => self.pause_if_blank(host),
                _ => {}
            }
            self.pass(TICK);
        }

        self.loss = 0;
        for host in hosts {
            self.hosts[host].side = 0;
            self.start(host);
        }
    }

    fn pause_if_blank(&mut self, host: usize) {
        if self.cluster_of(host).is_none() && self.hosts[host].daemon.is_some() {
            self.log(host, "is paused");
            self.daemon(host).paused_until = self.now + self.rng.below(12 * SECOND);
        }
    }

    fn pass(&mut self, time: u64) {
        for _ in 0..time / TICK {
            self.now += TICK;
            self.run_raft();
            self.observe_reach();
            self.run_daemons();
        }
    }

    fn settle(&mut self, wanted: &str, mut is_settled: impl FnMut(&mut Self) -> bool) {
        let deadline = self.now + SETTLES_WITHIN;
        while !is_settled(self) {
            ensure!(self.now < deadline, "settles", "it is still not true that {wanted}");
            self.pass(TICK);
        }
    }

    fn reports_rival(&mut self, mut hosts: Range<usize>) -> bool {
        let now = self.clocks().instant;
        let reports = hosts.any(|host| self.daemon(host).encounters.rivals.serving(now).is_some());
        self.report.count("rivals reported", u64::from(reports));
        reports
    }
}
