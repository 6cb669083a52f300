//! Runs three copies of each example that uses a library, while a daemon or a copy fails.
//!
//! Each fault hits the copies that work, or their daemon, and lasts until others have taken over.
//! With `QUORUMD_EXAMPLES_PAUSE=20` it lasts for at least 20 s, and leases have their default life.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustix::process::Signal;

use super::example;
use crate::api::python;
use crate::manual::group::Group;
use crate::manual::readme;
use crate::support::harness::{Cluster, has, wait_for, wait_until};
use crate::support::http::ask;

/// The examples that print the times of their work.
const WORKERS: [&str; 3] = ["leader_election", "hold.bash", "lock_with_curl.sh"];
/// A user's script that sources `hold.bash` for an election.
const CAMPAIGN: &str = r#"set -u; . "$0"
    while :; do hold elections "$1" "\"value\":\"$2\"" "${@:3}"; sleep 1; done"#;
/// The command of the shell examples. A child does the work, and ignores SIGTERM.
const WORK: &str = r#"(trap '' TERM; while begin=$EPOCHREALTIME; sleep 0.3; [ -d "$HOME" ]; do
    echo "it worked from $begin to $EPOCHREALTIME with token $QUORUMD_TOKEN"; done) & wait"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    DaemonRestarts,
    DaemonIsStopped,
    DaemonIsKilled,
    CopyIsStopped,
    CopyIsKilled,
}

fn long_pause() -> Option<Duration> {
    Some(Duration::from_secs(std::env::var("QUORUMD_EXAMPLES_PAUSE").ok()?.parse().unwrap()))
}

fn now() -> f64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

/// One copy of an example, in a process group of its own.
struct Running {
    group: Group,
}

impl Running {
    fn start(cluster: &Cluster, node: usize, file: &str, arguments: &[&str]) -> Self {
        let interpreted = |words: &[&str]| {
            let mut command = Command::new(words[0]);
            command.args(&words[1..]).arg(example(file));
            command
        };
        let mut command = match file.split_once('.') {
            None => readme::example(file),
            Some((_, "py")) => {
                let mut command = python::interpreter();
                command.arg(example(file));
                command
            }
            Some(("lock_with_curl", _)) => {
                interpreted(&["sh", "-c", r#"while :; do bash "$0" "$@"; sleep 1; done"#])
            }
            Some(_) => interpreted(&["bash", "-c", CAMPAIGN]),
        };
        let home = cluster.directory.path();
        command.args(arguments).env("QUORUMD_SOCKET", cluster.socket(node)).env("HOME", home);
        command.env("TTL", long_pause().map_or("6", |_| "10")).env("LC_ALL", "C.UTF-8");
        Self { group: Group::start(&mut command) }
    }

    fn worker(cluster: &Cluster, node: usize, file: &str) -> Self {
        let name = queue_name(file);
        let arguments: &[&str] = match file {
            "hold.bash" => &[&name, "a\u{2028}b", "bash", "-c", WORK],
            "lock_with_curl.sh" => &[&name, "bash", "-c", WORK],
            _ => &[&name, "a\u{2028}b"],
        };
        Self::start(cluster, node, file, arguments)
    }

    fn steps(&self) -> Vec<Step> {
        let step = |line: &str| {
            let words: Vec<&str> = line.split_once(" worked from ")?.1.split(' ').collect();
            let (begin, end) = (words[0].parse().ok()?, words[2].parse().unwrap());
            Some(Step { begin, end, token: words[5].parse().unwrap() })
        };
        self.group.said().lines().filter_map(step).collect()
    }

    fn works_after(&self, time: f64) -> bool {
        self.steps().last().is_some_and(|step| step.begin > time)
    }

    /// Returns the sums that `distributed_lock` has written.
    fn sums(&self) -> Vec<u64> {
        let sum = |line: &str| line.split_once(" with token ")?.0.parse().ok();
        self.group.said().lines().filter_map(sum).collect()
    }
}

#[derive(Clone, Copy, Debug)]
struct Step {
    begin: f64,
    end: f64,
    token: u64,
}

fn queue_name(file: &str) -> String {
    format!("n/../{file} ?%ä")
}

/// The copies of all examples, by their node. Those of node 0 work first.
struct Scene {
    workers: BTreeMap<&'static str, Vec<Running>>,
    counters: [Running; 3],
    watchers: Vec<Running>,
    cluster: Cluster,
}

impl Scene {
    fn start() -> Self {
        let cluster = Cluster::start();
        let all =
            |file, arguments| [0, 1, 2].map(|at| Running::start(&cluster, at, file, arguments));
        let watchers = ["watch_config", "watch_config.py"].map(|file| all(file, &["config/"]));
        let counters = all("distributed_lock", &["visits", "100000"]);
        let first = WORKERS.map(|file| (file, vec![Running::worker(&cluster, 0, file)]));
        let mut workers = BTreeMap::from(first);
        for (file, copies) in &mut workers {
            wait_until(&format!("{file} works"), || copies[0].works_after(0.0).then_some(()));
            copies.extend([1, 2].map(|node| Running::worker(&cluster, node, file)));
        }
        Self { workers, counters, watchers: watchers.into_iter().flatten().collect(), cluster }
    }

    fn until_queued(&self, waiting: usize) {
        for file in WORKERS {
            let (kind, field) = match file {
                "lock_with_curl.sh" => ("locks", "waiters"),
                _ => ("elections", "candidates"),
            };
            let name = utf8_percent_encode(&queue_name(file), NON_ALPHANUMERIC).to_string();
            wait_until(&format!("{waiting} copies of {file} wait"), || {
                let queue = self.cluster.nodes[1].get(&format!("/v1/{kind}/{name}")).json();
                (queue[field].as_array()?.len() == waiting).then_some(())
            });
        }
    }

    /// Waits until each example works on one of these nodes.
    fn until_work_on(&self, nodes: &[usize]) {
        let sums = || nodes.iter().map(|node| self.counters[*node].sums().len()).sum::<usize>();
        let (since, before) = (now(), sums());
        for (file, copies) in &self.workers {
            wait_until(&format!("{file} works on one of {nodes:?}"), || {
                nodes.iter().find(|node| copies[**node].works_after(since))
            });
        }
        // More than the two others can add before it is the turn of node 0.
        wait_until("the counter grows", || (sums() > before + 2).then_some(()));
    }

    /// Lets a fault last until the work continues on these nodes.
    fn endure(&self, nodes: &[usize]) {
        let begun = Instant::now();
        ask(self.cluster.socket(1), "PUT /v1/kv/config/%FF?timeout=20s", &[], b"\xfe").expect(201);
        self.until_work_on(nodes);
        wait_for(
            long_pause().unwrap_or_default().saturating_sub(begun.elapsed()),
            "the fault ends",
        );
    }

    fn signal_first_workers(&self, signal: Signal) {
        self.workers.values().for_each(|copies| copies[0].group.signal(signal));
    }

    fn suffer(&mut self, fault: Fault) {
        match fault {
            Fault::DaemonRestarts => {
                self.cluster.nodes[0].stop();
                self.cluster.restart_node(0);
                self.until_work_on(&[0, 1, 2]);
                self.cluster.nodes[0].kill();
                self.cluster.restart_node(0);
                self.endure(&[0, 1, 2]);
            }
            Fault::DaemonIsStopped => {
                self.cluster.nodes[0].signal(Signal::STOP);
                self.endure(&[1, 2]);
                self.cluster.nodes[0].signal(Signal::CONT);
            }
            Fault::DaemonIsKilled => {
                self.cluster.nodes[0].kill();
                self.endure(&[1, 2]);
                self.cluster.restart_node(0);
            }
            Fault::CopyIsStopped => {
                wait_until("the first counter holds its lock", || {
                    let lock = self.cluster.nodes[0].get("/v1/locks/lock-of-visits").json();
                    let token = self.cluster.nodes[0].get("/v1/kv/token-of-visits").text();
                    let holder = &lock["holders"][0];
                    let has_read = holder["token"].as_u64() == token.parse().ok();
                    (holder["node"] == "n1" && has_read).then_some(())
                });
                self.counters[0].group.signal(Signal::STOP);
                self.signal_first_workers(Signal::STOP);
                // The command of a stopped script continues, and keeps its place.
                self.endure(&[0, 1, 2]);
                self.counters[0].group.signal(Signal::CONT);
                self.signal_first_workers(Signal::CONT);
            }
            Fault::CopyIsKilled => {
                self.signal_first_workers(Signal::KILL);
                self.endure(&[1, 2]);
            }
        }
    }

    fn check_times(&self, fault: Fault) {
        for (file, copies) in &self.workers {
            let mut steps: Vec<Step> = copies.iter().flat_map(Running::steps).collect();
            let late = |step: &Step| {
                steps.iter().any(|other| other.token > step.token && other.begin < step.end)
            };
            let overlaps: Vec<Step> = steps.iter().copied().filter(late).collect();
            // Only a store can refuse the one step in which a copy was stopped, by its older token.
            let allowed = usize::from(fault == Fault::CopyIsStopped && *file == "leader_election");
            assert!(overlaps.len() <= allowed, "{file}: a later holder worked in {overlaps:?}");
            steps.sort_by(|one, other| one.begin.total_cmp(&other.begin));
            let gap = steps.windows(2).map(|two| two[1].begin - two[0].begin).fold(0.0, f64::max);
            println!("  {file}: at most {gap:.1} s from one step to the next");
        }
    }

    fn check_counter_and_watchers(&self) {
        let before = self.counters[0].sums().len();
        wait_until("the first counter adds", || {
            (self.counters[0].sums().len() > before).then_some(())
        });
        let mut sums: Vec<u64> = self.counters.iter().flat_map(Running::sums).collect();
        sums.sort_unstable();
        assert!(sums.windows(2).all(|two| two[0] < two[1]), "an addition was lost: {sums:?}");
        for watcher in &self.watchers {
            wait_until("the binary value is printed", || watcher.group.said().find(r"\xfe"));
        }
    }
}

fn check(fault: Fault) {
    println!("{fault:?}");
    let mut scene = Scene::start();
    scene.until_queued(2);
    scene.suffer(fault);
    scene.until_queued(if fault == Fault::CopyIsKilled { 1 } else { 2 });
    scene.until_work_on(&[0, 1, 2]);
    scene.check_counter_and_watchers();
    scene.check_times(fault);
}

/// One test, because each fault has some thirty processes, and two at once starve a small machine.
#[test]
#[ignore = "long: each example under each fault"]
fn long_one_copy_works_while_a_daemon_or_another_copy_fails() {
    if python::is_installed() && has(&["bash", "curl", "jq", "setpriv"]) {
        check(Fault::DaemonRestarts);
        check(Fault::DaemonIsStopped);
        check(Fault::DaemonIsKilled);
        check(Fault::CopyIsStopped);
        check(Fault::CopyIsKilled);
    }
}
