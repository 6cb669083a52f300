//! Runs the five programs of `examples/leader/` in one election, while they and their daemons fail.

use std::cell::Cell;
use std::time::UNIX_EPOCH;

use rustix::process::Signal;

use super::languages::{LANGUAGES, PROGRAMS, command, prepare};
use crate::manual::group::Group;
use crate::support::harness::{Cluster, Options, Port, has, wait_until};
use crate::support::started::until;

/// The time in which a program believed that it was the only leader, in milliseconds since 1970.
#[derive(Debug)]
struct Step {
    begin: u128,
    end: u128,
    token: u64,
    language: &'static str,
}

struct Candidate {
    language: &'static str,
    node: usize,
    group: Group,
    /// When a program that sends `pid` was killed, which ends its steps.
    ended: Cell<u128>,
}

impl Candidate {
    fn fail(&self, fault: Signal) {
        if fault == Signal::KILL && ["py", "mjs", "go"].contains(&self.language) {
            self.ended.set(UNIX_EPOCH.elapsed().unwrap().as_millis());
        }
        self.group.signal(fault);
    }

    fn steps(&self) -> Vec<Step> {
        let parse = |line: &str| {
            let (begin, rest) = line.split_once(" leading with token ")?;
            let (token, left) = rest.strip_suffix(" ms").unwrap().split_once(" for ").unwrap();
            let begin: u128 = begin.parse().unwrap();

            // A program that was paused during its request finds that the step is already over.
            let left = u128::try_from(left.parse::<i64>().unwrap()).ok()?;
            let token = token.parse().unwrap();
            let end = self.ended.get().min(begin + left);
            Some(Step { begin, end, token, language: self.language })
        };
        self.group.said().lines().filter_map(parse).collect()
    }

    /// Does something, and waits until the program reports a request that granted no step.
    fn until_refused_after(&self, action: impl FnOnce()) {
        let refusals = || self.group.said().matches("standing by").count();
        let before = refusals();
        action();
        until(&format!("{} stands by", self.language), || refusals() > before);
    }
}

/// Starts the daemons and the programs. Java calls the first node on `port`.
fn start(cluster: &mut Cluster, port: &Port) -> Vec<Candidate> {
    prepare(cluster, port, &["Leader"]);
    for node in 0..3 {
        cluster.run(node);
    }

    let start = |(language, node)| {
        let group = Group::start(&mut command(cluster, node, port, "Leader", language));
        Candidate { language, node, group, ended: Cell::new(u128::MAX) }
    };
    LANGUAGES.into_iter().zip([0, 1, 1, 2, 2]).map(start).collect()
}

/// Waits until one of the candidates begins a step, and returns its index.
fn next_leader(candidates: &[&Candidate]) -> usize {
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    wait_until("a candidate leads", || {
        candidates.iter().position(|it| it.steps().last().is_some_and(|step| step.begin > now))
    })
}

fn check_steps(candidates: &[Candidate]) {
    let mut steps: Vec<Step> = candidates.iter().flat_map(Candidate::steps).collect();
    steps.sort_by_key(|step| step.begin);
    for (index, earlier) in steps.iter().enumerate() {
        for later in &steps[index + 1..] {
            assert!(earlier.token <= later.token, "the token fell: {earlier:?}, {later:?}");
            if earlier.language != later.language {
                assert!(earlier.end <= later.begin, "two leaders: {earlier:?}, {later:?}");
                assert!(earlier.token < later.token, "a shared token: {earlier:?}, {later:?}");
            }
        }
    }
}

#[test]
fn every_language_leads_and_steps_never_overlap() {
    if !has(PROGRAMS) {
        return;
    }
    let mut cluster = Cluster::prepare(&Options::default());
    let port = Port::reserve();
    let candidates = start(&mut cluster, &port);

    // Each round ends a leader for good, so every language gets its turn.
    let mut remaining: Vec<&Candidate> = candidates.iter().collect();
    let mut paused = Vec::new();
    for (daemon_fault, leader_fault) in [
        (Signal::TERM, Signal::STOP),
        (Signal::KILL, Signal::KILL),
        (Signal::TERM, Signal::KILL),
        (Signal::KILL, Signal::STOP),
    ] {
        let leader = remaining[next_leader(&remaining)];
        leader.until_refused_after(|| cluster.nodes[leader.node].signal(daemon_fault));
        cluster.nodes[leader.node].until_ended();
        cluster.restart_node(leader.node);

        // This is the same leader, unless the restart took longer than its lease.
        let leader = remaining.remove(next_leader(&remaining));
        leader.fail(leader_fault);
        if leader_fault == Signal::STOP {
            paused.push(leader);
        }
    }

    // Former leaders wake up beside the last one, and must be able to lead again after it.
    let last = remaining[next_leader(&remaining)];
    for candidate in &paused {
        candidate.until_refused_after(|| candidate.group.signal(Signal::CONT));
    }
    last.fail(Signal::KILL);
    next_leader(&paused);
    check_steps(&candidates);
}
