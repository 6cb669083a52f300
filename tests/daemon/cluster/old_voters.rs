//! Tests that the voters of a cluster stop when they learn that `quorumd recover` has replaced it,
//! and that neither a mistaken `recover` nor a recovered copy stops them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use crate::setup::join::hosts::{problem, said, until_problem};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::clock;
use crate::support::harness::{
    Cluster, Node, Options, expect_ctl, has, quorumd, wait_for, wait_until,
};
use crate::support::http::{post, put};

/// Time for two rounds of the voters' probes.
const PROBES: Duration = Duration::from_secs(5);

fn recover_with(mut command: Command, node: &Node) {
    command.args(["recover", "--force-new-cluster", "--yes", "--config"]).arg(&node.config);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", said(&output));
}

fn recover(node: &Node) {
    recover_with(quorumd(), node);
}

/// Starts a new node, and adds it as a learner. Returns its index.
fn add_learner(cluster: &mut Cluster) -> usize {
    let learner = cluster.start_new_node();
    let Node { name, port, .. } = &cluster.nodes[learner];
    expect_ctl(cluster.socket(0), 0, &format!("members add {name}={}", port.address));
    cluster.nodes[learner].until_ready();
    learner
}

/// Returns the target that renews a new lease.
fn grant_lease(socket: &Path) -> String {
    let lease = post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).expect(201).json();
    let keepalive = format!("/v1/leases/{}/keepalive?timeout=1s", lease["lease"].as_str().unwrap());
    post(socket, &keepalive, "").expect(200);
    keepalive
}

#[track_caller]
fn until_stopped(node: &Node) {
    until_problem(node, "cluster_replaced", "has replaced this cluster");
    wait_until("the voter has no leader", || node.status()?["leader"].is_null().then_some(()));
}

#[track_caller]
fn assert_refuses(socket: &Path, keepalive: &str) {
    for response in [
        post(socket, "/v1/locks/free?for=1h&timeout=1s", ""),
        post(socket, keepalive, ""),
        put(socket, "/v1/kv/color?timeout=1s", "red"),
    ] {
        assert!(response.status >= 503, "{socket:?}: {} {}", response.status, response.text());
    }
}

/// Checks that the `voters` go on beside the `recovered` node, and that this one pages.
#[track_caller]
fn assert_only_pages(cluster: &Cluster, recovered: usize, voters: &[usize]) {
    until_problem(&cluster.nodes[recovered], "split_brain", "two clusters serve");
    wait_for(PROBES, "the voters ask the recovered node and each other");
    for node in voters.iter().map(|voter| &cluster.nodes[*voter]) {
        assert_eq!(problem(node, "cluster_replaced"), None, "{}", node.log());
        node.put(&node.name, "serves").expect(201);
    }
}

#[test]
#[ignore = "slow"]
fn returning_voters_stop_for_good_and_keep_their_data_until_they_join_the_new_cluster() {
    let mut agents = AgentCluster::start(&[("shop", ALL)]);
    let agent = agents.agent_with("shop", "pod", &["--members", &agents.members(&[1, 2])]);
    let cluster = &mut agents.cluster;
    let learner = add_learner(cluster);
    let keepalive = grant_lease(&agent.socket);

    cluster.nodes[0].kill();
    let leader = cluster.agreed_leader(&[1, 2]);
    cluster.nodes[leader].put("color", "blue").expect(201);
    for voter in [1, 2] {
        cluster.nodes[voter].get("/v1/kv/color").expect(200);
    }
    cluster.nodes[1..=2].iter_mut().for_each(Node::kill);
    recover(&cluster.nodes[0]);
    cluster.restart_node(0);

    (1..=2).for_each(|voter| cluster.run(voter));
    cluster.nodes[1..=2].iter().for_each(until_stopped);
    post(cluster.socket(0), "/v1/locks/free?for=1h", "").expect(200);

    // The agent would find the new cluster, and the voters could hear from it again.
    cluster.nodes[0].stop();
    for socket in [cluster.socket(1), cluster.socket(2), cluster.socket(learner), &agent.socket] {
        assert_refuses(socket, &keepalive);
    }
    for voter in [1, 2] {
        cluster.nodes[voter].stop();
        cluster.run(voter);
    }
    for node in &cluster.nodes[1..=2] {
        until_stopped(node);
        assert_refuses(&node.socket, &keepalive);
    }

    let backup = cluster.directory.path().join("old.backup").display().to_string();
    let saved = expect_ctl(cluster.socket(leader), 0, &format!("backup save --local {backup}"));
    assert!(saved.contains("1 key"), "{saved}");
    let doctor = expect_ctl(cluster.socket(1), 4, "doctor");
    assert!(doctor.starts_with("n2, n3: `quorumd recover` on n1 has replaced"), "{doctor}");

    cluster.restart_node(0);
    for voter in [1, 2] {
        cluster.nodes[voter].kill();
        fs::remove_dir_all(&cluster.nodes[voter].data).unwrap();
        cluster.run(voter);
        cluster.nodes[voter].until_waiting();
    }
    let [n2, n3] = [1, 2].map(|voter| cluster.nodes[voter].port.address);
    expect_ctl(cluster.socket(0), 0, &format!("members add n2={n2} n3={n3} --voter"));
    cluster.nodes[2].until_ready();
    cluster.nodes[2].put("color", "green").expect(201);
}

#[test]
#[ignore = "slow"]
fn voters_that_serve_before_they_learn_of_it_stop_too_and_an_operator_can_undo_that() {
    let mut cluster = Cluster::start();
    let keepalive = grant_lease(cluster.socket(1));
    cluster.nodes.iter_mut().for_each(Node::kill);
    recover(&cluster.nodes[0]);
    cluster.restart_node(0);

    // The outage must outlast a `recover` that nobody confirms, and further restarts.
    for node in &cluster.nodes[1..] {
        let mut declined = quorumd();
        declined.args(["recover", "--force-new-cluster", "--config"]).arg(&node.config);
        let output = declined.output().unwrap();
        assert!(said(&output).contains("confirm with --yes"), "{}", said(&output));
    }
    for key in ["first", "second"] {
        cluster.nodes.iter_mut().for_each(Node::kill);
        (1..=2).for_each(|voter| cluster.run(voter));
        cluster.nodes[1..].iter_mut().for_each(Node::until_ready);
        cluster.nodes[1].put(key, "kept").expect(201);
    }
    cluster.restart_node(0);
    for node in &cluster.nodes[1..] {
        until_stopped(node);
        assert_refuses(&node.socket, &keepalive);
    }
    wait_until("the page ends", || {
        problem(&cluster.nodes[0], "split_brain").is_none().then_some(())
    });

    cluster.nodes.iter_mut().for_each(Node::kill);
    for voter in [1, 2] {
        fs::remove_file(cluster.nodes[voter].data.join("replaced")).unwrap();
        cluster.run(voter);
    }
    cluster.nodes[1..].iter_mut().for_each(Node::until_ready);
    assert_eq!(cluster.nodes[2].get("/v1/kv/second").text(), "kept");
    post(cluster.socket(1), &keepalive, "").expect(200);
}

#[test]
#[ignore = "slow"]
fn a_recovered_member_that_first_starts_after_the_old_voters_have_returned_stops_nothing() {
    let mut cluster = Cluster::start();
    cluster.nodes.iter_mut().for_each(Node::kill);
    recover(&cluster.nodes[0]);

    (1..=2).for_each(|voter| cluster.run(voter));
    cluster.nodes[1..].iter_mut().for_each(Node::until_ready);
    cluster.restart_node(0);
    assert_only_pages(&cluster, 0, &[1, 2]);
}

#[test]
#[ignore = "slow"]
fn a_paused_leader_that_needs_no_other_voter_stops_after_the_recovery_of_its_learner() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let learner = add_learner(&mut cluster);
    let keepalive = grant_lease(cluster.socket(0));

    cluster.nodes[0].signal(Signal::STOP);
    cluster.nodes[learner].kill();
    recover(&cluster.nodes[learner]);
    cluster.restart_node(learner);
    cluster.nodes[0].signal(Signal::CONT);
    until_stopped(&cluster.nodes[0]);
    assert_refuses(cluster.socket(0), &keepalive);
}

#[test]
#[ignore = "slow"]
fn a_mistaken_recover_does_not_stop_an_idle_cluster_that_restarts_with_other_clocks() {
    if !has(&["faketime"]) {
        return;
    }
    let shifted = |offset| {
        let mut command = quorumd();
        clock::shift(&mut command, offset);
        command
    };

    // In each case but the first, the clocks say that `recover` ran during the restart.
    for (of_voters, of_recover) in [("+0", "+0"), ("-60", "+0"), ("+0", "+5")] {
        let mut cluster = Cluster::prepare(&Options::default());
        for node in &mut cluster.nodes {
            node.run_as(shifted(of_voters));
        }
        cluster.nodes.iter_mut().for_each(Node::until_ready);
        cluster.nodes[0].stop();
        cluster.agreed_leader(&[1, 2]);
        recover_with(shifted(of_recover), &cluster.nodes[0]);

        cluster.nodes.iter_mut().for_each(Node::kill);
        wait_for(Duration::from_secs(6), "the voters are down");
        (0..3).for_each(|node| cluster.run(node));
        cluster.nodes.iter_mut().for_each(Node::until_ready);
        assert_only_pages(&cluster, 0, &[1, 2]);
    }
}

#[test]
#[ignore = "slow"]
fn a_voter_that_was_down_during_a_mistaken_recover_serves_again() {
    let mut cluster = Cluster::with(&Options { size: Some(5), ..Options::default() });
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.agreed_leader(&[2, 3, 4]);
    recover(&cluster.nodes[0]);
    cluster.restart_node(0);
    cluster.restart_node(1);
    assert_only_pages(&cluster, 0, &[1, 2, 3, 4]);
}

#[test]
#[ignore = "slow"]
fn a_copy_that_was_recovered_during_an_outage_stops_nothing_at_the_address_of_its_original() {
    let mut cluster = Cluster::start();
    cluster.nodes.iter_mut().for_each(Node::kill);
    let data = cluster.nodes[0].data.clone();
    let [original, copy] = ["original", "copy"].map(|name| data.with_file_name(name));
    assert!(Command::new("cp").arg("-a").args([&data, &original]).status().unwrap().success());
    recover(&cluster.nodes[0]);
    cluster.restart_node(0);
    cluster.nodes[0].kill();
    fs::rename(&data, &copy).unwrap();
    fs::rename(&original, &data).unwrap();

    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    cluster.nodes[0].stop();
    fs::rename(&data, &original).unwrap();
    fs::rename(&copy, &data).unwrap();
    cluster.restart_node(0);
    assert_only_pages(&cluster, 0, &[1, 2]);
}
