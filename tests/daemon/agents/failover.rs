//! Tests what callers see when their agent's member, or the agent itself, fails.

use std::io::BufReader;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::{Options, signal, wait_until};
use crate::support::http::{Stream, ask, get, post, put, read_answer, request, send};

const STEP: &str = "/v1/lead/x?for=1h&id=a";

fn token(socket: &Path, target: &str) -> Value {
    post(socket, &format!("{target}&timeout=30s"), "").expect(200).json()["token"].clone()
}

/// Returns the member to which an agent has connected last.
pub fn member_of(site: &AgentCluster, agent: &Agent) -> usize {
    wait_until("the agent logs its member", || {
        let log = agent.log();
        let line = log.lines().rfind(|line| line.contains("connected to a member"))?;
        (0..3).find(|&node| line.contains(&site.address(node).to_string()))
    })
}

fn outlasts(fault: impl Fn(&mut AgentCluster, usize)) {
    let options = Options { proxied: true, ..Options::default() };
    let mut site = AgentCluster::with(&options, &[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let socket = &agent.socket;
    let leader = token(socket, STEP);
    let lock = token(socket, "/v1/locks/x?for=1h");
    let revision = put(socket, "/v1/kv/k", "old").number("quorumd-revision");
    let line = format!("GET /v1/kv/k?wait_after={revision}&timeout=60s");
    let poll = send(socket, &request(&line, &[], b"")).unwrap();
    let watch = Stream::open(socket, "GET /v1/watch?prefix=k", &[], b"");
    let waiter = send(socket, &request("POST /v1/locks/x?for=1h&wait=5m", &[], b"")).unwrap();
    wait_until("it waits", || get(socket, "/v1/locks/x").json()["waiters"].get(0).cloned());

    let member = member_of(&site, &agent);
    fault(&mut site, member);
    wait_until("the agent has moved", || (member_of(&site, &agent) != member).then_some(()));
    site.cluster.agreed_leader(&site.cluster.others(member));

    assert_eq!(token(socket, STEP), leader);
    assert_eq!(token(socket, &format!("/v1/locks/x?for=1h&token={lock}")), lock);
    assert!(put(socket, "/v1/kv/k?timeout=30s", "new").status < 300);
    let polled = read_answer(&mut BufReader::new(poll), false).unwrap().expect(200);
    assert!(polled.text().contains("new"), "{}", polled.text());
    // The stream ends, so that its reader resumes.
    while watch.line().is_some() {}

    ask(socket, &format!("DELETE /v1/locks/x?token={lock}"), &[], b"").expect(200);
    let granted = read_answer(&mut BufReader::new(waiter), false).unwrap().expect(200).json();
    assert!(granted["token"].as_u64() > lock.as_u64(), "{granted}");
    assert!(granted["until_ms"].as_u64() >= Some(3_600_000), "{granted}");
}

#[test]
fn callers_outlast_a_killed_member() {
    outlasts(|site, member| site.cluster.nodes[member].kill());
}

#[test]
fn callers_outlast_a_hung_member() {
    outlasts(|site, member| site.cluster.nodes[member].signal(Signal::STOP));
}

#[test]
fn callers_outlast_a_member_that_is_cut_off() {
    outlasts(|site, member| site.cluster.network.as_ref().unwrap().isolate(member));
}

#[test]
fn an_agent_dials_busy_members_less_and_less_often() {
    let mut site = AgentCluster::start(&[("shop", ALL)]);
    let busy = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let mut members = site.members(&[0]);
    for listener in &busy {
        listener.set_nonblocking(true).unwrap();
        members += &format!(",{}", listener.local_addr().unwrap());
    }
    let accept = || busy.iter().find_map(|listener| listener.accept().ok());
    let _agent = site.agent_with("shop", "pod", &["--members", &members]);

    let killed = Instant::now();
    while accept().is_some() {}
    site.cluster.nodes[0].kill();
    let _unanswered = [(); 3].map(|()| wait_until("the agent dials", accept));
    assert!(killed.elapsed() >= Duration::from_millis(800 + 1_600));
}

#[test]
fn a_write_in_flight_is_not_sent_again() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    token(site.cluster.socket(0), "/v1/locks/x?for=1h");
    let lease = post(&agent.socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"].take();
    let body = format!(r#"{{"lease": {lease}}}"#);
    let waiter = send(&agent.socket, &request("POST /v1/locks/x", &[], body.as_bytes())).unwrap();
    wait_until("it waits", || get(&agent.socket, "/v1/locks/x").json()["waiters"].get(0).cloned());

    site.cluster.nodes[member_of(&site, &agent)].signal(Signal::STOP);
    let answer = read_answer(&mut BufReader::new(waiter), false).unwrap().expect(504);
    assert_eq!(answer.json()["applied"], "maybe");
}

#[test]
fn a_restarted_agent_keeps_its_leader_and_a_copy_does_not_share_it() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let mut agent = site.agent("shop", "pod");
    let mut copy = site.agent("shop", "pod");
    let leader = token(&agent.socket, STEP);

    copy.kill();
    let [from, to] = [&agent, &copy].map(|it| it.socket.with_added_extension("candidates"));
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
    copy.restart();
    post(&copy.socket, STEP, "").expect(409);
    get(&copy.socket, "/v1/lead/x").expect(503);

    agent.restart();
    assert_eq!(token(&agent.socket, STEP), leader);
    post(&copy.socket, STEP, "").expect(409);
}

#[test]
fn a_release_outlasts_an_outage_and_a_restart() {
    let mut site = AgentCluster::start(&[("shop", ALL)]);
    let mut agent = site.agent_with("shop", "pod", &["--members", &site.members(&[0])]);
    token(&agent.socket, STEP);

    site.cluster.nodes[0].kill();
    ask(&agent.socket, "DELETE /v1/lead/x?id=a&timeout=100ms", &[], b"").expect(504);
    agent.kill();
    site.cluster.run(0);
    agent.restart();
    wait_until("another leads", || {
        (post(site.cluster.socket(1), STEP, "").status == 200).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_waiter_whose_agent_hangs_blocks_the_lock_only_briefly() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let member = site.cluster.socket(0);
    let held = token(member, "/v1/locks/x?for=1h");
    let _waiter = send(&agent.socket, &request("POST /v1/locks/x?for=1h&wait=5m", &[], b""));
    wait_until("it waits", || get(member, "/v1/locks/x").json()["waiters"].get(0).cloned());

    signal(agent.process.as_ref().unwrap().0.id(), Signal::STOP);
    ask(member, &format!("DELETE /v1/locks/x?token={held}"), &[], b"").expect(200);
    token(member, "/v1/locks/x?for=1h&wait=30s");
}

#[test]
fn an_agent_changes_to_a_new_token_while_the_old_one_is_valid() {
    let site = AgentCluster::start(&[("old", ALL), ("new", ALL)]);
    let agent = site.agent("old", "pod");
    std::fs::rename(site.token("new"), &agent.token).unwrap();
    wait_until("it uses the token", || {
        get(&agent.socket, "/v1/status").text().contains("pod@new").then_some(())
    });
}
