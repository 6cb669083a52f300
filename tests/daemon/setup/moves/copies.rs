//! Tests restore drills: copies of the voters' volumes run on other hosts, with their own DNS.

use std::fs;

use rustix::process::Signal;

use super::{BY_NAME, LEARNER, Lan, sh};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::harness::{Node, expect_ctl, wait_until};

/// The hosts with the copies of q1 to q3, at 10.77.0.5 to 7.
const COPIES: [usize; 3] = [4, 5, 6];

impl Lan {
    fn copy_volumes(&mut self) {
        self.hosts[0].put("color", "blue").expect(201);
        for voter in 0..LEARNER {
            let peers = (0..LEARNER).filter(|peer| *peer != voter);
            peers.for_each(|peer| self.until_saved(voter, &format!("10.77.0.{}", peer + 1)));
            let own = self.hosts[voter].data.join("own-ips");
            wait_until("the voter has saved its own IP", || own.exists().then_some(()));
            self.hosts[voter].until_readable();
            self.add_host(&format!("q{}", voter + 1));
        }

        let names = "10.77.0.5 q1\n10.77.0.6 q2\n10.77.0.7 q3\n";
        fs::write(self.file("hosts-of-copies"), names).unwrap();
        self.hosts[..LEARNER].iter().for_each(|node| node.signal(Signal::STOP));
        for (original, copy) in self.hosts.iter().zip(&self.hosts[COPIES[0]..]) {
            sh(&format!("cp -a {} {}", original.data.display(), copy.data.display()));
        }
        self.hosts[..LEARNER].iter().for_each(|node| node.signal(Signal::CONT));
    }

    /// Starts the copies of q1 and q2, which keep looking for q3.
    fn run_two_copies(&mut self) {
        COPIES[..2].iter().for_each(|copy| self.run_voter(*copy, BY_NAME));
        COPIES[..2].iter().for_each(|copy| self.hosts[*copy].until_ready());
    }

    /// Lets the copies reach q3 as it restarts, but neither them nor q3 reach the other originals.
    fn let_copies_in(&mut self) {
        for host in [2, COPIES[0], COPIES[1]] {
            routes_to_q1_and_q2(host, "add");
        }
        self.run_two_copies();
        self.hosts[COPIES[0]].put("color", "red").expect(200);
        self.run_voter(2, BY_NAME);
    }

    fn assert_color(&self, hosts: &[usize], color: &str) {
        for node in hosts.iter().map(|host| &self.hosts[*host]) {
            node.until_readable();
            assert_eq!(node.get("/v1/kv/color").text(), color, "{}", node.name);
        }
    }
}

fn routes_to_q1_and_q2(host: usize, verb: &str) {
    sh(&format!("for n in 1 2; do ip -n h{host} route {verb} blackhole 10.77.0.$n; done"));
}

#[track_caller]
fn until_link_fails(node: &Node, peer: &str, reason: &str) {
    wait_until(&format!("the link with {peer} fails with {reason:?}"), || {
        let status = node.status()?;
        let link = status["links"].as_array()?.iter().find(|it| it["name"] == peer)?;
        link["last_error"].as_str()?.find(reason).filter(|_| link["connected"] == false)
    });
}

fn until_known_as_copy(node: &Node) {
    wait_until("the copy names the originals, and has saved them", || {
        let notes = node.status()?["notes"].to_string();
        (notes.contains("q2 at 10.77.0.2") && node.data.join("originals").exists()).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn copies_take_no_place_of_a_member_that_is_down() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.add_learner();
    lan.copy_volumes();
    lan.run_two_copies();
    lan.hosts[COPIES[0]].put("color", "red").expect(200);
    COPIES[..2].iter().for_each(|copy| until_known_as_copy(&lan.hosts[*copy]));

    // A copy remembers what it is, and q3 and the learner have no link that would keep it out.
    for host in [0, 1, COPIES[0]] {
        lan.hosts[host].kill();
    }
    lan.run_voter(COPIES[0], BY_NAME);
    until_link_fails(&lan.hosts[COPIES[0]], "q4", "is a copy");
    lan.assert_color(&COPIES[..2], "red");
    until_link_fails(&lan.hosts[COPIES[0]], "q3", "");

    (0..2).for_each(|voter| lan.run_voter(voter, BY_NAME));
    lan.assert_color(&[0, 1, 2, LEARNER], "blue");
    lan.assert_color(&COPIES[..2], "red");
    for node in &lan.hosts[..=COPIES[1]] {
        assert_eq!([problem(node, "split_brain"), problem(node, "tokens_behind")], [None, None]);
    }
}

#[test]
fn a_copy_whose_original_is_down_finds_that_another_voter_runs_twice() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.copy_volumes();
    lan.hosts[2].stop();
    for copy in [COPIES[0], COPIES[2]] {
        lan.run_voter(copy, BY_NAME);
        until_known_as_copy(&lan.hosts[copy]);
    }
    lan.hosts[COPIES[2]].until_ready();
    lan.hosts[COPIES[2]].put("color", "red").expect(200);

    lan.run_voter(2, BY_NAME);
    lan.assert_color(&[0, 1, 2], "blue");
}

#[test]
#[ignore = "slow"]
fn a_known_copy_that_has_missed_a_ca_rotation_exits_unless_it_has_its_own_names() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.copy_volumes();
    lan.run_two_copies();
    until_known_as_copy(&lan.hosts[COPIES[0]]);
    lan.hosts[COPIES[0]].kill();

    let voter = &lan.hosts[0];
    expect_ctl(&voter.socket, 0, "ca rotate");
    voter.until_rotated();
    lan.run_voter(COPIES[0], BY_NAME);
    lan.assert_color(&COPIES[..2], "blue");

    COPIES[..2].iter().for_each(|copy| lan.hosts[*copy].kill());
    fs::copy(lan.file("hosts"), lan.file("hosts-of-copies")).unwrap();
    lan.run_voter(COPIES[0], BY_NAME);
    let copy = &mut lan.hosts[COPIES[0]];
    assert!(!copy.until_ended().success());
    let log = copy.log();
    assert!(log.lines().last().unwrap().contains("this data directory is a copy"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_voter_that_copies_have_stopped_names_them_and_returns() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.copy_volumes();
    lan.hosts[2].put("color", "green").expect(200);
    lan.hosts[2].stop();
    lan.let_copies_in();
    let advice = "q2 at 10.77.0.6 (earlier at 10.77.0.2). If copies of the volumes have run";
    until_problem(&lan.hosts[2], "history_lost", advice);
    // One copy is enough for that problem, but only its own copy's link keeps an original out.
    lan.until_linked(2);

    routes_to_q1_and_q2(2, "delete");
    lan.hosts[1].stop();
    lan.run_voter(1, BY_NAME);
    until_link_fails(&lan.hosts[0], "q3", "still connected");
    lan.assert_color(&[0, 1], "green");

    COPIES[..2].iter().for_each(|copy| lan.hosts[*copy].kill());
    lan.assert_color(&[0, 1, 2], "green");
}

#[test]
#[ignore = "slow"]
fn a_voter_that_has_followed_copies_stops_no_original() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    // The copies have all that q3 has applied, so it cannot tell them from hosts that have moved.
    lan.copy_volumes();
    lan.hosts[2].stop();
    for (original, copy) in lan.hosts[..2].iter().zip(&lan.hosts[COPIES[0]..]) {
        original.until_readable();
        original.signal(Signal::STOP);
        sh(&format!("cp -aT {} {}", original.data.display(), copy.data.display()));
        original.signal(Signal::CONT);
    }
    lan.let_copies_in();
    lan.assert_color(&[2], "red");
    lan.until_linked(2);

    routes_to_q1_and_q2(2, "delete");
    for voter in &lan.hosts[..2] {
        until_problem(voter, "second_cluster", "q3 at 10.77.0.3 refuses");
        until_link_fails(voter, "q3", "older than");
    }
    wait_until("the leader finds that q3 serves", || {
        lan.hosts[..2].iter().find_map(|voter| problem(voter, "split_brain"))
    });
    lan.assert_color(&[0, 1], "blue");
}
