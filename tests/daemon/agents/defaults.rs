//! Checks that the default limits of a rule fit 250 pods that run the guide's recipes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;

use super::port::one_voter;
use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::wait_until;
use crate::support::http::try_ask;
use crate::support::machine::run_alone;

const PODS: usize = 250;
const WORKERS: usize = 4;
/// Kubernetes adds a quarter of the pods during a rollout.
const SURGE: usize = PODS.div_ceil(4);
/// The pause in the loops of the recipes.
const PAUSE: Duration = Duration::from_secs(1);

#[test]
fn a_lease_for_each_standby_of_a_rollout_leaves_room_for_locks() {
    let site = one_voter(&[("shop", ALL)]);
    let shop = site.connect(0, "shop");
    let grant =
        |_| drop(shop.ask("POST /v1/leases?timeout=30s", &[], r#"{"ttl":"1h"}"#).expect(201));
    thread::scope(|threads| {
        for first in 0..40 {
            threads.spawn(move || (first..(PODS + SURGE) * WORKERS).step_by(40).for_each(grant));
        }
    });
    shop.ask("POST /v1/locks/order?for=5s", &[], "").expect(200);
}

#[test]
fn polls_beyond_the_rate_are_served_and_leave_the_rate_to_locks() {
    let site = one_voter(&[("shop", &format!("{ALL}, max_rate: 10"))]);
    let shop = site.connect(0, "shop");
    thread::scope(|threads| {
        for _ in 0..30 {
            threads.spawn(|| shop.get("/v1/kv?prefix=shop/&wait_after=0").expect(200));
        }
    });
    shop.ask("POST /v1/locks/order?for=5s", &[], "").expect(200);
}

/// What one worker of gunicorn has achieved.
#[derive(Default)]
struct Worker {
    is_stopping: AtomicBool,
    has_campaigned: AtomicBool,
    has_locked: AtomicBool,
    settings_revision: AtomicU64,
}

/// Like the recipes, a worker tries again after an outage.
fn call(socket: &Path, line: &str) -> Option<Value> {
    let Some(response) = try_ask(socket, line, &[], b"").ok().filter(|it| it.status < 503) else {
        thread::park_timeout(PAUSE);
        return None;
    };
    assert!([200, 404, 409].contains(&response.status), "{line}: {}", response.text());
    Some(response.json())
}

impl Worker {
    fn lead(&self, socket: &Path, id: usize) {
        let path = format!("/v1/lead/billing?id={id}");
        while !self.is_stopping.load(Relaxed) {
            let Some(step) = call(socket, &format!("POST {path}&for=5s&wait=1s")) else { continue };
            self.has_campaigned.store(true, Relaxed);
            if step["token"].is_u64() {
                thread::park_timeout(PAUSE);
            }
        }
        call(socket, &format!("DELETE {path}"));
    }

    fn lock(&self, socket: &Path, id: usize) {
        let path = format!("/v1/locks/order-{id}");
        while !self.is_stopping.load(Relaxed) {
            let lock = call(socket, &format!("POST {path}?for=5s&wait=20s"));
            if let Some(token) = lock.and_then(|lock| lock["token"].as_u64()) {
                thread::park_timeout(PAUSE);
                call(socket, &format!("DELETE {path}?token={token}"));
                self.has_locked.store(true, Relaxed);
            }
        }
    }

    fn follow(&self, socket: &Path, _: usize) {
        while !self.is_stopping.load(Relaxed) {
            let after = self.settings_revision.load(Relaxed);
            let line = format!("GET /v1/kv?prefix=shop/&wait_after={after}&timeout=20s");
            if let Some(settings) = call(socket, &line) {
                self.settings_revision.store(settings["revision"].as_u64().unwrap(), Relaxed);
            }
        }
    }
}

struct Pod {
    workers: [Arc<Worker>; WORKERS],
    threads: Vec<JoinHandle<()>>,
    _agent: Agent,
}

impl Pod {
    fn start(number: usize, agent: Agent) -> Self {
        let workers: [Arc<Worker>; WORKERS] = Default::default();
        let mut threads = Vec::new();
        for (id, worker) in (number * WORKERS..).zip(&workers) {
            for recipe in [Worker::lead, Worker::lock, Worker::follow] {
                let (worker, socket) = (worker.clone(), agent.socket.clone());
                threads.push(thread::spawn(move || recipe(&worker, &socket, id)));
            }
        }
        Self { workers, threads, _agent: agent }
    }

    fn terminate(&self) {
        self.workers.iter().for_each(|worker| worker.is_stopping.store(true, Relaxed));
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        self.terminate();
    }
}

/// Changes some settings in a row, and waits until all recipes work in all pods.
fn until_all_work(site: &AgentCluster, pods: &[Pod]) {
    let member = &site.cluster.nodes[0];
    let [.., last] = ["1", "2", "3"].map(|value| member.put("shop/greeting?timeout=30s", value));
    let revision = last.json()["revision"].as_u64().unwrap();
    for pod in pods {
        wait_until("a pod runs all recipes", || {
            assert!(!pod.threads.iter().any(JoinHandle::is_finished), "a request was refused");
            let works = |worker: &Arc<Worker>| {
                worker.has_campaigned.load(Relaxed)
                    && worker.has_locked.load(Relaxed)
                    && worker.settings_revision.load(Relaxed) >= revision
            };
            pod.workers.iter().all(works).then_some(())
        });
    }
}

fn stop(site: &AgentCluster, pods: Vec<Pod>) {
    pods.iter().for_each(Pod::terminate);
    site.cluster.nodes[0].put("shop/greeting?timeout=30s", "ends the polls");
    for mut pod in pods {
        pod.threads.drain(..).for_each(|thread| thread.join().unwrap());
    }
}

/// All pods start together. The first wave of a rollout follows, which the others only repeat.
#[test]
#[ignore = "long: hundreds of agents, with `--profile sim`"]
fn long_250_pods_of_four_workers_start_and_roll_on_one_member_without_a_refusal() {
    run_alone();
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let site = one_voter(&[("shop", ALL)]);
    let agents = Vec::from_iter((0..PODS + SURGE).map(|it| site.agent("shop", &format!("p{it}"))));
    let mut new_pods = agents.into_iter().enumerate().map(|(it, agent)| Pod::start(it, agent));

    let mut pods = Vec::from_iter(new_pods.by_ref().take(PODS));
    until_all_work(&site, &pods);
    pods.extend(new_pods);
    until_all_work(&site, &pods);
    stop(&site, pods.drain(..SURGE).collect());
    until_all_work(&site, &pods);
    stop(&site, pods);

    // This includes the requests that the agents send by themselves.
    let metrics = site.cluster.nodes[0].get("/metrics").text();
    let mut refusals = metrics.lines().filter(|it| it.starts_with("quorumd_agent_refusals_total"));
    assert_eq!(refusals.find(|line| !line.ends_with(" 0")), None);
}
