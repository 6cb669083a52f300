//! Tests that an agent ends steps and timed locks when their time is over or their process exits.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Process, has, wait_until};
use crate::support::http::{ask, get, post, put};

/// Starts a process that lives on after its child has sent a request with its `pid`.
pub fn caller(socket: &Path, target: &str) -> (Process, Value) {
    caller_and_then(socket, target, None)
}

/// Like [`caller`]. A further child is then granted `later` without `pid`.
pub fn caller_and_then(socket: &Path, target: &str, later: Option<&str>) -> (Process, Value) {
    let script = r#"first=$(curl -sX POST --unix-socket "$0" "http://q$1&pid=$$")
        [ -z "$2" ] || curl -sfo /dev/null -X POST --unix-socket "$0" "http://q$2" || exit
        printf '%s\n' "$first"; exec sleep 600"#;
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(socket).arg(target).args(later).stdout(Stdio::piped());
    let mut process = Process::spawn(&mut command);
    let line = BufReader::new(process.0.stdout.take().unwrap()).lines().next();
    let response: Value = serde_json::from_str(&line.unwrap().unwrap()).unwrap();
    assert_eq!(response["watches_pid"], true, "{response}");
    (process, response["token"].clone())
}

pub fn until_granted(socket: &Path, target: &str) {
    let target = format!("{target}&wait=1s");
    wait_until("the next caller is granted", || {
        (post(socket, &target, "").status == 200).then_some(())
    });
}

#[test]
fn an_exit_ends_only_the_grants_of_that_process() {
    if !has(&["curl"]) {
        return;
    }
    let site = AgentCluster::start(&[("shop", ALL)]);
    let members = ["--members", &site.members(&[0])];
    let [one, other] = ["a", "b"].map(|name| site.agent_with("shop", name, &members));

    let (first, token) = caller(&one.socket, "/v1/locks/kept?for=1h");
    post(&other.socket, &format!("/v1/locks/kept?for=1h&token={token}"), "").expect(200);
    let step = "/v1/lead/kept?for=1h&id=a";
    let (second, _) = caller_and_then(&one.socket, step, Some(step));
    drop((first, second));

    for target in ["/v1/locks/x?for=1h", "/v1/lead/x?for=1h&id=a"] {
        let (process, _) = caller(&one.socket, target);
        post(&other.socket, target, "").expect(409);
        drop(process);
        until_granted(&other.socket, target);
        post(&other.socket, &target.replace("/x", "/kept"), "").expect(409);
    }
    assert_eq!(get(&one.socket, "/v1/locks/x").json()["history"][0]["end"], "exited");
}

#[test]
fn two_agents_of_one_member_end_the_lock_that_both_have_used() {
    if !has(&["curl"]) {
        return;
    }
    let site = AgentCluster::start(&[("shop", ALL)]);
    let members = ["--members", &site.members(&[0])];
    let [one, other] = ["a", "b"].map(|name| site.agent_with("shop", name, &members));
    let lock = "/v1/locks/x?for=1h";

    let (first, token) = caller(&one.socket, lock);
    drop(caller(&other.socket, &format!("{lock}&token={token}")));
    post(&other.socket, &format!("{lock}&wait=1s"), "").expect(409);
    drop(first);
    until_granted(&other.socket, lock);
}

#[test]
fn an_exit_ends_a_lock_whose_member_has_failed() {
    if !has(&["curl"]) {
        return;
    }
    let mut site = AgentCluster::start(&[("shop", ALL)]);
    let agent = site.agent_with("shop", "a", &["--members", &site.members(&[0])]);
    let other = site.agent_with("shop", "b", &["--members", &site.members(&[1])]);
    let other = &other.socket;
    let (holder, _) = caller(&agent.socket, "/v1/locks/x?for=1h");

    // Somebody else extends one lock after the agent's last grant, and one before.
    let (first, token) = caller(&agent.socket, "/v1/locks/after?for=1h");
    post(other, &format!("/v1/locks/after?for=1h&token={token}"), "").expect(200);
    let token = post(other, "/v1/locks/before?for=1h", "").json()["token"].take();
    let (second, _) = caller(&agent.socket, &format!("/v1/locks/before?for=1h&token={token}"));

    site.cluster.nodes[0].kill();
    site.cluster.run(0);
    agent.until_ready();
    drop((first, second, holder));
    until_granted(other, "/v1/locks/x?for=1h");
    assert_eq!(get(other, "/v1/locks/x").json()["history"][0]["end"], "exited");
    for name in ["after", "before"] {
        post(other, &format!("/v1/locks/{name}?for=1h&wait=1s"), "").expect(409);
    }
}

#[test]
fn an_agent_cannot_end_the_lock_of_another_rule() {
    let site = AgentCluster::start(&[("shop", ALL), ("mail", ALL)]);
    let held = site.connect(0, "shop").ask("POST /v1/locks/x?for=1h", &[], "").expect(200);
    let (token, generation) = (&held.json()["token"], held.number("quorumd-agent-generation"));
    let line = format!("DELETE /agent/grants/x?token={token}&generation={generation}");

    for (rule, status, next) in [("mail", 403, 409), ("shop", 200, 200)] {
        site.connect(1, rule).ask(&line, &[("quorumd-agent-grant", "1")], "").expect(status);
        post(site.cluster.socket(1), "/v1/locks/x?for=1h", "").expect(next);
    }
}

#[test]
fn a_pause_and_a_delete_take_a_leader_out_of_its_queue() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let socket = &agent.socket;
    let token = |target| post(socket, target, "").expect(200).json()["token"].as_u64();

    let first = token("/v1/lead/x?for=1h&id=a");
    assert_eq!(ask(socket, "DELETE /v1/lead/x?id=a", &[], b"").json()["released"], true);
    let step = "/v1/lead/x?for=1s&id=a";
    assert!(token(step) > first);

    put(site.cluster.socket(0), "/v1/kv/_paused/x", "for a test");
    let history = wait_until("the leader has left", || {
        post(socket, step, "");
        let history = get(socket, "/v1/elections/x").json()["history"].take();
        history.get(1).is_some().then_some(history)
    });
    assert!(history[0]["cause"].as_str().unwrap().contains("paused"), "{history}");
    assert_eq!(history[1]["end"], "released");
}
