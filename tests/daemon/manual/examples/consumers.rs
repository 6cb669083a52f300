//! Runs the leaders that work for hours, while they fail and while an operator moves them.
//!
//! Besides the examples, these are the recipes of the guide and of the Python package.

use std::time::{Duration, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::Value;

use super::languages::{PROGRAMS, compile, on_socket, terminate};
use crate::api::python;
use crate::manual::applications::{blocks, write_recipes};
use crate::manual::group::Group;
use crate::manual::readme;
use crate::support::harness::{Cluster, Options, expect_ctl, has, report_skipped, wait_until};
use crate::support::http::ask;
use crate::support::sidecar::differs;
use crate::support::started::until;

/// The longest outage that must stop nothing, according to the guide.
const OUTAGE_MAX: Duration = Duration::from_secs(3);
/// Work that continues for this long has been renewed.
const RENEW_WITHIN: Duration = Duration::from_secs(4);

/// What the recipes call. Their work uses half of its time to stop.
const WORK: &str = r#"
import asyncio, quorumd, signal, threading, time
client = quorumd.Client()
def report(event, token):
    print(int(time.time() * 1000), event, "with token", token, flush=True)
def consume_batch(token):
    report("consuming", token)
    time.sleep(0.1)
def flush(token):
    time.sleep(1)
    report("stopped", token)
async def consume(token):
    try:
        while True:
            report("consuming", token)
            await asyncio.sleep(0.1)
    finally:
        await asyncio.to_thread(flush, token)
"#;
const GUIDE: &str = r#"
import orders
def work(may_continue, token):
    while may_continue(): consume_batch(token)
    flush(token)
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
orders.keep_leading("orders", 2, work, stopping)
"#;

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap()
}

/// One run of the work, by its own timestamps.
#[derive(Debug)]
struct Run {
    token: u64,
    begin: Duration,
    latest: Duration,
    end: Option<Duration>,
}

struct Consumer {
    node: usize,
    group: Group,
    killed_at: Option<Duration>,
}

impl Consumer {
    fn runs(&self) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        for line in self.group.said().lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [time, event, "with", "token", token] = words[..] else { continue };
            let time = Duration::from_millis(time.parse().unwrap());
            let token = token.parse().unwrap();
            let end = (event == "stopped").then_some(time);
            match runs.last_mut().filter(|run| run.end.is_none() && run.token == token) {
                Some(run) => (run.latest, run.end) = (time, end),
                None => runs.push(Run { token, begin: time, latest: time, end }),
            }
        }
        if let Some(run) = runs.last_mut() {
            run.end = run.end.or(self.killed_at.map(|killed_at| killed_at.max(run.latest)));
        }
        runs
    }

    fn current_run(&self) -> Option<Run> {
        self.runs().pop().filter(|run| run.end.is_none())
    }
}

/// A leader and a standby, on two of three hosts.
struct Deployment {
    language: &'static str,
    consumers: Vec<Consumer>,
    cluster: Cluster,
}

impl Deployment {
    /// The first copy leads, on a host that is not the Raft leader.
    fn start(language: &'static str) -> Self {
        let cluster = Cluster::with(&Options { proxied: true, ..Options::default() });
        compile(&cluster, &["Consumer"], language);
        write_recipes(&cluster);
        let [first, second] = cluster.others(cluster.leader());

        let mut this = Self { language, consumers: Vec::new(), cluster };
        this.add(first);
        this.leader_after(0);
        this.add(second);
        this.until_standby();
        this
    }

    fn add(&mut self, node: usize) {
        let script = |recipe: &str| {
            let mut python = python::interpreter();
            python.arg("-c").arg(format!("{WORK}{recipe}"));
            python
        };
        let of_package = |call: &str| {
            let recipes = blocks("clients/python/README.md", "python");
            script(recipes.iter().find(|recipe| recipe.contains(call)).unwrap())
        };
        let mut command = match self.language {
            "guide" => script(GUIDE),
            "blocking" => of_package("consume_batch("),
            "asyncio" => of_package("await consume("),
            "rs" => readme::example("consumer"),
            language => on_socket(&self.cluster, node, "Consumer", language),
        };
        command.env("QUORUMD_SOCKET", self.cluster.socket(node));
        let group = Group::start(command.current_dir(&self.cluster.directory));
        self.consumers.push(Consumer { node, group, killed_at: None });
    }

    fn election(&self) -> Value {
        self.cluster.nodes[0].get("/v1/elections/orders").json()
    }

    fn until_standby(&self) {
        wait_until("a copy stands by", || self.election()["candidates"][0]["token"].as_u64());
    }

    fn operate(&self, command: &str) {
        expect_ctl(&self.cluster.nodes[0].admin_socket(), 0, command);
    }

    /// Waits until a copy works with a greater token. Returns its index and that token.
    #[track_caller]
    fn leader_after(&self, token: u64) -> (usize, u64) {
        wait_until("a copy works with a new token", || {
            let mut consumers = self.consumers.iter().enumerate();
            consumers.find_map(|(index, consumer)| {
                Some((index, consumer.current_run().filter(|run| run.token > token)?.token))
            })
        })
    }

    /// Ends the member and the agent of a node, and checks that the same run continues.
    fn outlast(&mut self, node: usize, signal: Signal) {
        let leader = &self.consumers[self.leader_after(0).0];
        let index = leader.runs().len() - 1;
        let begin = now();
        self.cluster.nodes[node].signal(signal);
        self.cluster.nodes[node].until_ended();
        self.cluster.restart_node(node);
        // A restarted daemon grants no step before it has written to the log.
        let host = &self.cluster.nodes[leader.node];
        until("the host can write", || host.put("probe", "").status < 300);
        let outage = now().saturating_sub(begin);

        let run = wait_until("the work is renewed or stops", || {
            let run = leader.runs().swap_remove(index);
            (run.end.is_some() || run.latest > begin + outage + RENEW_WITHIN).then_some(run)
        });
        if run.end.is_some() {
            assert!(outage > OUTAGE_MAX, "an outage of {outage:?} has stopped {run:?}");
            report_skipped(&format!("this machine took {outage:?} for a quick restart"));
        }
    }

    /// Stops all copies with SIGTERM, and checks that they resign and that no two runs overlap.
    fn finish(mut self) {
        self.until_standby();
        let (leader, token) = self.leader_after(0);
        terminate(&mut self.consumers[leader].group, self.language);
        let (leader, _) = self.leader_after(token);
        assert_eq!(self.election()["history"][0]["end"], "released");

        self.add(0);
        self.until_standby();
        for index in [self.consumers.len() - 1, leader] {
            terminate(&mut self.consumers[index].group, self.language);
        }
        assert_eq!(self.election()["leader"], Value::Null);

        let mut runs: Vec<Run> = self.consumers.iter().flat_map(Consumer::runs).collect();
        runs.sort_by_key(|run| run.begin);
        for pair in runs.windows(2) {
            assert!(pair[0].end.is_some_and(|end| end <= pair[1].begin), "an overlap: {pair:?}");
            assert!(pair[0].token <= pair[1].token, "the token fell: {pair:?}");
        }
    }

    fn restart_daemons(&mut self) {
        self.outlast(self.cluster.leader(), Signal::KILL);
        for signal in [Signal::TERM, Signal::KILL] {
            self.outlast(self.consumers[self.leader_after(0).0].node, signal);
        }
    }

    fn kill_and_partition(&mut self) {
        let (leader, token) = self.leader_after(0);
        self.consumers[leader].killed_at = Some(now());
        self.consumers[leader].group.signal(Signal::KILL);
        let (successor, token) = self.leader_after(token);
        let last = self.election()["history"][0].to_string();
        assert!(last.contains("its process has exited"), "{last}");

        self.add(self.consumers[leader].node);
        let network = self.cluster.network.as_ref().unwrap();
        network.isolate(self.consumers[successor].node);
        self.leader_after(token);
        network.heal();
        self.cluster.nodes[self.consumers[successor].node].until_readable();
    }

    fn pause_and_move(&self) {
        let (_, token) = self.leader_after(0);
        self.operate("pause orders");
        assert!(self.consumers.iter().all(|consumer| consumer.current_run().is_none()));
        self.operate("resume orders");
        self.leader_after(token);
        self.hand_over("move orders");
    }

    /// Runs a command that takes the election from its host.
    fn hand_over(&self, command: &str) {
        until("the standby is listed", || {
            let list = self.cluster.nodes[0].admin_get("/v1/services").json();
            list["services"][0]["standbys"][0].is_string()
        });
        let (leader, token) = self.leader_after(0);
        self.operate(command);
        assert_ne!(self.leader_after(token).0, leader);
    }

    fn drain_and_restore(&self) {
        let host = &self.cluster.nodes[self.consumers[self.leader_after(0).0].node];
        if !differs("candidates") {
            self.hand_over(&format!("drain {}", host.name));
            self.operate(&format!("undrain {}", host.name));
        }

        let backup = host.admin_get("/v1/backup").body;
        let restored = ask(&host.admin_socket(), "PUT /v1/backup", &[], &backup).expect(200);
        self.leader_after(restored.json()["revision"].as_u64().unwrap());
    }
}

fn check(language: &'static str, events: impl FnOnce(&mut Deployment)) {
    if python::is_installed() && (language == "py" || has(PROGRAMS)) {
        let mut deployment = Deployment::start(language);
        events(&mut deployment);
        deployment.finish();
    }
}

#[test]
#[ignore = "slow"]
fn a_raft_election_and_quick_restarts_stop_nothing() {
    check("py", Deployment::restart_daemons);
}

#[test]
fn work_that_is_killed_or_partitioned_never_overlaps() {
    check("py", Deployment::kill_and_partition);
}

#[test]
#[ignore = "slow"]
fn work_that_is_paused_or_moved_never_overlaps() {
    check("py", |deployment| deployment.pause_and_move());
}

#[test]
#[ignore = "slow"]
fn sigterm_interrupts_the_work_in_java_while_a_renewal_hangs() {
    if !has(PROGRAMS) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    compile(&cluster, &["Consumer"], "java");
    let group = Group::start(&mut on_socket(&cluster, 0, "Consumer", "java"));
    let batches = || group.said().matches("consuming").count();
    let has_stopped = || group.said().contains("stopped with");
    until("it works", || batches() > 0);

    // A batch lasts as long as the pause between renewals. The timer would allow five more.
    cluster.nodes[0].signal(Signal::STOP);
    let before = batches();
    until("a renewal hangs", || batches() >= before + 2 || has_stopped());
    group.signal_parent(Signal::TERM);
    let before = batches();
    until("the work has stopped", has_stopped);
    cluster.nodes[0].signal(Signal::CONT);
    assert!(batches() <= before + 2);
}

macro_rules! under_all_events {
    ($($test:ident: $language:literal,)+) => {
        $(#[test]
        #[ignore = "long: each example under each fault"]
        fn $test() {
            check($language, |deployment| {
                deployment.restart_daemons();
                deployment.kill_and_partition();
                deployment.pause_and_move();
                deployment.drain_and_restore();
            });
        })+
    };
}

under_all_events! {
    long_java: "java",
    long_python_package: "blocking",
    long_python_package_with_asyncio: "asyncio",
    long_recipe_of_the_guide: "guide",
    long_rust: "rs",
}
