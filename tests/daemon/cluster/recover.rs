//! Tests `quorumd recover`. After the quorum is lost for good, one node continues alone as a new
//! cluster. An operator has to request this while the daemon is stopped.

use std::fs;
use std::path::Path;
use std::process::Output;

use serde_json::Value;

use crate::support::harness::{Cluster, Node, quorumctl, quorumd, wait_until};
use crate::support::http::Stream;

/// Exit codes of `quorumd`.
const CLEAN: Option<i32> = Some(0);
const OTHER: Option<i32> = Some(1);
const USAGE: Option<i32> = Some(2);
const DATA_DIRECTORY: Option<i32> = Some(3);

/// Runs `quorumd recover` until it ends. Returns its exit code, and its output with its errors.
fn recover(node: &Node, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = quorumd();
    command.arg("recover").args(arguments).arg("--config").arg(&node.config);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (status.code(), text(stdout) + &text(stderr))
}

/// Returns the value of a line in the output of `--inspect`.
#[track_caller]
fn inspected_value<'a>(said: &'a str, name: &str) -> &'a str {
    let line = said.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_else(|| panic!("no line {name:?}: {said}")).trim()
}

fn bytes_of(directory: &Path) -> Vec<Vec<u8>> {
    ["raft.log", "state.redb"].map(|file| fs::read(directory.join(file)).unwrap()).into()
}

fn epoch(node: &Node) -> u64 {
    node.status().unwrap()["epoch"].as_u64().unwrap()
}

#[test]
fn survivor_continues_as_a_new_cluster_that_refuses_old_nodes() {
    let mut cluster = Cluster::start();
    for number in 0..10 {
        cluster.nodes[number % 3].put(&format!("k{number}"), "v").expect(201);
    }
    let before = cluster.until_states_agree();
    let old_epoch = before["epoch"].as_u64().unwrap();
    let old_identity = before["cluster_id"].clone();

    // `quorumd recover` refuses a data directory that a running daemon uses.
    for arguments in [&["--force-new-cluster", "--yes"][..], &["--inspect"]] {
        let (code, said) = recover(&cluster.nodes[0], arguments);
        assert_eq!(code, DATA_DIRECTORY, "{said}");
        assert!(said.contains("in use"), "{said}");
    }
    let survivor = cluster.leader();
    let [old, gone] = cluster.others(survivor);
    cluster.nodes[gone].kill();
    fs::remove_dir_all(&cluster.nodes[gone].data).unwrap();
    cluster.nodes[old].kill();
    cluster.nodes[survivor].kill();
    let node = &cluster.nodes[survivor];
    let untouched = bytes_of(&node.data);
    let (code, said) = recover(node, &["--force-new-cluster"]);
    assert_eq!(code, USAGE, "{said}");
    assert!(said.contains("nothing was changed"), "{said}");
    assert!(recover(node, &[]).0 == USAGE, "a command without an option must be refused");

    let (code, said) = recover(node, &["--inspect"]);
    assert_eq!(code, CLEAN, "{said}");
    assert!(said.contains("Nothing was changed"), "{said}");
    let (last, term) = (inspected_value(&said, "last entry").to_owned(), before["term"].clone());
    assert!(last.starts_with(&format!("term {term}, index ")), "{said}");
    assert!(inspected_value(&said, "role").starts_with("voter; voters: n1 n2 n3"), "{said}");
    let state = format!("revision {} of epoch {old_epoch}, 10 keys,", before["revision"]);
    assert!(inspected_value(&said, "state").starts_with(&state), "{said}");
    assert_eq!(recover(node, &["--inspect"]), (code, said), "`--inspect` must change nothing");
    let (_, other) = recover(&cluster.nodes[old], &["--inspect"]);
    assert!(inspected_value(&other, "node").starts_with(&cluster.nodes[old].name), "{other}");

    let (code, said) = recover(node, &["--force-new-cluster", "--yes"]);
    assert_eq!(code, CLEAN, "{said}");
    for sentence in ["May be lost", &last, "Kept: everything up to", "remove the data directories"]
    {
        assert!(said.contains(sentence), "{sentence:?} is missing: {said}");
    }
    assert_ne!(bytes_of(&node.data), untouched);
    let (code, said) = recover(node, &["--force-new-cluster", "--yes"]);
    assert_eq!(code, OTHER, "{said}");
    assert!(said.contains("needs no other member"), "{said}");

    cluster.restart_node(survivor);
    let node = &cluster.nodes[survivor];
    for number in 0..10 {
        node.get(&format!("/v1/kv/k{number}")).expect(200);
    }
    let after = node.put("after", "v").expect(201).number("quorumd-revision");
    assert!(epoch(node) > old_epoch);
    let members = node.status().unwrap()["members"].as_array().unwrap().len();
    assert_eq!(members, 1);
    let target = format!("/v1/watch?prefix=k&from=3&epoch={old_epoch}");
    assert_eq!(node.get(&target).expect(410).code(), "compacted");
    let target = format!("/v1/watch?prefix=k&from={after}&epoch={}", epoch(node));
    let watch = Stream::open(&node.socket, &format!("GET {target}"), &[], b"");
    watch.until("type", "synced");

    // An old node is started by accident, with all its data. It must not disturb the new cluster.
    cluster.run(old);
    let refused = wait_until("the old node reports why it has no peers", || {
        let status = cluster.nodes[old].status()?;
        let links = status["health"].to_string() + &status["links"].to_string();
        let log = cluster.nodes[old].log();
        (links + &log).contains("belongs to another cluster").then_some(status)
    });
    assert_eq!(refused["cluster_id"], old_identity);
    assert_eq!(refused["leader"], Value::Null);
    let (code, _) = recover(&cluster.nodes[survivor], &["--inspect"]);
    assert_eq!(code, DATA_DIRECTORY, "the survivor still runs");
    cluster.nodes[survivor].put("meanwhile", "v").expect(201);
    assert_eq!(cluster.nodes[old].stop().code(), CLEAN);
    // The wiped node does not join by itself either.
    cluster.run(gone);
    cluster.nodes[survivor].put("and-then", "v").expect(201);
    assert_eq!(cluster.nodes[survivor].stop().code(), CLEAN);
    cluster.restart_node(survivor);
    cluster.nodes[survivor].get("/v1/kv/meanwhile").expect(200);
    add_old_nodes(&mut cluster, survivor, [old, gone]);
}

/// Wipes the other old node as well, and adds both to the new cluster. Then it has three voters
/// with all the data.
fn add_old_nodes(cluster: &mut Cluster, survivor: usize, [old, gone]: [usize; 2]) {
    fs::remove_dir_all(&cluster.nodes[old].data).unwrap();
    cluster.run(old);
    // A node can be added only if it is reachable.
    for blank in [old, gone] {
        cluster.nodes[blank].until_waiting();
    }
    let at = |node: usize| {
        let node = &cluster.nodes[node];
        format!("{}={}", node.name, node.port.address)
    };
    let mut command = quorumctl(&cluster.nodes[survivor].socket);
    command.args(["members", "add", &at(old), &at(gone), "--voter"]);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(status.success(), "{}{}", text(&stdout), text(&stderr));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    let state = cluster.until_states_agree();
    let members = state["members"].as_array().unwrap();
    assert!(
        members.len() == 3 && members.iter().all(|member| member["role"] == "voter"),
        "{state}"
    );
    // The two added nodes are a quorum that has all the data.
    cluster.nodes[survivor].kill();
    cluster.agreed_leader(&[old, gone]);
    cluster.nodes[gone].put("grown", "v").expect(201);
    for key in ["k0", "k9", "after", "meanwhile"] {
        cluster.nodes[old].get(&format!("/v1/kv/{key}")).expect(200);
    }
}

/// The two other nodes keep running, as a quorum of the old cluster. The new cluster ignores them.
#[test]
fn quorum_of_old_nodes_does_not_affect_the_new_cluster() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].put("before", "v").expect(201);
    cluster.until_states_agree();
    cluster.nodes[2].kill();
    let old = cluster.agreed_leader(&[0, 1]);
    let (code, said) = recover(&cluster.nodes[2], &["--force-new-cluster", "--yes"]);
    assert_eq!(code, CLEAN, "{said}");
    cluster.restart_node(2);
    cluster.nodes[old].put("old", "v").expect(201);
    cluster.nodes[2].put("new", "v").expect(201);
    for node in [0, 1] {
        let log = || cluster.nodes[node].log();
        wait_until("the old node logs why the survivor refuses it", || {
            log().contains("another cluster").then_some(())
        });
    }
    cluster.nodes[2].get("/v1/kv/old").expect(404);
    cluster.nodes[old].get("/v1/kv/new").expect(404);
    assert_eq!(cluster.nodes[2].stop().code(), CLEAN, "{}", cluster.nodes[2].log());
}
