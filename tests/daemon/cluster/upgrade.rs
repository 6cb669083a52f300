//! Tests a rolling upgrade to a version with a new format, and the way back.
//!
//! A debug build reads from `QUORUMD_FORMAT` which formats it can read. So one program plays both
//! versions. The submodules test the data that earlier versions have stored.

mod archive;
mod floor;
mod stored;

use quorumd::engine::wire::FORMAT;
use serde_json::Value;

use crate::support::harness::{Cluster, Node, Options, Process, quorumctl, wait_until};
use crate::support::http::get;
use crate::support::workload::Load;

/// The format of the last release.
const RELEASED_FORMAT: u32 = 9;

/// Restarts a node with a version that can read this format, while clients write through the other
/// nodes. No write may fail.
fn install(cluster: &mut Cluster, node: usize, format: u32) {
    let sockets = cluster.others(node).map(|node| cluster.socket(node).to_owned());
    let load = Load::start(sockets.to_vec(), 2);
    load.until_more(50);
    assert_eq!(cluster.nodes[node].stop().code(), Some(0));
    load.until_more(50);
    cluster.nodes[node].format = format;
    cluster.restart_node(node);
    load.until_more(50);
    let results = load.end();
    assert_eq!((results.unavailable, results.unknown), (0, 0), "a write failed");
}

fn formats(cluster: &Cluster) -> Vec<Value> {
    cluster.nodes.iter().map(|node| node.status().unwrap()["format"].clone()).collect()
}

#[test]
fn rolling_upgrade_fails_no_write_and_loses_no_lease() {
    let mut cluster = Cluster::prepare(&Options::default());
    for node in 0..3 {
        cluster.nodes[node].format = RELEASED_FORMAT;
        cluster.run(node);
    }
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    let mut command = quorumctl(cluster.socket(0));
    let _holder = Process::spawn(command.args(["lock", "nightly", "--", "sleep", "600"]));
    let token = |cluster: &Cluster| {
        let lock = get(cluster.socket(2), "/v1/locks/nightly").expect(200).json();
        lock["holders"][0]["token"].as_u64()
    };
    let held = wait_until("the lock is held", || token(&cluster));

    // One host returns to the old version, and is upgraded again.
    for (node, format) in [(0, FORMAT), (1, FORMAT), (0, RELEASED_FORMAT), (0, FORMAT)] {
        install(&mut cluster, node, format);
        assert_eq!(
            formats(&cluster),
            [RELEASED_FORMAT; 3],
            "written before all members can read it"
        );
    }
    install(&mut cluster, 2, FORMAT);
    wait_until("the members write in the new format", || {
        (formats(&cluster) == [FORMAT; 3]).then_some(())
    });
    assert_eq!(token(&cluster), Some(held), "the upgrade has ended a lease");

    assert_eq!(cluster.nodes[1].stop().code(), Some(0));
    cluster.nodes[1].format = RELEASED_FORMAT;
    let (_, log) = cluster.run_until_refused(1);
    assert!(log.contains("install the version of the other members"), "{log}");
    cluster.nodes[1].format = FORMAT;
    cluster.restart_node(1);
    cluster.until_states_agree();
}
