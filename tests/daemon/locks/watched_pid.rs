//! Tests `pid` on real processes. All grants last an hour, so only an exit can end them in time.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::harness::{Cluster, Node, Options, Process, has, wait_until};
use crate::support::http::post;

const LOCK: &str = "/v1/locks/x?for=1h";
const STEP: &str = "/v1/lead/x?for=1h&id=first";

/// Returns the same request for another candidate.
fn of_rival(target: &str) -> String {
    target.replace("id=first", "id=rival")
}

/// Starts a process that lives on after its child has sent a request. `$$` is its id.
pub(super) fn caller(node: &Node, target: &str) -> (Process, Value) {
    let script = format!(r#"curl -sX POST --unix-socket "$0" "http://q{target}"; exec sleep 600"#);
    let mut command = Command::new("sh");
    let mut process =
        Process::spawn(command.args(["-c", &script]).arg(&node.socket).stdout(Stdio::piped()));
    let line = BufReader::new(process.0.stdout.take().unwrap()).lines().next();
    (process, serde_json::from_str(&line.unwrap().unwrap()).unwrap())
}

#[track_caller]
fn until_granted(node: &Node, target: &str) {
    let target = of_rival(target);
    wait_until("the next caller is granted", || {
        (post(&node.socket, &format!("{target}&wait=1s"), "").status == 200).then_some(())
    });
}

/// Returns when the daemon has acted on all exits so far, because it has acted on a later one.
fn until_exits_are_handled(node: &Node) {
    for target in [LOCK, STEP].map(|target| target.replace("/x", "/later")) {
        drop(caller(node, &format!("{target}&pid=$$")));
        until_granted(node, &target);
    }
}

#[test]
fn a_killed_holder_or_leader_hands_over() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::start();
    for target in [LOCK, STEP] {
        let (process, response) = caller(&cluster.nodes[0], &format!("{target}&pid=$$"));
        assert_eq!(response["watches_pid"], true, "{response}");
        post(cluster.socket(1), target, "").expect(409);
        drop(process);
        until_granted(&cluster.nodes[1], target);
    }
    assert_eq!(cluster.nodes[2].get("/v1/locks/x").json()["history"][0]["end"], "exited");
}

#[test]
fn in_any_doubt_a_grant_lasts_its_time() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let stranger = Process::spawn(Command::new("sleep").arg("600"));
    let mut held = vec![LOCK.to_owned(), STEP.to_owned()];
    for pid in [u64::from(stranger.0.id()), 0, u64::MAX] {
        for target in [LOCK, STEP].map(|target| target.replace("/x", &format!("/{pid}"))) {
            let (_, response) = caller(node, &format!("{target}&pid={pid}"));
            assert!(
                response["watches_pid"] == false && response["pid_ignored"].is_string(),
                "{response}"
            );
            held.push(target);
        }
    }

    // A second process uses the token of the first, and exits.
    let (_holder, lock) = caller(node, &format!("{LOCK}&pid=$$"));
    let extension = format!("{LOCK}&token={}&pid=$$", lock["token"]);
    assert_eq!(caller(node, &extension).1["watches_pid"], true);

    // So does a child with the id of this process.
    post(&node.socket, &format!("{STEP}&pid={}", std::process::id()), "").expect(200);
    assert_eq!(caller(node, &format!("{STEP}&pid=$$")).1["watches_pid"], true);

    drop(stranger);
    until_exits_are_handled(node);
    for target in held {
        assert_eq!(post(&node.socket, &of_rival(&target), "").status, 409, "{target}");
    }
    post(&node.socket, &format!("{LOCK}&pid=me"), "").expect(400);
}

#[test]
fn a_keepalive_through_any_host_outlasts_the_process() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::start();
    let [here, there] = [&cluster.nodes[0], &cluster.nodes[1]];
    let holder = caller(here, &format!("{LOCK}&pid=$$"));
    let lock = there.get("/v1/locks/x").json();
    let path = format!("/v1/leases/{}/keepalive", lock["holders"][0]["lease"].as_str().unwrap());
    let valid_for = post(&there.socket, &path, "").expect(200).json()["valid_for_ms"].as_u64();
    assert!((3_500_000..3_601_000).contains(&valid_for.unwrap()), "{valid_for:?}");

    drop(holder);
    until_exits_are_handled(here);
    post(&here.socket, LOCK, "").expect(409);
}
