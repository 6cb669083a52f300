//! Runs five copies of the programs of `examples/leader/` in one election, while they and their
//! daemons fail.

use std::cell::Cell;
use std::time::UNIX_EPOCH;

use rustix::process::Signal;

use super::languages::{LANGUAGES, PROGRAMS, compile, on_socket, terminate};
use crate::manual::group::Group;
use crate::support::harness::{Cluster, Options, has, wait_until};
use crate::support::started::until;

/// The time in which a program believed that it was the only leader, in milliseconds since 1970.
#[derive(Debug)]
struct Step {
    begin: u128,
    end: u128,
    token: u64,
    /// The language and the node, which tell the copies apart.
    copy: (&'static str, usize),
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
        if fault == Signal::KILL && self.language != "sh" {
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
            Some(Step { begin, end, token, copy: (self.language, self.node) })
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

/// Starts the daemons and the programs.
fn start(cluster: &mut Cluster) -> Vec<Candidate> {
    for language in LANGUAGES {
        compile(cluster, &["Leader"], language);
    }
    for node in 0..3 {
        cluster.run(node);
    }

    let start = |(language, node)| {
        let group = Group::start(&mut on_socket(cluster, node, "Leader", language));
        Candidate { language, node, group, ended: Cell::new(u128::MAX) }
    };
    LANGUAGES.into_iter().cycle().zip([0, 1, 1, 2, 2]).map(start).collect()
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
            if earlier.copy != later.copy {
                assert!(earlier.end <= later.begin, "two leaders: {earlier:?}, {later:?}");
                assert!(earlier.token < later.token, "a shared token: {earlier:?}, {later:?}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_language_leads_and_steps_never_overlap() {
    if !has(PROGRAMS) {
        return;
    }
    let mut cluster = Cluster::prepare(&Options::default());
    let candidates = start(&mut cluster);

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

#[test]
fn every_language_resigns_on_sigterm_and_all_but_bash_hand_over_when_killed() {
    if !has(PROGRAMS) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let election = || cluster.nodes[0].get("/v1/elections/billing").json();
    for language in LANGUAGES {
        compile(&cluster, &["Leader"], language);
        let lead = || {
            let group = Group::start(&mut on_socket(&cluster, 0, "Leader", language));
            until("the program leads", || group.said().contains("leading"));
            group
        };

        terminate(&mut lead(), language);
        assert!(election()["leader"].is_null(), "{language}");
        assert_eq!(election()["history"][0]["end"], "released", "{language}");

        if language != "sh" {
            lead().signal(Signal::KILL);
            until("nobody leads", || election()["leader"].is_null());
            let last = election()["history"][0].to_string();
            assert!(last.contains("its process has exited"), "{language}: {last}");
        }
    }
}
