//! Tests that a daemon refuses a data directory that is missing, too old or not its own. It reports
//! what to do. The other nodes continue, and no data is lost. A directory that a power cut has
//! left behind is not refused.

use std::fs;
use std::path::Path;

use crate::setup::join::hosts::until_problem;
use crate::support::harness::{
    CLUSTER, Cluster, Node, Options, expect_ctl, mark_as_new, quorumd, wait_until,
};

/// The exit code if the data directory is in use or belongs to another node.
const DATA_DIRECTORY: Option<i32> = Some(3);
const FAILED: Option<i32> = Some(1);
/// The sector of the disks whose power fails.
const SECTOR_BYTES: usize = 4096;

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

fn replace_data(node: &Node, with: &Path) {
    fs::remove_dir_all(&node.data).unwrap();
    copy(with, &node.data);
}

/// Starts a node twice with a data directory that `change` has replaced. The node must refuse to
/// start, with this status and these reasons. Then restores the directory, and checks that the node
/// catches up.
#[track_caller]
fn refused(
    cluster: &mut Cluster,
    node: usize,
    (status, reasons): (Option<i32>, &[&str]),
    change: impl Fn(&Node),
) {
    let others = cluster.others(node);
    cluster.nodes[others[0]].put("before", "x");
    let good = cluster.directory.path().join("good");
    cluster.nodes[node].stop();
    copy(&cluster.nodes[node].data, &good);
    change(&cluster.nodes[node]);
    for attempt in 0..2 {
        let (code, said) = cluster.run_until_refused(node);
        assert_eq!(code, status, "attempt {attempt}: {said}");
        let last = said.lines().last().unwrap();
        for reason in reasons {
            assert!(last.contains(reason), "{reason:?} is missing: {last}");
        }
    }
    cluster.agreed_leader(&others);
    cluster.nodes[others[1]].put("meanwhile", "x");
    replace_data(&cluster.nodes[node], &good);
    fs::remove_dir_all(&good).unwrap();
    cluster.restart_node(node);
    cluster.nodes[node].get("/v1/kv/before").expect(200);
    cluster.nodes[node].get("/v1/kv/meanwhile").expect(200);
    cluster.until_states_agree();
}

#[test]
fn a_node_with_a_wiped_directory_waits_to_be_replaced() {
    let mut cluster = Cluster::start();
    for node in [cluster.leader(), cluster.others(cluster.leader())[0]] {
        let others = cluster.others(node);
        cluster.nodes[others[0]].put("before", "x");
        let good = cluster.directory.path().join("good");
        cluster.nodes[node].stop();
        copy(&cluster.nodes[node].data, &good);
        fs::remove_dir_all(&cluster.nodes[node].data).unwrap();
        cluster.run(node);
        let status = wait_until("the node reports that it waits to be added", || {
            cluster.nodes[node].status().filter(|status| status["state"] == "waiting_to_be_added")
        });
        let command = format!("quorumctl members replace {}", cluster.nodes[node].name);
        let detail = status["health"][0]["detail"].as_str().unwrap();
        assert!(detail.contains(&command), "{detail}");
        assert_eq!(cluster.nodes[node].get("/readyz").expect(503).code(), "not_ready");
        assert_eq!(cluster.nodes[node].get("/healthz").status, 200);
        let refused =
            crate::support::http::put(cluster.socket(node), "/v1/kv/x", "v").expect(503).json();
        assert_eq!(refused["applied"], "no", "{refused}");
        // The node does not take part in the cluster. The others continue, and accept the node when
        // it has its own directory again.
        cluster.agreed_leader(&others);
        cluster.nodes[others[1]].put("meanwhile", "x");
        cluster.nodes[node].stop();
        replace_data(&cluster.nodes[node], &good);
        fs::remove_dir_all(&good).unwrap();
        cluster.restart_node(node);
        cluster.nodes[node].get("/v1/kv/meanwhile").expect(200);
        cluster.until_states_agree();
    }
}

/// Deletes all that the node has stored.
fn rebuild(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
    fs::remove_file(node.home.join(format!("{}.member", node.name))).unwrap();
}

#[test]
fn former_members_take_no_part_in_the_founding_of_another_cluster() {
    let mut cluster = Cluster::start();
    for node in &mut cluster.nodes[..2] {
        rebuild(node);
        mark_as_new(CLUSTER, &node.name, &node.home.join("node.crt"));
    }
    cluster.nodes[2].kill();
    fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
    cluster.run(2);
    cluster.nodes[2].until_waiting();
    cluster.run(0);
    cluster.run(1);
    until_problem(&cluster.nodes[0], "starting", "waiting for n3");
}

#[test]
#[ignore = "slow"]
fn rebuilt_hosts_with_a_list_of_members_wait_for_an_operator() {
    for size in [1, 3] {
        let mut cluster = Cluster::with(&Options { size: Some(size), ..Options::default() });
        cluster.nodes.iter_mut().for_each(rebuild);
        (0..size).for_each(|node| cluster.run(node));
        for node in &cluster.nodes {
            until_problem(node, "waiting_to_be_added", "quorumctl bootstrap");
        }

        // It would exit with 4 if the hosts had formed a cluster by themselves.
        expect_ctl(&cluster.nodes[size - 1].admin_socket(), 0, "bootstrap");
        cluster.nodes.iter_mut().for_each(Node::until_ready);
    }
}

#[test]
#[ignore = "slow"]
fn former_members_with_the_same_list_begin_again_on_any_voter() {
    let mut cluster = Cluster::start();
    for node in &mut cluster.nodes {
        node.kill();
        fs::remove_dir_all(&node.data).unwrap();
    }
    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter().for_each(Node::until_waiting);

    expect_ctl(&cluster.nodes[1].admin_socket(), 0, "bootstrap");
    cluster.nodes.iter_mut().for_each(Node::until_ready);
}

#[test]
fn older_copy_of_a_data_directory_is_refused() {
    let mut cluster = Cluster::start();
    let node = cluster.others(cluster.leader())[1];
    let old = cluster.directory.path().join("old");
    cluster.nodes[node].stop();
    copy(&cluster.nodes[node].data, &old);
    cluster.restart_node(node);
    for number in 0..20 {
        cluster.nodes[node].put(&format!("k{number}"), "v").expect(201);
    }
    let reasons = ["older than what the node acknowledged before", "restore the newest directory"];
    // This exit status lets systemd start the daemon again, because the peer that reports this may
    // be wrong.
    refused(&mut cluster, node, (FAILED, &reasons), |node| replace_data(node, &old));
}

#[test]
fn a_directory_of_another_cluster_or_node_is_refused() {
    let mut cluster = Cluster::start();
    let foreign = cluster.directory.path().join("foreign");
    {
        // Another cluster with the same name, whose nodes also have the same names.
        let mut other = Cluster::start();
        other.nodes[1].stop();
        copy(&other.nodes[1].data, &foreign);
    }
    let reasons = ["data directory belongs to another cluster", "quorumctl members replace"];
    refused(&mut cluster, 1, (DATA_DIRECTORY, &reasons), |node| replace_data(node, &foreign));
    let reasons = ["belongs to node n2 of cluster blue", "correct `data_dir`"];
    refused(&mut cluster, 2, (DATA_DIRECTORY, &reasons), |node| replace_data(node, &foreign));
}

#[test]
fn a_second_daemon_on_the_same_directory_is_refused() {
    let cluster = Cluster::start();
    let node = &cluster.nodes[0];
    let second = quorumd().arg("run").arg("--config").arg(&node.config).output().unwrap();
    let said = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(second.status.code(), DATA_DIRECTORY, "{said}");
    let sentence =
        format!("is in use by another quorumd with process id {}: stop that", node.pid());
    assert!(said.contains(&sentence), "{said}");
    node.put("x", "the first goes on").expect(201);
}

/// A new node waits until the other members have started once. Until then it responds, but refuses
/// all requests for data.
#[test]
fn new_node_is_not_ready_until_the_other_members_start() {
    let mut cluster = Cluster::prepare(&Options::default());
    cluster.run(0);
    let socket = cluster.nodes[0].socket.clone();
    let answer = wait_until("the socket answers", || {
        crate::support::http::try_ask(&socket, "GET /v1/kv/x", &[], b"").ok()
    });
    assert_eq!((answer.status, answer.code().as_str()), (503, "not_ready"));
    let write = crate::support::http::put(&socket, "/v1/kv/x", "v").expect(503).json();
    assert_eq!((&write["code"], &write["applied"]), (&"not_ready".into(), &"no".into()));
    assert_eq!(crate::support::http::get(&socket, "/healthz").status, 200);
    assert_eq!(crate::support::http::get(&socket, "/readyz").status, 503);
    assert_eq!(cluster.nodes[0].stop().code(), Some(0));
    for node in 0..3 {
        cluster.run(node);
    }
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    cluster.nodes[0].get("/v1/kv/x").expect(404);
}

/// Finds the sectors of `raft.log` that a write changes. Then returns the files to the moment
/// before that write, with garbage in these sectors.
#[test]
fn a_power_cut_that_garbles_the_sector_of_a_log_write_loses_no_earlier_write() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let [log, state] = ["raft.log", "state.redb"].map(|file| cluster.nodes[0].data.join(file));
    let mut keys = Vec::new();
    for writes in 1..=5 {
        let node = &mut cluster.nodes[0];
        for _ in 0..writes {
            let key = format!("k{}", keys.len());
            node.put(&key, &key).expect(201);
            keys.push(key);
        }
        let (state_before, mut garbled) = (fs::read(&state).unwrap(), fs::read(&log).unwrap());
        node.put("interrupted", "x").expect(201);
        node.kill();
        let written = fs::read(&log).unwrap();
        assert!(written != garbled, "the write has not changed the log");
        garbled.resize(written.len(), 0);
        let sectors = garbled.chunks_mut(SECTOR_BYTES).zip(written.chunks(SECTOR_BYTES));
        sectors.filter(|(before, after)| before != after).for_each(|(sector, _)| sector.fill(0xa5));
        fs::write(&log, garbled).unwrap();
        fs::write(&state, state_before).unwrap();

        cluster.restart_node(0);
        for key in &keys {
            assert_eq!(&cluster.nodes[0].get(&format!("/v1/kv/{key}")).expect(200).text(), key);
        }
        cluster.nodes[0].get("/v1/kv/interrupted").expect(404);
    }
}

/// Every save and every start writes the first sector of `state.redb`.
#[test]
fn a_power_cut_that_garbles_the_head_of_the_state_on_all_nodes_loses_no_write() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].put("color", "blue").expect(201);
    for node in &mut cluster.nodes {
        node.kill();
        let path = node.data.join("state.redb");
        let mut content = fs::read(&path).unwrap();
        content[..SECTOR_BYTES].fill(0xa5);
        fs::write(path, content).unwrap();
    }
    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    assert_eq!(cluster.nodes[2].get("/v1/kv/color").expect(200).text(), "blue");
    cluster.until_states_agree();
}
