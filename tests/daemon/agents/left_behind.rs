//! Tests that no grant is left behind by lost responses, late requests, failovers and restarts.
//! Nearly all grants last an hour, so none of them expires during a test.

use std::fs;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, RwLock};
use std::thread::spawn;
use std::time::Instant;

use rustix::process::Signal;
use serde_json::Value;

use super::failover::member_of;
use super::grants::{caller, caller_and_then, until_granted};
use super::port::one_voter;
use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::{Options, Process, has, signal, wait_until};
use crate::support::http::{Answer, ask, get, post, read_answer, request, send};

const LOCK: &str = "/v1/locks/x?for=1h";
const STEP: &str = "/v1/lead/x?for=1h&id=a";

/// A proxy that holds back one direction of its first connection while a test has the write lock.
/// It never tells the member that the agent has gone.
#[derive(Clone, Default)]
struct Proxy {
    requests: Arc<RwLock<()>>,
    responses: Arc<RwLock<()>>,
}

impl Proxy {
    fn start(member: SocketAddr) -> (Self, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (proxy, address) = (Self::default(), listener.local_addr().unwrap());
        let mut first = proxy.clone();
        spawn(move || {
            for agent in listener.incoming().flatten() {
                let Ok(member) = TcpStream::connect(member) else { return };
                let Self { requests, responses } = std::mem::take(&mut first);
                copy(agent.try_clone().unwrap(), member.try_clone().unwrap(), requests);
                copy(member, agent, responses);
            }
        });
        (proxy, address)
    }
}

fn copy(mut from: TcpStream, mut to: TcpStream, gate: Arc<RwLock<()>>) {
    spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            drop(gate.read());
            let _ = to.write_all(&buffer[..length]);
        }
    });
}

fn proxied() -> (AgentCluster, Agent, Proxy) {
    let site = one_voter(&[("shop", ALL)]);
    let (proxy, address) = Proxy::start(site.address(0));
    let agent = site.agent_with("shop", "pod", &["--members", &address.to_string()]);
    (site, agent, proxy)
}

/// Sends a request, and returns a function that reads its response.
fn begin(socket: &Path, line: &str) -> impl FnOnce() -> Answer + use<> {
    let connection = send(socket, &request(line, &[], b"")).unwrap();
    || read_answer(&mut BufReader::new(connection), false).unwrap()
}

fn until_listed(socket: &Path, list: &str, index: usize) -> Value {
    wait_until(list, || get(socket, "/v1/locks/x").json()[list].get(index).cloned())
}

fn unlock(socket: &Path, grant: &Answer) {
    ask(socket, &format!("DELETE /v1/locks/x?token={}", grant.json()["token"]), &[], b"")
        .expect(200);
}

#[test]
fn a_process_that_dies_while_its_grant_is_on_the_way_leaves_no_lock() {
    if !has(&["curl"]) {
        return;
    }
    let (site, agent, proxy) = proxied();
    let _lost = proxy.responses.write();
    let script = r#"exec curl -so /dev/null -X POST --unix-socket "$0" "http://q$1&pid=$$""#;
    let worker =
        Process::spawn(Command::new("sh").args(["-c", script]).arg(&agent.socket).arg(LOCK));
    until_listed(site.cluster.socket(0), "holders", 0);
    drop(worker);
    until_granted(site.cluster.socket(0), LOCK);
}

#[test]
fn a_failed_request_leaves_no_lock_and_its_retry_is_a_new_attempt() {
    let (_site, agent, proxy) = proxied();
    let _lost = proxy.responses.write();
    let attempt = || ask(&agent.socket, &format!("POST {LOCK}"), &[("Idempotency-Key", "k")], b"");
    attempt().expect(504);
    let token = attempt().expect(200).json()["token"].take();
    assert_ne!(until_listed(&agent.socket, "history", 0)["token"], token);
    assert_eq!(attempt().expect(200).json()["token"], token);
}

#[test]
fn a_late_request_elects_no_candidate_that_has_left() {
    let (site, agent, proxy) = proxied();
    let late = (proxy.requests.write(), proxy.responses.write());
    let step = begin(&agent.socket, &format!("POST {STEP}"));
    let _marker = begin(&agent.socket, "PUT /v1/kv/delivered");
    step().expect(200);
    ask(&agent.socket, &format!("DELETE {STEP}"), &[], b"").expect(200);

    drop(late);
    let member = site.cluster.socket(0);
    wait_until("it is delivered", || (get(member, "/v1/kv/delivered").status == 200).then_some(()));
    post(member, STEP, "").expect(200);
}

#[test]
fn a_lingering_agent_releases_a_step_that_it_has_not_passed_on() {
    let site = one_voter(&[("shop", ALL)]);
    let (proxy, address) = Proxy::start(site.address(0));
    let agent =
        site.agent_with("shop", "pod", &["--members", &address.to_string(), "--linger", "1m"]);
    let _lost = proxy.responses.write();
    let step = begin(&agent.socket, &format!("POST {STEP}"));
    let member = site.cluster.socket(0);
    // This is the TTL for a step of an hour, in seconds.
    wait_until("it is elected", || get(member, "/v1/leases").text().contains("4323").then_some(()));

    signal(agent.process.as_ref().unwrap().0.id(), Signal::TERM);
    // On a slow machine, the agent has already got the step through its next connection.
    if step().status != 200 {
        until_granted(member, STEP);
    }
}

#[test]
fn a_partitioned_member_swallows_no_exit() {
    if !has(&["curl"]) {
        return;
    }
    let site =
        AgentCluster::with(&Options { proxied: true, ..Options::default() }, &[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let holders = [LOCK, STEP].map(|target| caller(&agent.socket, target));
    let member = member_of(&site, &agent);
    site.cluster.network.as_ref().unwrap().isolate(member);
    drop(holders);
    for target in [LOCK, STEP] {
        until_granted(site.cluster.socket((member + 1) % 3), target);
    }
}

#[test]
fn the_waiters_of_a_silent_agent_leave_together_and_queue_again() {
    let site = one_voter(&[("shop", ALL)]);
    let (agent, member) = (site.agent("shop", "pod"), site.cluster.socket(0));
    let held = post(member, LOCK, "").expect(200);
    let waiters = [(); 6].map(|()| begin(&agent.socket, "POST /v1/locks/x?for=500ms&wait=5m"));
    until_listed(member, "waiters", 5);

    let pid = agent.process.as_ref().unwrap().0.id();
    signal(pid, Signal::STOP);
    unlock(member, &held);
    let held = post(member, &format!("{LOCK}&wait=1m"), "").expect(200);
    let history = get(member, "/v1/locks/x").json()["history"].take();
    let turns = history.as_array().unwrap().iter().filter(|it| it["end"] == "expired").count();
    assert!(turns <= 2, "{history}");

    signal(pid, Signal::CONT);
    until_listed(member, "waiters", 5);
    drop((held, waiters));
}

#[test]
fn a_waiter_whose_turn_was_lost_queues_again() {
    let (site, agent, proxy) = proxied();
    let member = site.cluster.socket(0);
    let held = post(member, LOCK, "").expect(200);
    let waiter = begin(&agent.socket, "POST /v1/locks/x?for=1s&wait=5m");
    until_listed(member, "waiters", 0);

    let pid = agent.process.as_ref().unwrap().0.id();
    signal(pid, Signal::STOP);
    let _lost = proxy.responses.write();
    unlock(member, &held);
    until_listed(member, "history", 1);
    signal(pid, Signal::CONT);
    waiter().expect(200);
}

#[test]
fn a_late_response_takes_none_of_the_callers_time() {
    let (site, agent, proxy) = proxied();
    let member = site.cluster.socket(0);
    let late = proxy.responses.write();
    let caller = begin(&agent.socket, "POST /v1/locks/x?for=5s&wait=5m");
    until_listed(member, "holders", 0);

    // This lock takes at least three quarters of a second to end.
    let granted = Instant::now();
    post(member, "/v1/locks/delay?for=1ms", "").expect(200);
    post(member, "/v1/locks/delay?for=1ms&wait=5m", "").expect(200);
    let delay = granted.elapsed().as_millis() as u64;
    drop(late);

    // An agent accepts a grant that lacks 20 ms.
    let until_ms = caller().expect(200).json()["until_ms"].as_u64().unwrap();
    assert!(until_ms + 20 >= delay + 5_000, "{until_ms} ms after a delay of {delay} ms");
}

#[test]
fn a_waiter_outlasts_a_member_that_stops() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let held = post(&agent.socket, LOCK, "").expect(200);
    let waiter = begin(&agent.socket, &format!("POST {LOCK}&wait=5m"));
    until_listed(&agent.socket, "waiters", 0);

    let member = member_of(&site, &agent);
    site.cluster.nodes[member].signal(Signal::TERM);
    wait_until("the agent has moved", || (member_of(&site, &agent) != member).then_some(()));
    site.cluster.agreed_leader(&site.cluster.others(member));
    unlock(&agent.socket, &held);
    waiter().expect(200);
}

/// Lets processes exit during and after a restart of their sidecar.
fn check_restart(socket: &Path, restart: impl FnOnce(Box<dyn FnOnce()>)) {
    let targets = |name| [LOCK, STEP].map(|target| target.replace("/x", name));
    let [alive, during, after] =
        ["/alive", "/during", "/after"].map(|it| targets(it).map(|it| caller(socket, &it)));
    let [lock, step] = targets("/shared");
    let later = Some("/v1/lead/shared?for=1s&id=a");
    let shared = [caller(socket, &lock), caller_and_then(socket, &step, later)];
    post(socket, &format!("/v1/locks/shared?for=1s&token={}", shared[0].1), "").expect(200);
    drop(shared);

    restart(Box::new(|| drop(during)));
    let rivals = |name| targets(name).map(|target| target.replace("id=a", "id=b"));
    rivals("/during").iter().for_each(|target| until_granted(socket, target));
    drop(after);
    rivals("/after").iter().for_each(|target| until_granted(socket, target));
    for target in [rivals("/shared"), rivals("/alive")].concat() {
        post(socket, &target, "").expect(409);
    }
    drop(alive);

    // A new process under the same `id` inherits nothing.
    ask(socket, "DELETE /v1/lead/after?id=b", &[], b"").expect(200);
    drop(caller(socket, &targets("/after")[1]));
    until_granted(socket, &rivals("/after")[1]);
}

#[test]
fn an_exit_ends_grants_after_a_restart_of_the_agent() {
    if has(&["curl"]) {
        let site = one_voter(&[("shop", ALL)]);
        let mut agent = site.agent("shop", "pod");
        check_restart(&agent.socket.clone(), |meanwhile| {
            agent.kill();
            meanwhile();
            agent.restart();
        });

        // Only an identity that was given up refuses late requests. The rival's file remains.
        let directory = agent.socket.with_added_extension("candidates");
        wait_until("the agent has given up the dead candidate", || {
            let files = fs::read_dir(&directory).unwrap().flatten();
            let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
            (texts.filter(|text| text.contains("/lead/after")).count() == 1).then_some(())
        });
    }
}

#[test]
fn an_exit_ends_grants_after_a_restart_of_the_daemon() {
    if has(&["curl"]) {
        let mut cluster = one_voter(&[("shop", ALL)]);
        let cluster = &mut cluster.cluster;
        check_restart(&cluster.nodes[0].socket.clone(), |meanwhile| {
            cluster.nodes[0].kill();
            meanwhile();
            cluster.run(0);
            cluster.nodes[0].until_ready();
        });
    }
}

#[test]
fn a_later_step_without_a_process_keeps_the_earlier_one_on_both_sidecars() {
    if !has(&["curl"]) {
        return;
    }
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    for (socket, name) in [(site.cluster.socket(0), "m"), (agent.socket.as_path(), "a")] {
        let [long, short] = ["1h", "100ms"].map(|it| format!("/v1/lead/{name}?for={it}&id=a"));
        let _exits = caller_and_then(socket, &long, Some(&short));
    }

    // This step outlasts the two short ones.
    post(&agent.socket, "/v1/lead/x?for=500ms&id=b", "").expect(200);
    until_granted(&agent.socket, STEP);
    for name in ["m", "a"] {
        post(&agent.socket, &format!("/v1/lead/{name}?for=1s&id=b"), "").expect(409);
    }
}

#[test]
fn a_standby_inherits_no_step_from_a_restart_of_its_agent() {
    let site = one_voter(&[("shop", ALL)]);
    let (mut agent, member) = (site.agent("shop", "pod"), site.cluster.socket(0));
    post(member, STEP, "").expect(200);
    post(&agent.socket, STEP, "").expect(409);
    agent.restart();
    ask(member, &format!("DELETE {STEP}"), &[], b"").expect(200);

    let short = "/v1/lead/x?for=100ms&id=a";
    post(&agent.socket, short, "").expect(200);
    ask(member, "PUT /v1/kv/_paused/x", &[], b"for a test");
    let end = wait_until("the leader has left", || {
        post(&agent.socket, short, "");
        let history = get(member, "/v1/elections/x").json()["history"].take();
        history.get(1).map(|_| history[0].clone())
    });
    assert!(end["cause"].to_string().contains("paused"), "{end}");
}
