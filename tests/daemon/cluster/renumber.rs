//! Tests that a cluster follows its members to new addresses when the configurations are corrected.

use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use quorumd::server::pki::Credentials;

use crate::setup::join::hosts::{Hosts, configure, said};
use crate::support::harness::{Cluster, Node, Options, Port, quorumctl, wait_until};

/// Stops the nodes and gives each a new port. Returns the old ports, which stay reserved.
fn move_all(nodes: &mut [Node]) -> Vec<Port> {
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().map(|node| std::mem::replace(&mut node.port, Port::reserve())).collect()
}

/// Replaces an address wherever the configuration has it.
fn correct(node: &Node, old: SocketAddr, new: SocketAddr) {
    let (old, new) = (format!("\"{old}\""), format!("\"{new}\""));
    if fs::read_to_string(&node.config).unwrap().contains(&old) {
        configure(node, &old, &new);
    }
}

/// Corrects every address in every configuration.
fn correct_all(nodes: &[Node], old: &[Port]) {
    for node in nodes {
        for (moved, old) in nodes.iter().zip(old) {
            correct(node, old.address, moved.port.address);
        }
    }
}

fn run_all(nodes: &mut [Node]) {
    for node in nodes {
        node.run();
    }
}

/// Waits until each node lists exactly these nodes, at the addresses on which they listen.
#[track_caller]
fn until_recorded(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::until_ready);
    for node in nodes.iter() {
        wait_until("the node lists the new addresses", || {
            let response = node.get("/v1/members").expect(200).json();
            let members = response["members"].as_array()?;
            let is_listed = |node: &Node| {
                let address = node.port.address.to_string();
                members.iter().any(|it| it["name"] == node.name && it["address"] == address)
            };
            (members.len() == nodes.len() && nodes.iter().all(is_listed)).then_some(())
        });
        node.until_readable();
    }
}

#[test]
fn static_members_find_each_other_through_one_reloaded_file() {
    let mut cluster = Cluster::start();
    let nodes = &mut cluster.nodes;
    nodes[0].put("kept", "v").expect(201);
    let old = move_all(nodes);
    for (node, old) in nodes.iter().zip(&old) {
        correct(node, old.address, node.port.address);
    }
    run_all(nodes);
    wait_until("doctor suggests correcting the addresses", || {
        let doctor = quorumctl(&nodes[0].socket).arg("doctor").output().unwrap();
        said(&doctor).contains("`members` in quorumd.yaml").then_some(())
    });

    // A name that is only in the file does not become a member.
    let stranger = Port::reserve();
    configure(&nodes[0], "members:\n", &format!("members:\n  n9: \"{}\"\n", stranger.address));
    for (node, old) in nodes.iter().zip(&old) {
        correct(&nodes[0], old.address, node.port.address);
    }
    until_recorded(nodes);

    // The two files that are still outdated are no longer needed.
    nodes.iter_mut().for_each(Node::kill);
    run_all(&mut nodes[1..]);
    nodes[2].until_readable();
    nodes[2].get("/v1/kv/kept").expect(200);
}

#[test]
fn two_members_swap_their_addresses() {
    let mut cluster = Cluster::with(&Options { size: Some(2), ..Options::default() });
    cluster.nodes.iter_mut().for_each(Node::kill);
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    std::mem::swap(&mut first.port, &mut second.port);

    let (one, other, spare) = (first.port.address, second.port.address, Port::reserve());
    for node in &cluster.nodes {
        correct(node, one, spare.address);
        correct(node, other, one);
        correct(node, spare.address, other);
    }
    run_all(&mut cluster.nodes);
    until_recorded(&mut cluster.nodes);
}

#[test]
#[ignore = "slow"]
fn joined_hosts_move_and_then_admit_a_host_and_renew_their_certificates() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    hosts.join_new_host("web4", false);
    until_recorded(&mut hosts.nodes);
    let roles = hosts.members(0);

    // The learner's file lists no voter but web1, which misses a write and so cannot be elected.
    for voter in ["  \"web2\":", "  \"web3\":"] {
        configure(&hosts.nodes[3], voter, "#");
    }
    hosts.nodes[0].stop();
    hosts.nodes[2].until_readable();
    hosts.nodes[2].put("kept", "v").expect(201);
    let old = move_all(&mut hosts.nodes);
    correct_all(&hosts.nodes, &old);
    run_all(&mut hosts.nodes);
    until_recorded(&mut hosts.nodes);
    assert_eq!(hosts.members(1), roles);

    let new = hosts.join_new_host("web5", false);
    hosts.nodes[new].get("/v1/kv/kept").expect(200);

    let certificate = |node: &Node| fs::read(node.home.join("etc/tls/node.pem")).unwrap();
    let before: Vec<Vec<u8>> = hosts.nodes.iter().map(certificate).collect();
    let rotation = quorumctl(&hosts.nodes[0].socket).args(["ca", "rotate"]).output().unwrap();
    assert!(rotation.status.success(), "{}", said(&rotation));
    for (node, before) in hosts.nodes.iter().zip(before) {
        wait_until("the certificate is renewed", || (certificate(node) != before).then_some(()));
    }
}

#[test]
#[ignore = "slow"]
fn a_host_joins_while_a_voter_has_the_address_of_one_that_is_down() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    until_recorded(&mut hosts.nodes);

    let [first, moved, down] = &mut hosts.nodes[..] else { unreachable!() };
    down.kill();
    moved.kill();
    std::mem::swap(&mut moved.port, &mut down.port);
    correct(moved, down.port.address, moved.port.address);
    moved.run();
    wait_until("the old address is no longer listed", || {
        let members = first.get("/v1/members").json().to_string();
        (!members.contains(&down.port.address.to_string())).then_some(())
    });
    moved.until_readable();
    hosts.join_new_host("web4", false);
}

#[test]
fn an_address_that_works_is_kept_and_one_that_does_not_is_never_recorded() {
    let mut cluster = Cluster::with(&Options { proxied: true, ..Options::default() });
    let proxies = cluster.network.as_ref().unwrap().addresses();
    let typo = Port::reserve();
    cluster.nodes[0].kill();
    let old = move_all(&mut cluster.nodes[1..]);

    // n1 responds at both its addresses, n2 at neither, and n3 only at the new one.
    let announced = [cluster.nodes[0].port.address, typo.address, cluster.nodes[2].port.address];
    for (node, old) in cluster.nodes[1..].iter().zip(&old) {
        correct(node, old.address, node.port.address);
    }
    for node in 0..3 {
        correct(&cluster.nodes[node], proxies[node], announced[node]);
        cluster.run(node);
        if node > 0 {
            cluster.nodes[node].until_ready();
        }
    }

    let members = wait_until("the address of n3 is recorded", || {
        let members = cluster.nodes[2].get("/v1/members").json().to_string();
        members.contains(&announced[2].to_string()).then_some(members)
    });
    for kept in &proxies[..2] {
        assert!(members.contains(&kept.to_string()), "{members}");
    }
}

#[test]
#[ignore = "slow"]
fn certificates_that_expire_during_the_move_are_renewed() {
    let mut hosts = Hosts::init(&["--certificate-life", "8s"]);
    hosts.join_new_host("web2", true);
    until_recorded(&mut hosts.nodes);
    let old = move_all(&mut hosts.nodes);
    correct_all(&hosts.nodes, &old);
    configure(&hosts.nodes[0], "\"8s\"", "\"90d\"");

    let own = hosts.nodes[1].home.join("etc/tls/node.pem");
    let last = Credentials::load_undated(&own, &own, &own.with_file_name("ca.pem")).unwrap();
    let expired = last.not_after() + Duration::from_secs(1);
    wait_until("the certificate has expired", || (SystemTime::now() > expired).then_some(()));
    run_all(&mut hosts.nodes);
    until_recorded(&mut hosts.nodes);
}
