//! Tests nodes that are killed: acknowledged writes are kept and applied once, and the other nodes
//! continue.

use quorumd::base::Rng;
use rustix::process::Signal;

use crate::support::harness::{Cluster, Node};
use crate::support::workload::Load;

/// Returns a random number generator and prints its seed. `QUORUMD_TEST_SEED` sets the seed.
pub fn random() -> Rng {
    let given = std::env::var("QUORUMD_TEST_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = given.unwrap_or(u64::from(std::process::id()));
    eprintln!("QUORUMD_TEST_SEED={seed}");
    Rng::new(seed)
}

/// Kills nodes at random moments under load, the leader first. No acknowledged write is lost, no
/// write is applied twice, and the other two nodes accept writes. The killed node catches up after
/// its restart.
#[test]
fn killing_single_nodes_loses_and_repeats_no_write() {
    let mut rng = random();
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.sockets(), 2);
    for round in 0..4 {
        load.until_more(rng.between(20, 200));
        let victim = match round {
            0 | 2 => cluster.leader(),
            _ => usize::try_from(rng.between(0, 2)).unwrap(),
        };
        cluster.nodes[victim].kill();
        load.until_more_by(&cluster.others(victim), 10);
        cluster.restart_node(victim);
        load.until_more_by(&[victim], 10);
    }
    let results = load.end();
    let status = cluster.until_states_agree();
    for node in &cluster.nodes {
        results.verify(&node.socket);
    }
    eprintln!(
        "revision {}; {} unknown, {} unavailable, {} conflicts",
        status["revision"], results.unknown, results.unavailable, results.conflicts
    );
}

/// Kills all nodes at once during writes, twice. After the restart every acknowledged write exists,
/// and was applied once.
#[test]
fn killing_all_nodes_loses_and_repeats_no_write() {
    let mut rng = random();
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.sockets(), 2);
    for _ in 0..2 {
        load.until_more(rng.between(50, 300));
        cluster.nodes.iter().for_each(|node| node.signal(Signal::KILL));
        cluster.nodes.iter_mut().for_each(Node::kill);
        for node in 0..3 {
            cluster.run(node);
        }
        cluster.nodes.iter_mut().for_each(Node::until_ready);
        load.until_more_by(&[0, 1, 2], 10);
    }
    let results = load.end();
    cluster.until_states_agree();
    for node in &cluster.nodes {
        results.verify(&node.socket);
    }
}

/// A leader that is stopped with SIGTERM under load exits with status 0, and no write is lost.
#[test]
fn leader_that_is_stopped_under_load_exits_cleanly() {
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.sockets(), 1);
    load.until_more(50);
    let leader = cluster.leader();
    let status = cluster.nodes[leader].stop();
    assert_eq!(status.code(), Some(0), "{}", cluster.nodes[leader].log());
    load.until_more_by(&cluster.others(leader), 10);
    cluster.restart_node(leader);
    let results = load.end();
    cluster.until_states_agree();
    results.verify(cluster.socket(leader));
}

/// A node that was down while others wrote is ready only after it has caught up.
#[test]
fn restarted_node_is_ready_only_after_it_has_caught_up() {
    let mut cluster = Cluster::start();
    let away = cluster.others(cluster.leader())[0];
    cluster.nodes[away].kill();
    let [writer, _] = cluster.others(away);
    let mut last = 0;
    for number in 0..200 {
        let answer = cluster.nodes[writer].put(&format!("k{number}"), "v").expect(201);
        last = answer.number("quorumd-revision");
    }
    cluster.restart_node(away);
    // Local reads of a ready node include everything that was committed when the node started.
    let listed = cluster.nodes[away].get("/v1/kv?prefix=k&count_only=true&consistency=local");
    assert_eq!(listed.json()["count"], 200);
    let equal = cluster.until_states_agree();
    assert!(equal["revision"].as_u64() >= Some(last), "{equal:#}");
}
