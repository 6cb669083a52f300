//! Tests what only an agent adds: a change of members, the rights of its rule, and its stop.

use rustix::process::Signal;

use super::{HOUR, Worker, enter, leases, queue, revoke, under};
use super::{until_ended, until_exits_are_handled};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Options, has, signal};
use crate::support::http::{STREAM, ask, put};

fn one_member(rights: &str) -> AgentCluster {
    AgentCluster::with(&Options { size: Some(1), ..Options::default() }, &[("shop", rights)])
}

#[test]
#[ignore = "slow"]
fn the_next_member_keeps_the_waiter_and_releases_the_lock_of_a_killed_holder() {
    if !has(&["curl"]) {
        return;
    }
    let mut members = AgentCluster::start(&[("shop", ALL)]);
    members.cluster.nodes[1].kill();
    members.cluster.nodes[0].until_readable();
    let agent = members.agent_with("shop", "pod", &["--members", &members.members(&[0, 1])]);
    let mut worker = Worker::start(&agent.socket);
    let held = worker.enter("/v1/locks/x", HOUR, "held");
    let (_broken, first) = enter(&agent.socket, HOUR, "waiting");
    let (_, second) = enter(&agent.socket, HOUR, "waiting");

    members.cluster.restart_node(1);
    members.cluster.nodes[0].kill();
    drop(worker);
    until_ended(&agent.socket, &held);
    assert_eq!(queue(&agent.socket, "x"), leases([&first, &second]));
    enter(&agent.socket, &under(&first), "held");
}

#[test]
fn a_lingering_agent_releases_the_lock_of_its_killed_caller_and_then_exits() {
    if !has(&["curl"]) {
        return;
    }
    let members = one_member(ALL);
    let mut agent = members.agent_with("shop", "pod", &["--linger", "1h"]);
    let mut worker = Worker::start(&agent.socket);
    let held = worker.enter("/v1/locks/x", HOUR, "held");

    let process = agent.process.as_mut().unwrap();
    signal(process.0.id(), Signal::TERM);
    drop(worker);
    assert!(process.until_ended().success());
    until_ended(members.cluster.socket(0), &held);
}

#[test]
fn an_exit_needs_the_rights_of_a_release() {
    if !has(&["curl"]) {
        return;
    }
    let members = one_member("lock: '*'");
    let (agent, member) = (members.agent("shop", "pod"), members.cluster.socket(0));

    // The caller may not name its process for the lock of another user.
    let (_, foreign) = enter(member, HOUR, "held");
    ask(&agent.socket, "POST /v1/locks/x?pid=self", STREAM, under(&foreign).as_bytes()).expect(403);
    revoke(member, &foreign);

    // The release would delete a key that the caller may not delete.
    let mut worker = Worker::start(&agent.socket);
    let held = worker.enter("/v1/locks/x", HOUR, "held");
    put(member, &format!("/v1/kv/other?lease={}", held["lease"].as_str().unwrap()), "").expect(201);
    drop(worker);
    until_exits_are_handled(&agent.socket);
    assert_eq!(queue(member, "x"), leases([&held]));
}

/// Version 0.8.0 forwards `pid`. The member must not take the agent for that process.
#[test]
fn a_member_watches_no_process_for_an_agent() {
    let members = one_member(ALL);
    enter(members.cluster.socket(0), HOUR, "held");
    let body = r#"{"bind":"none","wait":"1ms"}"#;
    let response = members.connect(0, "shop").ask("POST /v1/locks/x?pid=self", STREAM, body);
    assert_eq!(response.expect(200).header("quorumd-watches-pid"), Some("false"));
}
