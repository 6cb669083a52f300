//! Unpacks the data of earlier versions from `archives/`. Never change an archive: no program can
//! write its format again. The keys, secrets and tokens in the archives protect nothing.

use std::fs;
use std::process::Command;

use quorumd::engine::wire::FORMAT;
use quorumd::server::pki::Authority;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::harness::{Cluster, Node, certify, has, in_namespaces};
use crate::support::harness::{repository, test_directory, wait_until};

/// Returns true if the test runs in its own network namespace, as [`in_namespaces`] does. The
/// stored logs name the ports of the members, and root as the user.
pub fn in_own_network() -> bool {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return false;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    true
}

/// Returns a new directory with the files of an archive.
pub fn unpack(archive: &str) -> TempDir {
    let directory = test_directory();
    let file = repository(&format!("tests/daemon/cluster/upgrade/archives/{archive}.tar.gz"));
    let status = Command::new("tar").arg("xzf").arg(file).current_dir(&directory).status();
    assert!(status.unwrap().success());
    directory
}

/// Prepares the nodes `n1`, `n2` and so on, whose configurations and data directories are in an
/// archive. They get new certificates, because stored ones would expire.
pub fn unpack_cluster(archive: &str) -> Cluster {
    let (directory, authority) = (unpack(archive), Authority::create("dev").unwrap());
    let names = (1..).map(|number| format!("n{number}"));
    let nodes = names.take_while(|name| directory.path().join(name).exists()).map(|name| {
        let mut node = Node::new(&name, &directory.path().join(&name));
        node.config = node.home.join("quorumd.yaml");
        node.socket = node.home.join("quorumd.sock");
        fs::create_dir(node.home.join("tls")).unwrap();
        certify(&authority, &name, &node.home.join("tls"), "");
        node
    });
    Cluster { nodes: nodes.collect(), authority, network: None, directory }
}

/// Starts all nodes of an archive, and waits until they write the newest format.
pub fn start_cluster(archive: &str) -> Cluster {
    let mut cluster = unpack_cluster(archive);
    (0..cluster.nodes.len()).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(until_upgraded);
    cluster
}

/// Waits until a node is ready, and writes the newest format.
pub fn until_upgraded(node: &mut Node) {
    node.until_ready();
    wait_until("the format rises", || (node.status()?["format"] == FORMAT).then_some(()));
}

/// Checks that all nodes still give the responses in `answers.json`, which the version that wrote
/// the archive gave for these targets. Returns the content of the file.
pub fn check_responses(cluster: &Cluster) -> Value {
    // The files may contain the host lease of a node's last boot, which its next boot revokes.
    wait_until("the host leases of the last boot have ended", || {
        let leases = cluster.nodes[0].get("/v1/leases").expect(200).json();
        leases["leases"].as_array()?.iter().all(|lease| lease["bind"] != "node").then_some(())
    });

    let file = fs::read(cluster.directory.path().join("answers.json")).unwrap();
    let responses: Value = serde_json::from_slice(&file).unwrap();
    let targets = responses.as_object().unwrap().iter().filter(|(name, _)| name.starts_with('/'));
    for (target, before) in targets {
        for node in &cluster.nodes {
            assert_contains(&node.get(target).expect(200).json(), before, target);
        }
    }
    responses
}

/// Checks that `now` equals `before`, except that its objects may have more fields.
fn assert_contains(now: &Value, before: &Value, path: &str) {
    match (now, before) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, before) in fields {
                assert_contains(&now[name], before, &format!("{path} {name}"));
            }
        }
        (Value::Array(now), Value::Array(before)) => {
            assert_eq!(now.len(), before.len(), "{path}");
            now.iter().zip(before).for_each(|(now, before)| assert_contains(now, before, path));
        }
        _ => assert_eq!(now, before, "{path}"),
    }
}
