//! Tests voters whose clocks are wrong when they start. libfaketime shifts each daemon's date.

use std::process::Command;

use super::{AUTO, Fleet, command_for};
use crate::support::clock;
use crate::support::harness::{Node, has, wait_until};

/// Returns the command of a node whose clock begins with this offset.
fn shifted(node: &Node, offset: &str) -> Command {
    clock::set(node, offset);
    let mut command = command_for(node);
    clock::make_settable(&mut command, node);
    command
}

fn run_voters(fleet: &mut Fleet, offsets: [&str; 3]) {
    let (list, secret) = (fleet.list(), fleet.file("secret"));
    for (node, offset) in fleet.voters.iter_mut().zip(offsets) {
        let mut command = shifted(node, offset);
        command.args(["--voters", &list, AUTO, "--secret-file"]).arg(&secret);
        node.spawn(command);
        wait_until("the daemon has its certificate", || node.status());
    }
}

#[test]
#[ignore = "slow"]
fn empty_voters_form_a_cluster_once_their_clocks_are_set() {
    if !has(&["faketime"]) {
        return;
    }
    let mut fleet = Fleet::prepare(3);
    run_voters(&mut fleet, ["+0", "+8h", "-200d"]);

    fleet.voters.iter().for_each(|node| clock::set(node, "+0"));
    fleet.voters.iter_mut().for_each(Node::until_ready);
}

#[test]
#[ignore = "slow"]
fn members_return_with_certificates_from_a_wrong_clock_and_after_a_long_outage() {
    if !has(&["faketime"]) {
        return;
    }
    let mut fleet = Fleet::prepare(3);
    run_voters(&mut fleet, ["+30d"; 3]);
    fleet.voters.iter_mut().for_each(Node::until_ready);
    fleet.voters.iter_mut().for_each(Node::kill);
    run_voters(&mut fleet, ["+0"; 3]);
    fleet.voters.iter_mut().for_each(Node::until_ready);

    let mut learner = fleet.learner("app", "--ephemeral=1h");
    learner.kill();
    fleet.voters.iter_mut().for_each(Node::kill);
    run_voters(&mut fleet, ["+400d"; 3]);
    let mut command = shifted(&learner, "+400d");
    command.arg("--token-file").arg(fleet.file("--ephemeral=1h"));
    learner.spawn(command);
    fleet.voters.iter_mut().for_each(Node::until_ready);
    learner.until_ready();
}
