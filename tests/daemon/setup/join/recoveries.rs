//! Runs the recoveries of docs/operations/recovery.md on hosts made by `quorumd init` and `quorumd
//! join`, with the commands that the page and the daemons print.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use quorumd::server::pki::{Authority, Credentials, Validity};

use crate::setup::join::hosts::{Hosts, configure, problem, said, until_problem};
use crate::support::harness::{
    DAY, Node, Port, expect_ctl, quorumctl, quorumd, repository, wait_for, wait_until,
};

/// Returns three voters that have the key `kept`, and remember each other.
fn three_voters() -> Hosts {
    grown(Hosts::init(&[]))
}

fn grown(mut hosts: Hosts) -> Hosts {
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

/// Returns a command, after checking that the manual has it. The manual calls web1 q1.
#[track_caller]
fn documented(command: &str) -> &str {
    let read = |page| fs::read_to_string(repository(page)).unwrap();
    let pages = read("docs/operations/recovery.md")
        + &read("docs/operations/cluster.md")
        + &read("docs/operations/init-and-join.md");
    assert!(pages.contains(&command.replace("web", "q")), "the manual does not say {command:?}");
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
    let needs_majority = message.contains("members replace");
    assert_eq!(message.contains("\"Quorum lost for good\""), needs_majority, "{message}");
    message.split_once("run on a voter: ").unwrap().1.to_owned()
}

#[test]
#[ignore = "slow"]
fn first_host_that_lost_its_data_founds_no_second_cluster() {
    let mut hosts = three_voters();
    // An earlier version did not write the file: the first start after the upgrade does.
    hosts.nodes.iter_mut().for_each(Node::kill);
    fs::remove_file(member_file(&hosts.nodes[0])).unwrap();
    hosts.nodes[0].run();
    wait_until("the file exists", || member_file(&hosts.nodes[0]).exists().then_some(()));
    lose_data(&mut hosts.nodes[0]);
    hosts.nodes[0].run();
    let command = printed_command(&hosts.nodes[0], "no member of its cluster answers");
    hosts.nodes[0].put("second", "v").expect(503);
    hosts.nodes[1].run();
    hosts.nodes[2].run();
    assert_eq!(printed_command(&hosts.nodes[0], "another data directory"), command);
    hosts.nodes[1].until_readable();
    let doctor = wait_until("the leader misses the host", || {
        let doctor = said(&quorumctl(&hosts.nodes[1].socket).arg("doctor").output().unwrap());
        assert!(doctor.contains(&command), "{doctor}");
        doctor.contains(&format!("run: {command}")).then_some(doctor)
    });
    assert!(!doctor.contains("members remove"), "{doctor}");
    run(&hosts.nodes[1], &command);
    until_whole(&mut hosts);
    for log in hosts.nodes.iter().map(Node::log) {
        let is_alarm = |line: &&str| line.contains("WARN") && line.contains("to another node");
        assert_eq!(log.lines().find(is_alarm), None);
    }
}

#[test]
#[ignore = "slow"]
fn first_host_without_its_member_file_hears_the_running_cluster() {
    let mut hosts = three_voters();
    lose_data(&mut hosts.nodes[0]);
    fs::remove_file(member_file(&hosts.nodes[0])).unwrap();
    hosts.nodes[0].run();
    until_problem(&hosts.nodes[0], "waiting_to_be_added", "add web2 and its address to `members`");
    hosts.nodes[0].stop();
    let listed = format!("members:\n  web2: \"{}\"\n", hosts.nodes[1].port.address);
    configure(&hosts.nodes[0], "members:\n", &listed);
    hosts.nodes[0].run();
    let command = printed_command(&hosts.nodes[0], "another data directory");
    hosts.nodes[1].until_readable();
    run(&hosts.nodes[1], &command);
    until_whole(&mut hosts);
}

#[test]
#[ignore = "slow"]
fn first_host_without_its_data_and_its_member_file_waits_for_an_operator() {
    let mut hosts = Hosts::init(&[]);
    let first = &mut hosts.nodes[0];
    lose_data(first);
    fs::remove_file(member_file(first)).unwrap();
    first.run();
    until_problem(first, "waiting_to_be_added", "quorumctl bootstrap");
    run(first, "quorumctl bootstrap");
    first.until_ready();
}

/// No configuration file but its own lists the last host.
#[test]
#[ignore = "slow"]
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
        node.kill();
        node.run();
    }
    hosts.nodes[first].until_ready();
    for other in (0..hosts.nodes.len()).filter(|other| *other != first) {
        let command = printed_command(&hosts.nodes[other], "does not know this node");
        run(&hosts.nodes[first], &command);
    }
}

#[test]
fn backup_is_restored_after_all_hosts_lost_their_data() {
    let mut hosts = three_voters();
    run(&hosts.nodes[0], "quorumctl backup save today.backup");
    let last_revision = hosts.nodes[0].status().unwrap()["revision"].as_u64();
    hosts.nodes.iter_mut().for_each(lose_data);
    hosts.nodes[0].run();
    printed_command(&hosts.nodes[0], "run `quorumctl backup restore FILE`");
    run(&hosts.nodes[0], &format!("{} --yes", documented("quorumctl backup restore today.backup")));
    assert!(hosts.nodes[0].status().unwrap()["revision"].as_u64() > last_revision);
    add_others(&mut hosts, 0);
    until_whole(&mut hosts);
}

#[test]
#[ignore = "slow"]
fn first_host_begins_an_empty_cluster_only_if_no_other_host_has_data() {
    let mut hosts = three_voters();
    let last_revision = hosts.nodes[0].status().unwrap()["revision"].as_u64();
    lose_data(&mut hosts.nodes[0]);
    hosts.nodes[0].run();
    assert!(expect_ctl(&hosts.nodes[0].socket, 4, "bootstrap").contains("has the data of one"));

    hosts.nodes.iter_mut().for_each(lose_data);
    for node in &mut hosts.nodes {
        node.run();
        printed_command(node, "`quorumctl bootstrap` to begin an empty cluster");
    }
    let elsewhere = expect_ctl(&hosts.nodes[1].socket, 4, "bootstrap");
    assert!(elsewhere.contains("on the host that ran `quorumd init`"), "{elsewhere}");

    run(&hosts.nodes[0], "quorumctl bootstrap");
    assert!(hosts.nodes[0].status().unwrap()["revision"].as_u64() > last_revision);
    hosts.nodes[0].put("kept", "v").expect(201);
    add_others(&mut hosts, 0);
    until_whole(&mut hosts);
}

#[test]
#[ignore = "slow"]
fn first_host_is_lost_with_the_only_key_of_the_authority() {
    let mut hosts = three_voters();
    // From its first rotation on, the cluster has a record of its CA.
    rotate(&hosts.nodes[0]);
    lose_data(&mut hosts.nodes[0]);
    fs::remove_dir_all(hosts.nodes.remove(0).home.clone()).unwrap();
    let [web2, web3] = &hosts.nodes[..] else { panic!("two hosts are left") };
    web2.until_readable();
    run(web2, documented("quorumctl members remove web1"));
    until_problem(web3, "ca_missing", "quorumd new-authority");
    let doctor = said(&quorumctl(&web3.socket).arg("doctor").output().unwrap());
    assert!(doctor.contains("no voter has the key of the authority"), "{doctor}");

    let steps = run(web2, documented("quorumd new-authority"));
    let copy = steps.lines().find(|line| line.contains("ssh HOST")).unwrap();
    let copy = copy.replace("ssh HOST", "sh -c").replacen("/web2/", "/web3/", 1);
    assert!(std::process::Command::new("sh").args(["-c", &copy]).status().unwrap().success());
    run(web2, documented("quorumctl reload"));
    rotate(web2);
    for node in [web2, web3] {
        assert_eq!(credentials(node).trusted().len(), 1, "the lost authority is still trusted");
        assert_eq!(problem(node, "ca_missing"), None);
    }
    hosts.join_new_host("web1", true);
    until_whole(&mut hosts);
}

fn rotate(node: &Node) {
    run(node, documented("quorumctl ca rotate"));
    node.until_rotated();
}

fn credentials(node: &Node) -> Credentials {
    let own = node.home.join("etc/tls/node.pem");
    Credentials::load_undated(&own, &own, &own.with_file_name("ca.pem")).unwrap()
}

#[test]
#[ignore = "slow"]
fn first_host_is_lost_and_its_authority_comes_from_the_safe_place() {
    let mut hosts = three_voters();
    lose_data(&mut hosts.nodes[0]);
    fs::rename(hosts.nodes[0].home.join("etc/ca"), hosts.nodes[1].home.join("etc/ca")).unwrap();
    fs::remove_dir_all(hosts.nodes[0].home.join("etc")).unwrap();
    configure(&hosts.nodes[1], "data_dir:", &format!("{}\ndata_dir:", documented("ca: {dir: ca}")));
    run(&hosts.nodes[1], documented("quorumctl reload"));
    hosts.nodes[1].until_readable();
    let token = hosts.token(1, &["--role", "voter", "--replace", "web1"]);
    let output = hosts.join(0, &token, &["--voter"]);
    assert!(output.status.success(), "{}", said(&output));
    hosts.time(0);
    hosts.nodes[0].run();
    until_whole(&mut hosts);
}

#[test]
#[ignore = "slow"]
fn hosts_that_were_off_for_longer_than_their_certificates_live_return_by_themselves() {
    let mut hosts = grown(Hosts::init(&["--certificate-life", "8s"]));
    hosts.nodes.iter_mut().for_each(Node::kill);
    configure(&hosts.nodes[0], "\"8s\"", "\"90d\"");
    let last = hosts
        .nodes
        .iter()
        .map(|node| {
            credentials(node).not_after().duration_since(SystemTime::now()).unwrap_or_default()
        })
        .max();
    wait_for(last.unwrap() + Duration::from_secs(1), "all certificates have expired");
    let file = hosts.nodes[2].home.join("etc/tls/node.pem");
    let expired = fs::read(&file).unwrap();
    hosts.nodes[2].run();
    until_problem(&hosts.nodes[2], "certificate_expires", "web1: the peer cannot be reached");
    hosts.nodes[1].run();
    hosts.nodes[0].run();
    until_whole(&mut hosts);

    // A copy of the expired certificate is worthless once the member has reported a newer one.
    let end = credentials(&hosts.nodes[2]).not_after().duration_since(SystemTime::UNIX_EPOCH);
    let end_ms = end.unwrap().as_secs() * 1_000;
    wait_until("the new certificate is known", || {
        (hosts.nodes[0].get("/v1/ca").json()["members"][2]["not_after_ms"] == end_ms).then_some(())
    });
    hosts.nodes[2].stop();
    fs::write(&file, &expired).unwrap();
    hosts.nodes[2].run();
    until_problem(&hosts.nodes[2], "certificate_expires", "let it join again");
    assert_eq!(fs::read(&file).unwrap(), expired);
}

#[test]
fn daemon_waits_until_its_clock_reaches_its_certificate() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", false);
    let authority = Authority::load(&hosts.nodes[0].home.join("etc/ca")).unwrap();
    let node = &mut hosts.nodes[1];
    let certify = |node: &Node, early: Duration| {
        let not_before = SystemTime::now() + early;
        let issued = authority.issue("web2", Validity { not_before, not_after: not_before + DAY });
        let pair = issued.map(|it| it.certificate_pem + &it.key_pem).unwrap();
        quorumd::support::os::replace_file(&node.home.join("etc/tls/node.pem"), 0o600, pair)
            .unwrap();
    };
    certify(node, DAY);
    until_problem(node, "reload_failed", "is not valid yet");
    node.stop();
    node.run();
    until_problem(node, "clock_behind", "connects by itself");
    node.stop();
    certify(node, Duration::from_secs(2));
    node.run();
    node.until_ready();
}

#[test]
fn host_changes_its_address() {
    let mut hosts = three_voters();
    let node = &mut hosts.nodes[1];
    node.stop();
    let old = std::mem::replace(&mut node.port, Port::reserve());
    let new = node.port.address.to_string();
    configure(node, &old.address.to_string(), &new);
    node.run();
    node.until_ready();
    let command = documented("quorumctl members set --voters web1,web2=10.0.0.9:7400,web3");
    run(&hosts.nodes[0], &command.replace("10.0.0.9:7400", &new));
    wait_until("another host remembers the new address", || {
        fs::read_to_string(member_file(&hosts.nodes[2])).unwrap().contains(&new).then_some(())
    });
    until_whole(&mut hosts);
}
