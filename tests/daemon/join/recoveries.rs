//! Runs the recoveries of docs/operations.md on hosts made by `quorumd init` and `quorumd join`,
//! with the commands that the page and the daemons print.

use std::fs;
use std::path::PathBuf;

use crate::harness::{Node, quorumctl, quorumd, repository, wait_until};
use crate::join::hosts::{Hosts, configure, said, until_problem};

/// Returns three voters that have the key `kept`, and remember each other.
fn three_voters() -> Hosts {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    hosts.nodes[0].put("kept", "v").expect(201);
    until_whole(&mut hosts);
    hosts
}

/// Waits until all hosts vote, know that, and have the key `kept`.
#[track_caller]
fn until_whole(hosts: &mut Hosts) {
    let count = hosts.nodes.len();
    for node in &mut hosts.nodes {
        node.until_ready();
        wait_until("the host remembers all voters", || {
            let file = fs::read(member_file(node)).ok()?;
            let file: serde_json::Value = serde_json::from_slice(&file).unwrap();
            let is_settled = node.get("/v1/members").json()["joint"] != true;
            (is_settled && file["voters"].as_object()?.len() == count).then_some(())
        });
        node.until_readable();
        node.get("/v1/kv/kept").expect(200);
    }
}

fn member_file(node: &Node) -> PathBuf {
    node.home.join(format!("etc/tls/{}.member", node.name))
}

fn lose_data(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
}

/// Returns a command, after checking that the manual has it.
#[track_caller]
fn documented(command: &str) -> &str {
    let page = fs::read_to_string(repository("docs/operations.md")).unwrap();
    assert!(page.contains(command), "the manual does not say {command:?}");
    command
}

/// Runs a command line on a host, and returns what it prints. It must succeed.
#[track_caller]
fn run(node: &Node, line: &str) -> String {
    let mut words = line.split_whitespace();
    let output = match words.next() {
        Some("quorumctl") => quorumctl(&node.socket).args(words).current_dir(&node.home).output(),
        Some("quorumd") => quorumd().args(words).arg("--config").arg(&node.config).output(),
        _ => panic!("not a command of ours: {line}"),
    };
    let output = output.unwrap();
    assert!(output.status.success(), "{line}: {}", said(&output));
    said(&output)
}

/// Waits until the node says `words`, and returns the command that it asks for.
#[track_caller]
fn printed_command(node: &Node, words: &str) -> String {
    let message = until_problem(node, "waiting_to_be_added", words);
    message.split_once("run on a voter: ").unwrap().1.to_owned()
}

#[test]
fn first_host_that_lost_its_data_founds_no_second_cluster() {
    let mut hosts = three_voters();
    // An earlier version did not write the file: the first start after the upgrade does.
    hosts.nodes.iter_mut().for_each(Node::kill);
    fs::remove_file(member_file(&hosts.nodes[0])).unwrap();
    hosts.nodes[0].run();
    wait_until("the file exists", || member_file(&hosts.nodes[0]).exists().then_some(()));
    lose_data(&mut hosts.nodes[0]);
    hosts.nodes[0].run();
    let command = printed_command(&hosts.nodes[0], "no other member answers");
    hosts.nodes[0].put("second", "v").expect(503);
    hosts.nodes[1].run();
    hosts.nodes[2].run();
    assert_eq!(printed_command(&hosts.nodes[0], "another data directory"), command);
    hosts.nodes[1].until_readable();
    run(&hosts.nodes[1], &command);
    until_whole(&mut hosts);
}

#[test]
fn first_host_without_its_member_file_hears_the_running_cluster() {
    let mut hosts = three_voters();
    lose_data(&mut hosts.nodes[0]);
    fs::remove_file(member_file(&hosts.nodes[0])).unwrap();
    hosts.nodes[0].run();
    let command = printed_command(&hosts.nodes[0], "add web2 and its address to `members`");
    hosts.nodes[0].stop();
    let listed = format!("members:\n  web2: \"{}\"\n", hosts.nodes[1].port.address);
    configure(&hosts.nodes[0], "members:\n", &listed);
    hosts.nodes[0].run();
    hosts.nodes[0].until_waiting();
    hosts.nodes[1].until_readable();
    run(&hosts.nodes[1], &command);
    until_whole(&mut hosts);
}

/// No configuration file but its own lists the last host.
#[test]
fn quorum_is_recovered_from_the_host_that_joined_last() {
    let mut hosts = three_voters();
    hosts.nodes[..2].iter_mut().for_each(lose_data);
    hosts.nodes[2].stop();
    run(&hosts.nodes[2], documented("quorumd recover --inspect"));
    run(&hosts.nodes[2], &format!("{} --yes", documented("quorumd recover --force-new-cluster")));
    add_others(&mut hosts, 2);
    until_whole(&mut hosts);
}

/// Starts all hosts, and adds those with an empty data directory to the cluster of `first`.
fn add_others(hosts: &mut Hosts, first: usize) {
    for node in &mut hosts.nodes {
        node.run();
    }
    hosts.nodes[first].until_ready();
    for other in (0..hosts.nodes.len()).filter(|other| *other != first) {
        let command = printed_command(&hosts.nodes[other], "does not know this node");
        run(&hosts.nodes[first], &format!("{command} --voter"));
    }
}

#[test]
fn backup_is_restored_after_all_hosts_lost_their_data() {
    let mut hosts = three_voters();
    run(&hosts.nodes[0], "quorumctl backup save today.backup");
    hosts.nodes.iter_mut().for_each(lose_data);
    hosts.nodes[0].run();
    let file = member_file(&hosts.nodes[0]);
    printed_command(&hosts.nodes[0], &format!("remove {} and restart", file.display()));
    hosts.nodes[0].stop();
    fs::remove_file(file).unwrap();
    add_others(&mut hosts, 0);
    run(&hosts.nodes[0], &format!("{} --yes", documented("quorumctl backup restore today.backup")));
    until_whole(&mut hosts);
}
