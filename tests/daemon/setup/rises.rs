//! Tests that restarts of all voters disturb nobody, and that tokens rise after a rollback.

use std::fs;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::join::hosts::{Hosts, problem, until_problem};
use crate::support::clock;
use crate::support::harness::{Node, Process, ctl, has, quorumctl, quorumd, wait_until};
use crate::support::http::{STREAM, Stream, ask, post, try_ask};

fn token(node: &Node, target: &str) -> u64 {
    post(&node.socket, target, "").expect(200).json()["token"].as_u64().unwrap()
}

fn release(node: &Node, lock: &str, token: u64) {
    ask(&node.socket, &format!("DELETE /v1/locks/{lock}?token={token}"), &[], b"").expect(200);
}

/// Returns the revision and the epoch.
fn version(node: &Node) -> (u64, u64) {
    let list = node.get("/v1/kv?prefix=-").expect(200);
    (list.number("quorumd-revision"), list.number("quorumd-epoch"))
}

fn watch(node: &Node, (last, epoch): (u64, u64)) -> Stream {
    let line = format!("GET /v1/watch?key=k&from={}&epoch={epoch}", last + 1);
    Stream::open(&node.socket, &line, &[], b"")
}

fn next_value(watch: &Stream) -> Value {
    watch.until("type", "changes").1["events"][0]["value"].take()
}

/// Returns the body of a request for a lock under a new lease.
fn own_lease(node: &Node) -> String {
    let granted = post(&node.socket, "/v1/leases", r#"{"ttl":"1h"}"#).json();
    format!(r#"{{"lease":{}}}"#, granted["lease"])
}

fn start(nodes: &mut [Node]) {
    for node in &mut *nodes {
        node.run();
    }
    nodes.iter_mut().for_each(Node::until_ready);
}

fn take_snapshots(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill);
    for node in &*nodes {
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(&node.data).arg(node.home.join("snapshot"));
        assert!(copy.status().unwrap().success());
    }
    start(nodes);
}

fn roll_back(nodes: &mut [Node]) {
    put_snapshots_back(nodes);
    start(nodes);
}

fn put_snapshots_back(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::kill);
    for node in &*nodes {
        fs::remove_dir_all(&node.data).unwrap();
        fs::rename(node.home.join("snapshot"), &node.data).unwrap();
    }
}

fn three_voters() -> Hosts {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    hosts
}

fn run_with_clock(node: &mut Node, offset: &str) {
    let mut command = quorumd();
    clock::shift(&mut command, offset);
    node.run_as(command);
}

/// The programs of one host that hold something, and their tokens.
struct Holders {
    node: usize,
    leader: u64,
    timed: u64,
}

impl Holders {
    fn begin(nodes: &[Node], node: usize) -> Self {
        let leader = token(&nodes[node], &format!("/v1/lead/e{node}?for=1h&id=a"));
        let timed = token(&nodes[node], &format!("/v1/locks/t{node}?for=1h"));
        Self { node, leader, timed }
    }

    #[track_caller]
    fn assert_undisturbed(&self, nodes: &[Node]) {
        let Self { node, leader, timed } = *self;
        assert_eq!(token(&nodes[node], &format!("/v1/lead/e{node}?for=1h&id=a")), leader);
        assert_eq!(token(&nodes[node], &format!("/v1/locks/t{node}?for=1h&token={timed}")), timed);
    }
}

/// Restarts all voters of a cluster made with `init`, beside a learner that keeps running.
/// `state/rise.rs` tests what thousands of rises leave behind.
fn restart_and_roll_back(voters: usize) {
    let mut hosts = Hosts::init(&[]);
    for number in 2..=voters {
        hosts.join_new_host(&format!("web{number}"), true);
    }
    let learner = hosts.join_new_host("app", false);
    let nodes = &mut hosts.nodes;

    let holders = [Holders::begin(nodes, 0), Holders::begin(nodes, learner)];
    let (holder, waiter) = (own_lease(&nodes[0]), own_lease(&nodes[0]));
    let held = post(&nodes[0].socket, "/v1/locks/old", &holder).expect(200).json()["token"].take();
    post(&nodes[0].socket, "/v1/locks/old?detach=true", &waiter).expect(200);
    nodes[0].put("k", "old").expect(201);
    take_snapshots(nodes);

    let first = version(&nodes[0]);
    let open_watch = watch(&nodes[learner], first);
    let [open_holder, open_waiter] = ["held", "waiting"].map(|state| {
        let line = "POST /v1/locks/open";
        let stream = Stream::open(&nodes[learner].socket, line, STREAM, br#"{"ttl":"1h"}"#);
        stream.until("state", state);
        stream
    });

    let mut last = first;
    for round in 0..3 {
        nodes[..voters].iter_mut().for_each(Node::kill);
        start(&mut nodes[..voters]);
        let (revision, epoch) = version(&nodes[0]);
        assert!(revision > last.0 + 1_000 && epoch == first.1, "round {round}: no rise");

        let resumed = watch(&nodes[0], last);
        nodes[0].put("k", &round.to_string()).expect(200);
        for watch in [&resumed, &open_watch] {
            assert_eq!(next_value(watch), round.to_string());
        }
        holders.iter().for_each(|it| it.assert_undisturbed(nodes));
        last = version(&nodes[0]);
    }

    assert!(open_holder.drain().iter().all(|message| message["token"].is_u64()));
    drop(open_holder);
    assert!(open_waiter.until("state", "held").1["token"].as_u64() > Some(last.0));
    drop(open_waiter);

    let issued = token(&nodes[0], "/v1/locks/new?for=1h");
    roll_back(nodes);
    assert!(token(&nodes[0], "/v1/locks/new?for=1h") > issued);
    holders.iter().for_each(|it| it.assert_undisturbed(nodes));

    release(&nodes[0], "old", held.as_u64().unwrap());
    let listed = nodes[0].get("/v1/locks/old").expect(200).json();
    assert_eq!(listed["holders"], json!([]), "the waiter has only its old token");
    assert_eq!(listed["waiters"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["waiters"][0]["since_ms"], Value::Null, "{listed}");
    let refusal = post(&nodes[0].socket, "/v1/locks/old?for=1s&wait=0s", "").expect(409).json();
    assert_eq!(refusal["holders"], json!([]), "{refusal}");
    let next = post(&nodes[0].socket, "/v1/locks/old", &waiter).expect(200).json();
    assert!(next["token"].as_u64() > Some(issued), "{next}");

    assert_eq!(watch(&nodes[0], last).status, 410);
    let poll = nodes[0].get(&format!("/v1/kv/k?wait_after={}&timeout=1m", last.0));
    assert_eq!(poll.expect(200).text(), "old");
}

#[test]
fn restarts_disturb_nobody_and_a_rollback_repeats_no_token() {
    restart_and_roll_back(1);
}

#[test]
#[ignore = "slow"]
fn restarts_of_three_voters_disturb_nobody_and_a_rollback_repeats_no_token() {
    restart_and_roll_back(3);
}

#[test]
#[ignore = "slow"]
fn a_rollback_beside_a_running_voter_repeats_no_token() {
    let mut hosts = three_voters();
    let (restored, running) = hosts.nodes.split_at_mut(2);
    running[0].signal(Signal::STOP);
    take_snapshots(restored);
    let issued = token(&restored[0], "/v1/locks/l?for=1h");
    let lost = version(&restored[0]);

    put_snapshots_back(restored);
    running[0].signal(Signal::CONT);
    start(&mut restored[..1]);
    assert!(token(&restored[0], "/v1/locks/l?for=1h") > issued);
    assert_eq!(watch(&restored[0], lost).status, 410);
}

#[test]
#[ignore = "slow"]
fn the_third_voter_makes_up_for_a_slow_clock() {
    if !has(&["faketime"]) {
        return;
    }
    let mut hosts = three_voters();
    let nodes = &mut hosts.nodes;
    take_snapshots(nodes);
    let issued = token(&nodes[0], "/v1/locks/l?for=1h");

    put_snapshots_back(nodes);
    run_with_clock(&mut nodes[1], "-20m");
    start(&mut nodes[..1]);
    nodes[0].put("k", "v").expect(201);
    let meanwhile = version(&nodes[0]);

    start(&mut nodes[2..]);
    assert!(token(&nodes[0], "/v1/locks/l?for=1h") > issued);
    assert_eq!(watch(&nodes[0], meanwhile).status, 410, "its revision may be a lost one too");
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_causes_no_rise() {
    let mut hosts = three_voters();
    let gaps = |node: &Node| node.get("/v1/jumps").expect(200).json();
    let before = gaps(&hosts.nodes[0]);
    for node in [0, 1, 2, 1, 0] {
        hosts.nodes[node].stop();
        start(&mut hosts.nodes[node..=node]);
        for node in &hosts.nodes {
            let is_linked = || problem(node, "peer_unreachable").is_none().then_some(());
            wait_until("all voters are connected", is_linked);
            version(node);
        }
    }
    assert_eq!(gaps(&hosts.nodes[0]), before);
}

#[test]
fn numbers_from_the_future_are_reported() {
    if !has(&["faketime"]) {
        return;
    }
    let mut hosts = Hosts::init(&[]);
    let node = &mut hosts.nodes[0];
    assert_eq!(problem(node, "numbers_ahead"), None);
    node.kill();
    run_with_clock(node, "+20m");
    node.until_ready();
    node.kill();
    node.run();
    node.until_ready();
    until_problem(node, "numbers_ahead", "ahead of this voter's clock for another 20 min");
}

/// Jumps must not carry the numbers ahead of the clock, or no rise could overtake them.
#[test]
fn a_rollback_straight_after_several_restores_repeats_no_number() {
    for has_restores_in_snapshot in [true, false] {
        let mut hosts = Hosts::init(&[]);
        let nodes = &mut hosts.nodes;
        let backup = nodes[0].get("/v1/backup").expect(200).body;
        let restore = |node: &Node| {
            for _ in 0..8 {
                ask(&node.socket, "PUT /v1/backup", &[], &backup).expect(200);
            }
        };

        if has_restores_in_snapshot {
            restore(&nodes[0]);
        }
        take_snapshots(nodes);
        if !has_restores_in_snapshot {
            restore(&nodes[0]);
        }

        let (lease, issued) = (own_lease(&nodes[0]), token(&nodes[0], "/v1/locks/l?for=1h"));
        roll_back(nodes);
        assert_ne!(own_lease(&nodes[0]), lease);
        let next = token(&nodes[0], "/v1/locks/l?for=1h");
        assert!(next > issued, "{next} after {issued}");
    }
}

#[test]
fn a_watch_of_lost_revisions_gets_its_snapshot_only_from_a_current_node() {
    let mut hosts = Hosts::init(&[]);
    let learner = hosts.join_new_host("app", false);
    let nodes = &mut hosts.nodes;
    nodes[0].kill();
    start(&mut nodes[..1]);
    let (risen, epoch) = version(&nodes[learner]);
    nodes[0].kill();

    // The second reader may have seen revisions that the next rise skips.
    let (sender, opened) = channel();
    for last in [risen - 1_000, risen + 1_000] {
        let (socket, sender) = (nodes[learner].socket.clone(), sender.clone());
        std::thread::spawn(move || {
            let line = format!("GET /v1/watch?key=k&initial=true&epoch={epoch}");
            let watch = Stream::open(&socket, &line, &[("Last-Event-ID", &last.to_string())], b"");
            sender.send(watch).unwrap();
        });
    }
    drop(sender);
    assert!(opened.recv_timeout(Duration::from_secs(1)).is_err(), "served without a leader");

    start(&mut nodes[..1]);
    for _ in 0..2 {
        let watch = opened.recv().unwrap();
        let types = [watch.next()["type"].take(), watch.next()["type"].take()];
        assert_eq!(types, ["resync", "snapshot"]);
    }
}

#[test]
fn waiting_candidates_and_timed_locks_get_tokens_above_the_lost_ones() {
    let mut hosts = Hosts::init(&[]);
    let nodes = &mut hosts.nodes;
    let step = |id: &str| format!("/v1/lead/e?for=1h&id={id}");
    let timed = |node: &Node| {
        let line = "POST /v1/locks/t?for=1h&wait=1m";
        let key = [("Idempotency-Key", "waiter")];
        let socket = node.socket.clone();
        std::thread::spawn(move || try_ask(&socket, line, &key, b""))
    };

    token(&nodes[0], &step("leader"));
    let held = token(&nodes[0], "/v1/locks/t?for=1h");
    let interrupted = timed(&nodes[0]);
    wait_until("it waits", || nodes[0].get("/v1/locks/t").json()["waiters"][0]["token"].as_u64());
    post(&nodes[0].socket, &step("standby"), "").expect(409);
    take_snapshots(nodes);
    assert!(interrupted.join().unwrap().is_err());

    let issued = token(&nodes[0], "/v1/locks/new?for=1h");
    roll_back(nodes);
    ask(&nodes[0].socket, "DELETE /v1/lead/e?id=leader", &[], b"").expect(200);
    assert!(token(&nodes[0], &step("standby")) > issued);
    release(&nodes[0], "t", held);
    let granted = timed(&nodes[0]).join().unwrap().unwrap().expect(200).json();
    assert!(granted["token"].as_u64() > Some(issued), "{granted}");
}

/// A takeover removes an entry with such a token at once, so no work may run under it.
#[test]
fn a_waiting_command_never_runs_under_its_token_from_before_a_rise() {
    let mut hosts = Hosts::init(&[]);
    let learner = hosts.join_new_host("app", false);
    let nodes = &mut hosts.nodes;
    let held = token(&nodes[0], "/v1/locks/l?for=1h");

    let log = nodes[learner].home.join("tokens");
    let mut command = quorumctl(&nodes[learner].socket);
    command.args(["lock", "l", "--ttl", "1h", "--", "sh", "-c", "echo $QUORUMD_TOKEN >>\"$0\""]);
    let mut waiter = Process::spawn(command.arg(&log));
    wait_until("it waits", || nodes[0].get("/v1/locks/l").json()["waiters"][0]["token"].as_u64());

    nodes[0].kill();
    start(&mut nodes[..1]);
    let (risen, _) = version(&nodes[0]);
    release(&nodes[0], "l", held);
    assert!(waiter.until_ended().success());
    let used: u64 = fs::read_to_string(log).unwrap().trim().parse().unwrap();
    assert!(used > risen, "{used} is from before {risen}");
}

/// Returns a host on which it is the turn of a detached waiter from before a rise, and the body of
/// that waiter's request.
fn detached_waiter_at_its_turn() -> (Hosts, String) {
    let mut hosts = Hosts::init(&[]);
    let nodes = &mut hosts.nodes;
    let held = token(&nodes[0], "/v1/locks/l?for=1h");
    let waiter = own_lease(&nodes[0]);
    post(&nodes[0].socket, "/v1/locks/l?detach=true", &waiter).expect(200);
    nodes[0].kill();
    start(nodes);
    release(&nodes[0], "l", held);
    (hosts, waiter)
}

#[test]
fn a_detached_waiter_gets_its_new_token_by_repeating_its_request() {
    let (hosts, waiter) = detached_waiter_at_its_turn();
    let node = &hosts.nodes[0];
    let (risen, _) = version(node);
    let repeated = post(&node.socket, "/v1/locks/l?detach=true", &waiter).expect(200).json();
    assert!(repeated["token"].as_u64() > Some(risen), "{repeated}");
    assert_eq!(node.get("/v1/locks/l").json()["holders"][0]["token"], repeated["token"]);
}

#[test]
#[ignore = "slow"]
fn a_detached_waiter_that_only_polls_lets_the_next_caller_pass() {
    let (hosts, _) = detached_waiter_at_its_turn();
    let node = &hosts.nodes[0];
    let (risen, _) = version(node);
    wait_until("the entry is gone", || {
        let queue = node.get("/v1/locks/l").json();
        assert_eq!(queue["holders"].as_array().map_or(0, Vec::len), 0, "{queue}");
        queue["waiters"][0].is_null().then_some(())
    });
    assert!(token(node, "/v1/locks/l?for=1s&wait=0s") > risen);
}

#[test]
fn a_pause_waits_for_a_waiter_that_lacks_only_a_new_token() {
    let (hosts, _) = detached_waiter_at_its_turn();
    let pause = ["pause", "l", "--allow-unknown", "--wait", "100ms"];
    let (status, _, notes) = ctl(&hosts.nodes[0].socket, &pause);
    assert!(status != Some(0) && notes.contains("repeats its request"), "{status:?} {notes}");
}

#[test]
fn a_cluster_that_is_set_up_again_issues_greater_tokens() {
    let [first, second] = [(); 2].map(|()| token(&Hosts::init(&[]).nodes[0], "/v1/locks/x?for=1s"));
    assert!(second > first + 1_000, "{first} and {second}");
}

#[test]
fn a_compaction_at_a_skipped_revision_keeps_the_history() {
    let mut hosts = Hosts::init(&[]);
    hosts.nodes[0].put("k", "v").expect(201);
    let (before, _) = version(&hosts.nodes[0]);
    hosts.nodes[0].kill();
    start(&mut hosts.nodes);

    let node = &hosts.nodes[0];
    let skipped = version(node).0 - 500;
    let done = post(&node.socket, "/v1/compact", &format!(r#"{{"revision":{skipped}}}"#));
    let reached = done.expect(200).json()["compact_revision"].as_u64().unwrap();
    assert!(reached < before, "{before}, {reached}, {skipped}");
}

#[test]
fn a_stopping_daemon_tells_an_idle_watch_where_to_resume() {
    let mut hosts = Hosts::init(&[]);
    let node = &mut hosts.nodes[0];
    let idle = watch(node, version(node));
    idle.until("type", "synced");
    node.put("busy", "v").expect(201);
    let (revision, epoch) = version(node);
    post(&node.socket, "/v1/compact", &format!(r#"{{"revision":{revision}}}"#)).expect(200);

    node.stop();
    let messages = Vec::from_iter(std::iter::from_fn(|| idle.line()).map(|line| line.json()));
    let last = messages.iter().rev().find_map(|message| message["revision"].as_u64());
    start(&mut hosts.nodes);

    let resumed = watch(&hosts.nodes[0], (last.unwrap(), epoch));
    hosts.nodes[0].put("k", "next").expect(201);
    assert_eq!(next_value(&resumed), "next");
}
