//! Tests that a cluster recovers once its clocks are right. libfaketime shifts each daemon's date.

use std::time::SystemTime;

use quorumd::server::pki::Credentials;

use crate::setup::join::hosts::Hosts;
use crate::support::clock;
use crate::support::harness::{DAY, Node, has, quorumd, wait_until};

/// Returns the signer, a second voter and a learner, whose certificates begin on day 0.
fn start() -> Hosts {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", false);
    set_day(&hosts.nodes, 0);
    restart(&mut hosts.nodes);
    hosts
}

/// Restarts the daemons, so that all their links need a new handshake, and waits for the cluster.
fn restart(nodes: &mut [Node]) {
    for node in nodes.iter_mut() {
        let mut command = quorumd();
        clock::make_settable(&mut command, node);
        node.kill();
        node.run_as(command);
    }
    nodes.iter_mut().for_each(Node::until_ready);
}

/// Steps the clocks, and waits until each node has a certificate that is good for 40 more days.
#[track_caller]
fn set_day(nodes: &[Node], day: i32) {
    for node in nodes {
        clock::set(node, &format!("{day:+}d"));
    }

    let shift = DAY * day.unsigned_abs();
    let date = if day < 0 { SystemTime::now() - shift } else { SystemTime::now() + shift };
    for node in nodes {
        wait_until(&format!("{} has a certificate for day {day}", node.name), || {
            let own = credentials(node);
            (own.not_before() <= date && date + 40 * DAY < own.not_after()).then_some(())
        });
    }
}

fn credentials(node: &Node) -> Credentials {
    let own = node.home.join("etc/tls/node.pem");
    Credentials::load_undated(&own, &own, &own.with_file_name("ca.pem")).unwrap()
}

#[test]
#[ignore = "slow"]
fn all_clocks_were_weeks_and_then_years_ahead() {
    if !has(&["faketime"]) {
        return;
    }
    let mut hosts = start();
    set_day(&hosts.nodes, 64);
    set_day(&hosts.nodes, 2_000);
    restart(&mut hosts.nodes);

    set_day(&hosts.nodes, 45);
    restart(&mut hosts.nodes);
}

#[test]
#[ignore = "slow"]
fn the_previous_certificates_have_expired_when_the_clocks_are_corrected() {
    if !has(&["faketime"]) {
        return;
    }
    let mut hosts = start();
    set_day(&hosts.nodes, 2_000);
    for (index, node) in hosts.nodes.iter().enumerate() {
        let end = credentials(node).not_after().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        wait_until("the signer knows the misdated certificate", || {
            let ca = hosts.nodes[0].get("/v1/ca").json();
            (ca["members"][index]["not_after_ms"] == end.as_secs() * 1_000).then_some(())
        });
    }

    set_day(&hosts.nodes, 100);
    restart(&mut hosts.nodes);
}

#[test]
#[ignore = "slow"]
fn the_clock_of_the_signer_was_years_behind_and_then_ahead() {
    if !has(&["faketime"]) {
        return;
    }
    let mut hosts = start();
    for day in [-2_000, 2_000, 0] {
        set_day(&hosts.nodes[..1], day);
    }
    restart(&mut hosts.nodes[1..]);
}
