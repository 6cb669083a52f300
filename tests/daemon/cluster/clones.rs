//! Tests that a daemon on a copy of a member's disk shortens no lease and does not stop the member.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use crate::setup::join::hosts::configure;
use crate::support::harness::{Cluster, Node, in_namespaces, program, wait_until};
use crate::support::http::ask;

/// Copies the files of a running node. The copy listens on another port.
fn copy_of(original: &Node) -> Node {
    let mut copy = Node::new(&original.name, &original.home.with_file_name("copy"));
    original.signal(Signal::STOP);
    let copied = Command::new("cp").arg("-a").args([&original.home, &copy.home]).status();
    original.signal(Signal::CONT);
    assert!(copied.unwrap().success());
    fs::remove_file(copy.log_path()).unwrap();

    let listen = |node: &Node| format!("listen: \"{}\"", node.port.address);
    let config = fs::read_to_string(&original.config)
        .unwrap()
        .replace(&listen(original), &listen(&copy))
        .replace(original.data.to_str().unwrap(), copy.data.to_str().unwrap());
    copy.config = copy.home.join("quorumd.yaml");
    fs::write(&copy.config, config).unwrap();
    copy
}

/// Starts a daemon that sees another boot id of the kernel.
fn boot(node: &mut Node) {
    let script = "cat /proc/sys/kernel/random/uuid >boot_id && \
                  mount --bind boot_id /proc/sys/kernel/random/boot_id && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script, "sh"]).arg(program("quorumd"));
    command.current_dir(&node.home).env_remove("NOTIFY_SOCKET").env_remove("QUORUMD_LOG");
    node.run_as(command);
}

/// Acquires a lock for this process, and returns the path of its lease.
fn lock(node: &Node, name: &str, ttl: &str) -> String {
    let body = format!(r#"{{"bind": "process", "ttl": "{ttl}"}}"#);
    let held = ask(&node.socket, &format!("POST /v1/locks/{name}"), &[], body.as_bytes());
    format!("/v1/leases/{}", held.expect(200).json()["lease"].as_str().unwrap())
}

/// Boots a copy three times, so that its count of starts overtakes that of the original.
fn assert_refused(copy: &mut Node) {
    for _ in 0..3 {
        boot(copy);
        assert!(!copy.until_ended().success());
        let log = copy.log();
        assert!(log.lines().last().unwrap().contains("a copy"), "{log}");
    }
}

#[test]
fn a_current_copy_is_refused_and_ends_no_lease() {
    if !in_namespaces(&[]) {
        return;
    }
    let cluster = Cluster::start();
    let original = &cluster.nodes[cluster.others(cluster.leader())[0]];
    let lease = lock(original, "db", "1h");
    cluster.until_states_agree();
    let mut copy = copy_of(original);

    assert_refused(&mut copy);
    original.put("still", "here").expect(201);
    assert!(original.get(&lease).expect(200).json()["valid_for_ms"].as_u64() > Some(0));
}

#[test]
fn a_copy_that_is_configured_with_its_own_address_is_still_refused() {
    if !in_namespaces(&[]) {
        return;
    }
    let cluster = Cluster::start();
    let original = &cluster.nodes[cluster.others(cluster.leader())[0]];
    let mut copy = copy_of(original);
    let address = original.port.address.to_string();
    configure(&copy, &address, &copy.port.address.to_string());

    assert_refused(&mut copy);
    original.put("still", "here").expect(201);
    assert!(original.get("/v1/members").json().to_string().contains(&address));
}

#[test]
fn an_outdated_copy_does_not_stop_the_original() {
    if !in_namespaces(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let [original, _] = cluster.others(cluster.leader());
    let mut copy = copy_of(&cluster.nodes[original]);
    cluster.nodes[original].put("later", "1").expect(201);

    assert_refused(&mut copy);
    cluster.nodes[original].put("still", "here").expect(201);

    // No peer holds the copy's starts against the original.
    assert!(cluster.nodes[original].stop().success());
    cluster.restart_node(original);
    wait_until("all peers accept the original", || {
        let status = cluster.nodes[original].status()?;
        status["links"].as_array()?.iter().all(|link| link["connected"] == true).then_some(())
    });
}

#[test]
fn a_rebooted_member_rejoins_and_its_leases_expire() {
    if !in_namespaces(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let node = &mut cluster.nodes[2];
    let (long, short) = (lock(node, "long", "1h"), lock(node, "short", "3s"));
    node.kill();
    boot(node);
    node.until_ready();

    wait_until("the daemon has checked the leases", || {
        node.log().contains("that were bound to processes before").then_some(())
    });
    wait_until("the short lease expires", || (node.get(&short).status == 404).then_some(()));
    node.put("back", "1").expect(201);
    node.get(&long).expect(200);
}

#[test]
fn a_copy_that_no_peer_can_recognize_does_not_take_the_leases_for_its_own() {
    let mut cluster = Cluster::start();
    let [original, _] = cluster.others(cluster.leader());
    let mut copy = copy_of(&cluster.nodes[original]);
    // The original now has the boot that the copy will have.
    cluster.nodes[original].stop();
    cluster.restart_node(original);
    let lease = lock(&cluster.nodes[original], "db", "1h");

    // The peers forget the acknowledgements that they have not saved yet.
    let others = cluster.others(original);
    cluster.nodes.iter_mut().for_each(Node::kill);
    others.into_iter().for_each(|node| cluster.run(node));
    let leader = cluster.agreed_leader(&others);

    copy.run();
    assert!(!copy.until_ended().success());
    assert!(copy.log().lines().last().unwrap().contains("a copy"));
    cluster.nodes[leader].get(&lease).expect(200);
}
