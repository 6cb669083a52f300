//! Tests how an agent reports the exit of a lease's process to a member.

use std::time::Duration;

use quorumd::client::Client;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use super::{Worker, until_exits_are_handled, until_key};
use crate::api::python;
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Options, Process, has, signal};
use crate::support::http::{ask, get, post, put};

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

#[test]
fn a_worker_that_may_not_read_its_key_registers_again() {
    const WORKER: &str = "
import quorumd, signal
with quorumd.Client().register('shop/python', ''):
    signal.pause()
";
    if !python::is_installed() {
        return;
    }
    let members = one_member("write: 'shop/*'");
    let (agent, member) = (members.agent("shop", "pod"), members.cluster.socket(0));
    let mut python = python::interpreter();
    let _python = Process::spawn(python.args(["-c", WORKER]).env("QUORUMD_SOCKET", &agent.socket));
    let (runtime, client) = (Runtime::new().unwrap(), Client::new(&agent.socket));
    let _rust =
        runtime.block_on(client.register("shop/rust", "", Duration::from_secs(10))).unwrap();

    for key in ["shop/python", "shop/rust"] {
        until_key(member, key, 200);
        let record = get(member, &format!("/v1/kv/{key}"));
        let revocation = format!("DELETE /v1/leases/{}", record.header("quorumd-lease").unwrap());
        ask(member, &revocation, &[], b"").expect(200);
        until_key(member, key, 200);
    }
}

/// A lingering agent relies on this to keep serving the holder.
#[test]
fn a_member_tells_the_agent_that_a_lease_with_a_lock_has_stayed() {
    let members = one_member(ALL);
    let direct = members.connect(0, "shop");
    let [idle, locking] = [(); 2].map(|()| {
        let granted = direct.ask("POST /v1/leases", &[], r#"{"ttl":"1h"}"#).expect(201).json();
        granted["lease"].as_str().unwrap().to_owned()
    });
    let under_lease = format!(r#"{{"lease":"{locking}"}}"#);
    post(members.cluster.socket(0), "/v1/locks/x", &under_lease).expect(200);

    direct.ask(&format!("DELETE /agent/exits/{idle}"), &[], "").expect(200);
    direct.ask(&format!("DELETE /agent/exits/{locking}"), &[], "").expect(409);
}

#[test]
fn a_member_watches_no_process_for_an_agent() {
    let members = one_member(ALL);
    let direct = members.connect(0, "shop");
    for pid in ["self".to_owned(), std::process::id().to_string()] {
        let granted = direct.ask(&format!("POST /v1/leases?pid={pid}"), &[], "{}").expect(201);
        assert_eq!(granted.json()["watches_pid"], false);
    }
}
