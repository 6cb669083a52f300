//! The scenarios. Each ends with `Scene::finish`, which judges everything that has happened.
//!
//! Only calls that must expire have the short TTL. If a busy machine lets them expire before their
//! fault, the same checks still hold.

use std::rc::Rc;
use std::slice::from_ref;
use std::time::Duration;

use rustix::process::Signal;

use super::drivers::{ALL, Language};
use super::journal::{Violation, now_ms};
use super::link::Mode;
use super::scene::{Call, Kind, LOCK, LONG, Program, SHORT, Scene, Setup};
use crate::support::harness::{Options, report_skipped};

/// What a mirror reports that is cut off before the keys change.
const STALE: &str = "stale app/changed=1,app/deleted=1,app/kept=1";

/// Holders and mirrors on the first host, and a successor for each holder on the second.
struct Contest {
    programs: Vec<Rc<Program>>,
    holders: Vec<Call>,
    successors: Vec<Call>,
    mirrors: Vec<Call>,
    scene: Scene,
}

impl Contest {
    fn start(setup: Setup, ttl: u64) -> Self {
        Self::on(Scene::start(ALL), setup, ttl)
    }

    fn on(scene: Scene, setup: Setup, ttl: u64) -> Self {
        let programs = scene.programs(scene.hosts[0], setup);
        let others = scene.programs(scene.hosts[1], Setup::Plain);
        let mirrors = scene.mirrors(&programs);
        let holders = scene.contend(&programs, ttl);
        scene.until_work(&holders, "begins", |_| true);

        let successors = scene.contend(&others, LONG);
        for call in &successors {
            let has_joined = || scene.queue(call).len() == 2 || scene.work(call, |_| ()).is_some();
            scene.until(&format!("{} joins", call.id), || has_joined().then_some(()));
        }
        Self { programs, holders, successors, mirrors, scene }
    }

    fn set_links(&self, mode: Mode) {
        self.programs.iter().flat_map(|program| &program.link).for_each(|link| link.set(mode));
    }

    fn signal(&self, signal: Signal) {
        self.programs.iter().for_each(|program| program.signal(signal));
    }

    /// Waits for the handover, which the holders must notice although their fault lasts.
    fn until_replaced(&self) {
        self.scene.until_working(&self.successors);
        self.scene.until_work(&self.holders, "is cancelled", |work| work.is_cancelled);
    }

    /// Checks the holders after their fault: their fences are refused, a lock reports its loss
    /// although its function returns normally, and a leader campaigns again.
    fn finish_after_loss(self) {
        let Self { scene, holders, successors, .. } = self;
        scene.expect_writes(&holders, "refused");
        scene.expect_writes(&successors, "admitted");

        holders.iter().for_each(|holder| holder.send("finish"));
        for (holder, successor) in holders.iter().zip(&successors) {
            if holder.kind == Kind::Lead {
                successor.send("finish");
                let token = scene.work(successor, |work| work.token).unwrap();
                scene.until_work(from_ref(holder), "begins again", |work| work.token > token);
            } else {
                assert_eq!(scene.outcome(holder), "lost", "{}", holder.id);
            }
        }
        scene.finish();
    }

    /// Runs a fault that separates the holders and their mirrors from the cluster.
    fn separate(mut self, fault: impl FnOnce(&mut Self), repair: impl FnOnce(&mut Self)) {
        fault(&mut self);
        self.until_replaced();
        let changed = self.scene.change_keys();
        self.scene.until_last(&self.mirrors, STALE);
        repair(&mut self);
        self.scene.until_last(&self.mirrors, changed);
        self.finish_after_loss();
    }
}

#[test]
#[ignore = "slow"]
fn a_killed_program_is_replaced_only_after_its_deadline() {
    let Contest { scene, programs, successors, .. } = Contest::start(Setup::Plain, SHORT);
    scene.kill(&programs);
    scene.until_working(&successors);
    scene.finish();
}

#[test]
fn a_killed_program_with_pid_is_replaced_without_an_expiry() {
    let Contest { scene, programs, holders, successors, .. } = Contest::start(Setup::Pid, LONG);
    scene.expect_writes(&holders, "admitted");
    // Its waiters must not be left behind either.
    scene.until_queues_have(3, &scene.contend(&programs, LONG));

    scene.kill(&programs);
    scene.until_working(&successors);
    scene.finish();
}

#[test]
#[ignore = "slow"]
fn a_paused_program_learns_of_its_loss() {
    let contest = Contest::start(Setup::Plain, SHORT);
    contest.signal(Signal::STOP);
    let changed = contest.scene.change_keys();
    contest.scene.until_working(&contest.successors);
    contest.signal(Signal::CONT);
    contest.until_replaced();
    contest.scene.until_last(&contest.mirrors, changed);
    contest.finish_after_loss();
}

#[test]
#[ignore = "slow"]
fn the_waiters_of_a_paused_program_expire_together_and_queue_again() {
    let scene = Scene::start(ALL);
    let holders = scene.contend(&scene.programs(scene.hosts[1], Setup::Plain), LONG);
    scene.until_working(&holders);
    let programs = scene.programs(scene.hosts[0], Setup::Plain);
    let waiters = [(); 3].map(|()| scene.contend(&programs, SHORT));
    scene.until_queues_have(4, &holders);

    // None of them gets a turn, so none can have waited for the expiry of another.
    programs.iter().for_each(|program| program.signal(Signal::STOP));
    for lease in scene.leases() {
        assert!(lease["ttl_ms"] == SHORT || lease["ttl_ms"] == LONG, "{lease}");
    }
    scene.until_queues_have(1, &holders);

    programs.iter().for_each(|program| program.signal(Signal::CONT));
    scene.until_queues_have(4, &holders);
    for waiter in waiters.iter().flatten() {
        assert_eq!(scene.work(waiter, |work| work.token), None, "{}", waiter.id);
    }
    scene.finish();
}

#[test]
#[ignore = "slow"]
fn work_stops_in_time_when_its_sidecar_is_paused() {
    let contest = Contest::start(Setup::Pid, SHORT);
    let host = contest.scene.hosts[0];
    contest.separate(
        |contest| contest.scene.cluster.nodes[host].signal_sidecar(Signal::STOP),
        |contest| contest.scene.cluster.nodes[host].signal_sidecar(Signal::CONT),
    );
}

#[test]
#[ignore = "slow"]
fn work_stops_in_time_when_its_sidecar_is_killed() {
    let contest = Contest::start(Setup::Pid, SHORT);
    let host = contest.scene.hosts[0];
    contest.separate(
        |contest| contest.scene.cluster.nodes[host].kill_sidecar(),
        |contest| contest.scene.cluster.restart_sidecar(host),
    );
}

#[test]
#[ignore = "slow"]
fn work_stops_in_time_when_its_host_is_partitioned() {
    let scene = Scene::with(ALL, &Options { proxied: true, ..Options::default() });
    let contest = Contest::on(scene, Setup::Pid, SHORT);
    let host = contest.scene.hosts[0];
    contest.separate(
        |contest| contest.scene.cluster.network.as_ref().unwrap().isolate(host),
        |contest| contest.scene.cluster.network.as_ref().unwrap().heal(),
    );
}

#[test]
#[ignore = "slow"]
fn work_stops_in_time_when_its_program_is_partitioned() {
    let contest = Contest::start(Setup::Linked, SHORT);
    contest.separate(|it| it.set_links(Mode::Partitioned), |it| it.set_links(Mode::Healthy));
}

/// A library that counted from a response, and not from its request, would promise too much.
#[test]
#[ignore = "slow"]
fn a_late_response_does_not_move_the_deadline() {
    let contest = Contest::start(Setup::Linked, SHORT);
    contest.set_links(Mode::Fading(Duration::from_millis(SHORT / 3)));
    contest.until_replaced();
    contest.set_links(Mode::Healthy);
    contest.finish_after_loss();
}

/// Its requests still arrive in time to keep the leadership, but no response leaves time to work.
#[test]
#[ignore = "slow"]
fn a_leader_whose_responses_are_all_late_lets_a_standby_lead() {
    let scene = Scene::start(ALL);
    let lead = |programs: &[Rc<Program>], ttl| {
        let name = |it: &Program| format!("{:?}", it.language);
        Vec::from_iter(programs.iter().map(|it| scene.call(it, Kind::Lead, &name(it), ttl)))
    };
    let programs = scene.programs(scene.hosts[0], Setup::Linked);
    let others = scene.programs(scene.hosts[1], Setup::Plain);
    let links = Vec::from_iter(programs.iter().flat_map(|program| &program.link));
    links.iter().for_each(|link| link.set(Mode::Slow(Duration::from_millis(SHORT / 2))));

    scene.until_queues_have(1, &lead(&programs, SHORT));
    scene.until_working(&lead(&others, LONG));
    links.iter().for_each(|link| link.set(Mode::Healthy));
    scene.finish();
}

#[test]
#[ignore = "slow"]
fn work_stops_without_a_quorum_and_waiters_outlast_that() {
    let Contest { mut scene, holders, successors, mirrors, .. } =
        Contest::start(Setup::Plain, SHORT);
    let [_, killed, paused] = scene.hosts;
    scene.cluster.nodes[killed].kill();
    scene.cluster.nodes[paused].signal(Signal::STOP);
    scene.until_work(&holders, "is cancelled", |work| work.is_cancelled);
    scene.until_last(&mirrors, STALE);

    scene.cluster.nodes[paused].signal(Signal::CONT);
    scene.cluster.restart_node(killed);
    scene.until_last(&mirrors, scene.change_keys());
    scene.end(&holders);
    scene.until_working(&successors);
    scene.expect_writes(&holders, "refused");
    scene.finish();
}

#[test]
#[ignore = "slow"]
fn cancelled_work_keeps_its_grant_until_it_returns() {
    let Contest { scene, holders, successors, .. } = Contest::start(Setup::Plain, SHORT);
    holders.iter().for_each(|holder| holder.send("cancel"));
    scene.until_work(&holders, "is cancelled", |work| work.is_cancelled);

    // Only renewals can carry them beyond their TTL. The writes show whether this machine has left
    // time for renewals.
    let (until, mut slowest, mut last) = (now_ms() + SHORT + SHORT / 5, 0, now_ms());
    scene.until("the works outlast their TTL", || {
        scene.ask("PUT", "/v1/kv/probe", "");
        (slowest, last) = (slowest.max(now_ms() - last), now_ms());
        (last > until).then_some(())
    });
    if let Some(early) = successors.iter().find(|call| scene.work(call, |_| ()).is_some()) {
        let was_paused = |call| scene.work(call, |work| work.longest_pause > SHORT / 5).unwrap();
        let is_starved = slowest > SHORT / 5 || holders.iter().any(was_paused);
        assert!(is_starved, "{} began while the cancelled work was running", early.id);
        report_skipped("this machine was too busy to renew a lease");
    }

    scene.end(&holders);
    scene.until_working(&successors);
    scene.expect_writes(&holders, "refused");
    scene.finish();
}

#[test]
fn a_lock_that_an_operator_releases_is_cancelled_and_fails() {
    let scene = Scene::start(ALL);
    let lock = |it: &Rc<Program>| scene.call(it, LOCK, &format!("{:?}", it.language), LONG);
    let holders = Vec::from_iter(scene.programs(scene.hosts[0], Setup::Plain).iter().map(lock));
    scene.until_working(&holders);
    for holder in &holders {
        let token = scene.queue(holder)[0];
        scene.ask("DELETE", &format!("/v1/locks/{}?token={token}", holder.name), "");
    }

    scene.until_work(&holders, "is cancelled", |work| work.is_cancelled);
    scene.expect_writes(&holders, "refused");
    for holder in &holders {
        holder.send("finish");
        assert_eq!(scene.outcome(holder), "lost", "{}", holder.id);
    }
    scene.finish();
}

/// A queue in which each program has two calls.
struct Line {
    calls: Vec<Call>,
    slots: usize,
    /// False if a waiter may have gone to the end of the queue.
    is_ordered: bool,
}

impl Line {
    /// Fills a lock, a semaphore and an election, one call after the other.
    fn form_all(scene: &Scene, programs: &[Rc<Program>]) -> [Self; 3] {
        [(LOCK, 1), (Kind::Lock { slots: 3 }, 3), (Kind::Lead, 1)].map(|(kind, slots)| {
            let mut calls = Vec::new();
            for program in programs.iter().flat_map(|program| [program; 2]) {
                let call = scene.call(program, kind, &format!("shared-{slots}"), LONG);
                scene.until_queues_have(calls.len() + 1, from_ref(&call));
                calls.push(call);
            }
            Self { calls, slots, is_ordered: kind != Kind::Lead }
        })
    }

    /// Checks that each call gets its turn as soon as a slot is free, and the waiters of a lock in
    /// their order. A standby has only a short lease, so an election promises no order.
    fn serve(mut self, scene: &Scene) {
        let has_begun = |call: &Call| scene.work(call, |_| ()).is_some();
        while !self.calls.is_empty() {
            let slots = self.slots.min(self.calls.len());
            if !self.is_ordered {
                let begun = || self.calls.iter().filter(|&call| has_begun(call)).count();
                scene.until("the slots are taken", || (begun() >= slots).then_some(()));
                self.calls.sort_by_cached_key(|call| !has_begun(call));
            }
            let (holders, waiters) = self.calls.split_at(slots);
            scene.until_working(holders);
            scene.expect_writes(&holders[..1], "admitted");
            for waiter in waiters {
                assert!(!has_begun(waiter), "{} has begun before its turn", waiter.id);
            }

            let call = self.calls.remove(0);
            call.send("finish");
            assert_eq!(scene.outcome(&call), "ok", "{}", call.id);
        }
    }
}

#[test]
fn calls_take_turns_in_order_despite_a_restart_of_their_sidecar() {
    let mut scene = Scene::start(ALL);
    let lines = Line::form_all(&scene, &scene.programs(scene.hosts[0], Setup::Pid));

    scene.cluster.nodes[scene.hosts[0]].kill_sidecar();
    scene.cluster.restart_sidecar(scene.hosts[0]);
    lines.into_iter().for_each(|line| line.serve(&scene));
    scene.finish();
}

#[test]
#[ignore = "slow"]
fn lost_responses_and_broken_connections_cost_no_turn_and_leave_nothing() {
    let scene = Scene::start(ALL);
    let programs = scene.programs(scene.hosts[0], Setup::Linked);
    let links = Vec::from_iter(programs.iter().flat_map(|program| &program.link));
    let mirrors = scene.mirrors(&programs);
    let form_and_break = |programs: &[Rc<Program>]| {
        links.iter().for_each(|link| link.set(Mode::Lossy));
        let lines = Line::form_all(&scene, programs);
        for link in &links {
            link.set(Mode::Lossy);
            link.reset();
        }
        lines
    };
    let (python, others): (Vec<_>, Vec<_>) =
        programs.iter().cloned().partition(|it| matches!(it.language, Language::Python));

    let lines = form_and_break(&others);
    scene.until_last(&mirrors, scene.change_keys());
    lines.into_iter().for_each(|line| line.serve(&scene));
    // Without `pid`, a Python waiter leaves the queue with its connection, as a killed one must.
    for line in form_and_break(&python) {
        Line { is_ordered: false, ..line }.serve(&scene);
    }
    assert!(links.iter().all(|link| link.lost() > 0));
    scene.finish();
}

#[test]
#[ignore = "slow"]
fn the_suite_catches_a_library_without_a_deadline() {
    let scene = Scene::start(&[Language::NoDeadline]);
    let [holder, successor] = [0, 1].map(|host| scene.programs(scene.hosts[host], Setup::Plain));
    let ([holder], [successor]) = (&holder[..], &successor[..]) else { return };
    let holder = scene.call(holder, LOCK, "x", SHORT);
    scene.until_working(from_ref(&holder));
    let successor = scene.call(successor, LOCK, "x", LONG);

    scene.cluster.nodes[scene.hosts[0]].signal_sidecar(Signal::STOP);
    scene.until_working(from_ref(&successor));
    scene.until("the journal shows an overlap", || {
        scene.violations().into_iter().find(|it| matches!(it, Violation::Overlap(_)))
    });
}
