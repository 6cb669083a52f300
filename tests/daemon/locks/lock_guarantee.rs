//! Tests that reported validities never overlap, and that a lease which nobody renews ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::disk_full::SmallDisk;
use crate::support::harness::{
    Cluster, Node, Options, expect_ctl, has, in_namespaces, quorumctl, quorumd, repository,
    wait_for, wait_until,
};
use crate::support::http::{STREAM, Stream, ask, post, request, send};

/// Opens the stream of a connection-bound lock, and waits for this state.
fn lock(node: &Node, name: &str, ttl: &str, state: &str) -> (Stream, Value) {
    let body = json!({"ttl": ttl}).to_string();
    let stream =
        Stream::open(&node.socket, &format!("POST /v1/locks/{name}"), STREAM, body.as_bytes());
    let (_, message) = stream.until("state", state);
    (stream, message)
}

fn grant(node: &Node, body: &Value) -> String {
    let granted = post(&node.socket, "/v1/leases", &body.to_string()).expect(201);
    granted.json()["lease"].as_str().unwrap().to_owned()
}

/// Returns the validity of a lease as the manual computes it: from before the request.
fn valid_until(node: &Node, lease: &str) -> Instant {
    let asked = Instant::now();
    let lease = node.get(&format!("/v1/leases/{lease}?consistency=local")).expect(200).json();
    asked + Duration::from_millis(lease["valid_for_ms"].as_u64().unwrap())
}

fn lease_of(message: &Value) -> &str {
    message["lease"].as_str().unwrap()
}

fn queue(node: &Node, name: &str, list: &str) -> Vec<String> {
    let lock = node.get(&format!("/v1/locks/{name}")).expect(200).json();
    lock[list].as_array().unwrap().iter().map(|entry| lease_of(entry).to_owned()).collect()
}

pub fn lead(cluster: &Cluster, node: usize) {
    wait_until("the node leads", || {
        let leader = cluster.leader();
        if leader != node {
            let name = &cluster.nodes[node].name;
            quorumctl(cluster.socket(leader))
                .args(["members", "transfer-leader", name])
                .output()
                .unwrap();
        }
        (leader == node).then_some(())
    });
}

/// Starts a cluster whose first node has `preload.c` loaded, with this variable.
pub fn with_preload(variable: &str, value: impl Fn(&Path) -> PathBuf) -> Cluster {
    let mut cluster = Cluster::prepare(&Options::default());
    let value = value(cluster.directory.path());
    run_with_preload(&mut cluster, variable, &value);
    cluster
}

/// Compiles `preload.c` into this directory, and returns the library.
pub fn compile_preload(directory: &Path) -> PathBuf {
    let library = directory.join("preload.so");
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"]).arg(&library);
    assert!(
        compile
            .arg(repository("tests/daemon/locks/preload.c"))
            .arg("-ldl")
            .status()
            .unwrap()
            .success()
    );
    library
}

fn run_with_preload(cluster: &mut Cluster, variable: &str, value: &Path) {
    let library = compile_preload(cluster.directory.path());
    let mut command = quorumd();
    command.env("LD_PRELOAD", library).env(variable, value);
    cluster.nodes[0].run_as(command);
    (1..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
}

/// Checks the callers of a node that `stall` keeps from applying entries.
fn check_stalled_follower(cluster: &mut Cluster, stall: impl FnOnce(&mut Cluster)) {
    lead(cluster, 1);
    let (stalled, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let (unaffected, _) = lock(stalled, "kept", "8s", "held");
    let (revoked, held) = lock(stalled, "revoked", "8s", "held");
    let (first, _) = lock(other, "queue", "8s", "held");
    let (_blind, _) = lock(stalled, "queue", "8s", "waiting");
    let (last, _) = lock(other, "queue", "8s", "waiting");

    stall(cluster);
    let (stalled, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    ask(&other.socket, &format!("DELETE /v1/leases/{}", lease_of(&held)), &[], b"").expect(200);
    drop(first);
    let started = Instant::now();
    wait_until("the revoked holder is told", || {
        revoked.drain().iter().any(|message| message["state"] == "lost").then_some(())
    });
    last.until("state", "held");
    wait_until("the node is not ready", || (stalled.get("/readyz").status == 503).then_some(()));
    let rest = Duration::from_secs(9).saturating_sub(started.elapsed());
    wait_for(rest, "the unaffected lease outlasts its ttl");
    assert!(unaffected.drain().iter().all(|message| message["state"] != "lost"));
    assert_eq!(queue(other, "kept", "holders").len(), 1);
}

#[test]
#[ignore = "slow"]
fn a_follower_whose_fsync_hangs_extends_only_unaffected_leases() {
    if !has(&["cc"]) {
        return;
    }
    let mut cluster = with_preload("SYNC_HANGS_FILE", |directory| directory.join("hangs"));
    check_stalled_follower(&mut cluster, |cluster| {
        fs::write(cluster.directory.path().join("hangs"), "").unwrap();
        // The leader stops sending when this many appends are unacknowledged.
        for _ in 0..300 {
            cluster.nodes[1].put("k", "v");
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_follower_that_refuses_its_snapshot_extends_only_unaffected_leases() {
    if !has(&["cc"]) || !in_namespaces(&[]) {
        return;
    }
    let more = "disk: {reserve_bytes: 16MiB}\n".to_owned();
    let mut cluster = Cluster::prepare(&Options { more, ..Options::default() });
    let disk = SmallDisk::mount(cluster.nodes[0].data.clone(), "40m");
    for node in &cluster.nodes {
        configure_raft(node, "retained_entries: 30");
    }
    let hangs = cluster.directory.path().join("hangs");
    run_with_preload(&mut cluster, "SYNC_HANGS_FILE", &hangs);
    // A voter would accept the snapshot as soon as one commit takes an election timeout.
    lead(&cluster, 1);
    expect_ctl(cluster.socket(1), 0, "members demote n1 --yes");

    check_stalled_follower(&mut cluster, |cluster| {
        disk.fill(10 << 20);
        let is_low =
            || cluster.nodes[0].status().unwrap()["health"].to_string().contains("disk_full");
        wait_until("the node knows that its disk is low", || is_low().then_some(()));

        // The node falls behind the leader's log. Unlike a partition, a hung fsync lets it renew
        // its leases meanwhile, so the writes may take any time.
        fs::write(&hangs, "").unwrap();
        for _ in 0..600 {
            cluster.nodes[1].put("k", "v");
        }
        fs::remove_file(&hangs).unwrap();

        let refuses =
            || cluster.nodes[0].status().unwrap()["health"].to_string().contains("snapshot");
        wait_until("the node refuses its snapshot", || refuses().then_some(()));
    });
}

fn configure_raft(node: &Node, setting: &str) {
    let config = fs::read_to_string(&node.config).unwrap();
    fs::write(&node.config, config.replace("raft: {", &format!("raft: {{{setting}, "))).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_fsync_hangs_transfers_leadership() {
    if !has(&["cc"]) {
        return;
    }
    let cluster = with_preload("SYNC_HANGS_FILE", |directory| directory.join("hangs"));
    lead(&cluster, 0);
    fs::write(cluster.directory.path().join("hangs"), "").unwrap();
    cluster.nodes[1].put("k", "v").expect(201);
    wait_until("another node leads", || (cluster.agreed_leader(&[1, 2]) != 0).then_some(()));
    let hangs = || cluster.nodes[0].get("/readyz").text().contains("does not respond");
    wait_until("it says why it is not ready", || hangs().then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_fsync_hangs_is_not_ready_even_if_it_has_no_successor() {
    if !has(&["cc"]) {
        return;
    }
    let mut cluster = with_preload("SYNC_HANGS_FILE", |directory| directory.join("hangs"));
    lead(&cluster, 0);
    cluster.nodes[2].kill();
    let library = cluster.directory.path().join("preload.so");
    cluster.nodes[1].kill();
    let (mut command, hangs) = (quorumd(), cluster.directory.path().join("hangs"));
    command.env("LD_PRELOAD", library).env("SYNC_HANGS_FILE", &hangs);
    cluster.nodes[1].run_as(command);
    let leader = cluster.agreed_leader(&[0, 1]);
    cluster.nodes[..2].iter_mut().for_each(Node::until_ready);
    fs::write(hangs, "").unwrap();
    cluster.nodes[leader].put("k", "v").expect(504);
    let hangs = || cluster.nodes[leader].get("/readyz").text().contains("does not respond");
    wait_until("it says why it is not ready", || hangs().then_some(()));

    // No election can succeed now, and the disk is the reason.
    cluster.nodes[1 - leader].kill();
    let node = &cluster.nodes[leader];
    wait_until("it steps down", || node.status()?["leader"].is_null().then_some(()));
    let reason = node.get("/readyz").expect(503).text();
    assert!(reason.contains("does not respond"), "{reason}");
}

/// The other host may not even have applied the grant yet.
#[test]
fn a_lease_that_is_bound_on_another_host_acquires_nothing() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let (own, other) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    for _ in 0..20 {
        let lease = grant(own, &json!({"bind": "process"}));
        post(&other.socket, "/v1/locks/l", &json!({"lease": lease}).to_string()).expect(503);
    }
    assert_eq!(queue(own, "l", "holders"), [""; 0]);
}

#[test]
fn a_late_disconnect_releases_no_lock_that_was_acquired_through_another_node() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let [paused, second] = cluster.others(leader).map(|node| &cluster.nodes[node]);
    let leader = &cluster.nodes[leader];
    let (first, _) = lock(leader, "l", "60s", "held");
    let lease = grant(paused, &json!({"ttl": "60s"}));
    let body = json!({"lease": lease}).to_string();
    let waiting = send(&paused.socket, &request("POST /v1/locks/l", &[], body.as_bytes())).unwrap();
    let waits = || paused.get("/v1/locks/l").json()["waiters"][0]["lease"] == lease.as_str();
    wait_until("the caller waits", || waits().then_some(()));
    // Shows when the paused daemon has dealt with its closed connections.
    let (witness, _) = lock(paused, "witness", "60s", "held");

    paused.signal(Signal::STOP);
    drop((waiting, witness, first));
    post(&second.socket, "/v1/locks/l", &body).expect(200);
    paused.signal(Signal::CONT);
    wait_until("the disconnects are applied", || {
        queue(paused, "witness", "holders").is_empty().then_some(())
    });
    paused.put("after", "them").expect(201);
    assert_eq!(queue(leader, "l", "holders"), [lease]);
}

/// Ends the daemon of a holder that goes on working, and starts it again at once.
fn check_restart(end: impl FnOnce(&mut Node)) {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [restarted, _] = cluster.others(leader);
    let (_holder, held) = lock(&cluster.nodes[restarted], "l", "10s", "held");
    let (_former, _) = lock(&cluster.nodes[restarted], "l", "1h", "waiting");
    let (next, _) = lock(&cluster.nodes[leader], "l", "10s", "waiting");
    let valid_until = valid_until(&cluster.nodes[restarted], lease_of(&held));
    end(&mut cluster.nodes[restarted]);
    cluster.restart_node(restarted);
    let (held_at, _) = next.until("state", "held");
    assert!(held_at >= valid_until, "two holders for {:?}", valid_until - held_at);
    let lock = cluster.nodes[leader].get("/v1/locks/l").json();
    assert!(lock["history"].to_string().contains("restarted"), "{lock:#}");
}

#[test]
#[ignore = "slow"]
fn a_killed_daemon_leaves_its_locks_for_as_long_as_it_has_reported() {
    check_restart(Node::kill);
}

#[test]
#[ignore = "slow"]
fn a_stopped_daemon_leaves_the_locks_of_open_connections_for_as_long_as_it_has_reported() {
    check_restart(|node| assert!(node.stop().success()));
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_clock_is_slewed_ends_no_lease_early() {
    if !has(&["cc"]) {
        return;
    }
    let cluster = with_preload("SLEW_PERCENT", |_| "10".into());
    lead(&cluster, 0);
    let holder = &cluster.nodes[1];
    let lease = grant(holder, &json!({"ttl": "12s"}));
    post(&holder.socket, "/v1/locks/l", &json!({"lease": lease}).to_string()).expect(200);
    let valid_until = valid_until(holder, &lease);
    let (next, _) = lock(&cluster.nodes[2], "l", "10s", "waiting");
    let (held_at, _) = next.until("state", "held");
    assert!(held_at >= valid_until, "two holders for {:?}", valid_until - held_at);
}

/// Lets a holder and a waiter, both bound to this process, lose their leases without a majority.
fn check_lost_by_processes(meanwhile: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start();
    let node = &cluster.nodes[0];
    let body = json!({"bind": "process", "ttl": "2s"}).to_string();
    let held = post(&node.socket, "/v1/locks/l", &body).expect(200).json();
    let events = format!("GET /v1/leases/{}/events", lease_of(&held));
    let events = Stream::open(&node.socket, &events, &[], b"");
    let socket = node.socket.clone();
    let waiter = thread::spawn(move || post(&socket, "/v1/locks/l", &body));
    wait_until("the second one waits", || (queue(node, "l", "waiters").len() == 1).then_some(()));

    (1..3).for_each(|node| cluster.nodes[node].signal(Signal::STOP));
    events.until("state", "lost");
    assert_eq!(waiter.join().unwrap().expect(404).code(), "lease_not_found");
    meanwhile(&mut cluster);
    (1..3).for_each(|node| cluster.nodes[node].signal(Signal::CONT));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    wait_until("nobody holds", || {
        let lock = cluster.nodes[0].get("/v1/locks/l");
        (lock.status == 200 && lock.json()["holders"] == json!([])).then_some(())
    });
}

#[test]
fn a_process_that_was_told_that_its_lease_is_lost_blocks_nobody() {
    check_lost_by_processes(|_| {});
}

#[test]
fn a_restarted_daemon_adopts_no_lease_that_was_lost() {
    check_lost_by_processes(|cluster| {
        let recorded = cluster.nodes[0].data.join("lost_leases");
        wait_until("the loss is recorded", || recorded.exists().then_some(()));
        cluster.nodes[0].kill();
        cluster.run(0);
    });
}

#[test]
#[ignore = "slow"]
fn locks_move_while_the_remaining_voters_are_below_their_disk_reserve() {
    if !in_namespaces(&[]) {
        return;
    }
    let more = "disk: {reserve_bytes: 16MiB}\n".to_owned();
    let mut cluster = Cluster::prepare(&Options { more, ..Options::default() });
    let disks = [1, 2].map(|node| SmallDisk::mount(cluster.nodes[node].data.clone(), "40m"));
    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    cluster.nodes[0].put("k", "v").expect(201);
    let _holder = lock(&cluster.nodes[0], "l", "2s", "held");
    let (next, _) = lock(&cluster.nodes[1], "l", "10s", "waiting");
    for (disk, node) in disks.iter().zip(&cluster.nodes[1..]) {
        disk.fill(10 << 20);
        let is_low = || node.status().unwrap()["health"].to_string().contains("disk_full");
        wait_until("the node knows it", || is_low().then_some(()));
    }

    cluster.nodes[0].kill();
    next.until("state", "held");
    let node = &cluster.nodes[2];
    node.put("more", "data").expect(503);
    ask(&node.socket, "DELETE /v1/kv/k", &[], b"").expect(200);
    drop(next);
    lock(node, "l", "10s", "held");
    let job = quorumctl(&node.socket).args(["once", "j", "--every", "1d", "--", "true"]).output();
    assert!(job.as_ref().unwrap().status.success(), "a job must record its run: {job:?}");
}

#[test]
#[ignore = "slow"]
fn elections_do_not_restart_the_count_of_a_lease() {
    let mut cluster = Cluster::start();
    let lease = grant(&cluster.nodes[0], &json!({"ttl": "6s"}));
    // Four terms of 2.5 s outlast the lease, but none does by itself.
    for round in 0..4 {
        wait_for(Duration::from_millis(2_500), "the leader's term lasts");
        let leader = cluster.leader();
        if cluster.nodes[leader].get(&format!("/v1/leases/{lease}")).status == 404 {
            return;
        }
        if round % 2 == 0 {
            lead(&cluster, (leader + 1) % 3);
        } else {
            cluster.nodes[leader].kill();
            cluster.agreed_leader(&cluster.others(leader));
            cluster.restart_node(leader);
        }
    }
    panic!("the lease is still alive");
}
