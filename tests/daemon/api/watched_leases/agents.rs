//! Tests how an agent reports the exit of a lease's process to a member.

use rustix::process::Signal;

use super::{Worker, until_exits_are_handled, until_key};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Options, has, signal};
use crate::support::http::{get, put};

fn one_member(rights: &str) -> AgentCluster {
    AgentCluster::with(&Options { size: Some(1), ..Options::default() }, &[("shop", rights)])
}

#[test]
#[ignore = "slow"]
fn the_next_member_ends_the_lease() {
    if !has(&["curl"]) {
        return;
    }
    let mut members = AgentCluster::start(&[("shop", ALL)]);
    members.cluster.nodes[1].kill();
    members.cluster.nodes[0].until_readable();
    let agent = members.agent_with("shop", "pod", &["--members", &members.members(&[0, 1])]);
    let (worker, _) = Worker::register(&agent.socket, "k");

    members.cluster.nodes[0].kill();
    drop(worker);
    members.cluster.restart_node(1);
    until_key(members.cluster.socket(2), "k", 404);
}

#[test]
fn an_agent_that_stops_after_its_worker_still_reports_the_exit() {
    if !has(&["curl"]) {
        return;
    }
    let members = one_member(ALL);
    let mut agent = members.agent("shop", "pod");
    drop(Worker::register(&agent.socket, "k"));

    let process = agent.process.as_mut().unwrap();
    signal(process.0.id(), Signal::TERM);
    process.until_ended();
    until_key(members.cluster.socket(0), "k", 404);
}

#[test]
fn an_exit_deletes_no_key_that_the_caller_may_not_delete() {
    if !has(&["curl"]) {
        return;
    }
    let members = one_member("read: 'shop/*', write: 'shop/*'");
    let agent = members.agent("shop", "pod");
    let (worker, lease) = Worker::register(&agent.socket, "shop/k");
    put(members.cluster.socket(0), &format!("/v1/kv/other?lease={lease}"), "").expect(201);

    drop(worker);
    until_exits_are_handled(&agent.socket);
    get(members.cluster.socket(0), "/v1/kv/other").expect(200);
}

/// An agent of 0.7.0 forwards `pid` as it is.
#[test]
fn a_member_watches_no_process_for_an_agent() {
    let members = one_member(ALL);
    let direct = members.connect(0, "shop");
    for pid in ["self".to_owned(), std::process::id().to_string()] {
        let granted = direct.ask(&format!("POST /v1/leases?pid={pid}"), &[], "{}").expect(201);
        assert_eq!(granted.json()["watches_pid"], false);
    }
}
