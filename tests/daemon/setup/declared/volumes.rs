//! Tests voters whose volumes are missing, or come back from snapshots.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use super::{Fleet, command_for, ctl, expect, lose_volume, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::clock;
use crate::support::harness::{Node, has, quorumd, wait_until};
use crate::support::http::post;

impl Fleet {
    /// Copies the volumes of these voters at one moment.
    fn snapshot(&self, voters: &[usize]) {
        for node in voters.iter().map(|&voter| &self.voters[voter]) {
            wait_until("a voter records its leader", || {
                fs::read(node.data.join("last_contact")).ok().filter(|it| !it.is_empty())
            });
        }
        self.voters.iter().for_each(|node| node.signal(Signal::STOP));
        for node in voters.iter().map(|&voter| &self.voters[voter]) {
            expect(0, Command::new("cp").arg("-a").arg(&node.data).arg(node.home.join("snapshot")));
        }
        self.voters.iter().for_each(|node| node.signal(Signal::CONT));
    }

    /// Kills these voters, and puts their snapshots in place.
    fn roll_back(&mut self, voters: &[usize]) {
        for &voter in voters {
            let node = &mut self.voters[voter];
            lose_volume(node);
            fs::rename(node.home.join("snapshot"), &node.data).unwrap();
        }
    }

    fn voter_command(&self, voter: usize) -> Command {
        let mut command = command_for(&self.voters[voter]);
        command.args(["--voters", &self.list(), "--secret-file"]).arg(self.file("secret"));
        command
    }

    /// Starts all voters with clocks that are ahead by these offsets of libfaketime.
    fn run_later(&mut self, offsets: [&str; 3]) {
        for (voter, offset) in offsets.into_iter().enumerate() {
            let mut command = self.voter_command(voter);
            clock::shift(&mut command, offset);
            self.voters[voter].spawn(command);
        }
        self.voters.iter_mut().for_each(Node::until_ready);
    }
}

fn token(node: &Node, lock: &str) -> u64 {
    let granted = post(&node.socket, &format!("/v1/locks/{lock}?for=12h"), "").expect(200);
    granted.json()["token"].as_u64().unwrap()
}

fn epoch(node: &Node) -> u64 {
    node.get("/v1/kv/k").expect(200).number("quorumd-epoch")
}

#[test]
#[ignore = "slow"]
fn tokens_rise_after_all_volumes_are_restored_and_nothing_else_changes() {
    if !has(&["faketime"]) {
        return;
    }
    let mut fleet = Fleet::start(3);
    fleet.voters[0].put("k", "first").expect(201);
    fleet.voters[0].put("k", "second").expect(200);
    token(&fleet.voters[0], "held");
    let first_epoch = epoch(&fleet.voters[0]);

    for offsets in [["+9m"; 3], ["+9m", "+50m", "+9m"]] {
        fleet.voters.iter_mut().for_each(Node::kill);
        fleet.run_later(offsets);
        assert_eq!(epoch(&fleet.voters[0]), first_epoch, "{offsets:?}");
    }

    fleet.snapshot(&[0, 1, 2]);
    let lost = token(&fleet.voters[1], "x");
    fleet.roll_back(&[0, 1, 2]);
    fleet.run_later(["+2h"; 3]);
    let node = &fleet.voters[1];
    assert!(token(node, "x") > lost);
    post(&node.socket, "/v1/locks/held?for=1s", "").expect(409);
    assert!(ctl(node, "log k").contains("first"));
    ctl(node, "undo k");
    assert_eq!(node.get("/v1/kv/k").text(), "first");
}

#[test]
#[ignore = "slow"]
fn a_learner_with_lost_writes_serves_nothing_until_it_is_emptied() {
    let mut fleet = Fleet::start(3);
    let mut learner = fleet.learner("app", "--ephemeral=1h");
    fleet.snapshot(&[0, 1, 2]);
    learner.put("k", "lost").expect(201);
    let lost = token(&learner, "x");

    fleet.roll_back(&[0, 1, 2]);
    fleet.run_all();
    for node in fleet.voters.iter().chain([&learner]) {
        until_problem(node, "history_lost", "app has writes that a leader lacks");
        until_doctor_says(node, "quorumd recover");
    }
    assert!(token(&fleet.voters[0], "x") > lost);
    for target in ["/readyz", "/v1/kv/k", "/v1/kv/k?consistency=local&min_revision=1"] {
        assert!(learner.get(target).expect(503).text().contains("lost writes"), "{target}");
    }
    post(&learner.socket, "/v1/locks/y?for=1s", "").expect(503);

    // A restart finds the loss again, and the data is still whole.
    learner.stop();
    fleet.run_learner(&mut learner, "--ephemeral=1h");
    until_problem(&learner, "history_lost", "app has writes that a leader lacks");
    assert_eq!(learner.get("/v1/kv/k?consistency=local").text(), "lost");
    let save = format!("backup save --local {}", fleet.file("lost.backup").display());
    assert!(ctl(&learner, &save).contains(": 1 key at revision"));

    lose_volume(&mut learner);
    fleet.run_learner(&mut learner, "--ephemeral=1h");
    learner.until_ready();
    learner.get("/v1/kv/k").expect(404);
    until_doctor_says(&fleet.voters[0], "no problems found");
}

#[test]
fn a_recovery_keeps_the_writes_that_only_the_third_voter_has() {
    let mut fleet = Fleet::start(3);
    ctl(&fleet.voters[0], "members transfer-leader q1");
    fleet.snapshot(&[0, 1]);
    fleet.voters[2].put("k", "lost").expect(201);
    fleet.voters[2].stop();

    fleet.roll_back(&[0, 1]);
    (0..2).for_each(|voter| fleet.run(voter));
    fleet.voters[0].until_ready();
    fleet.run(2);
    until_problem(&fleet.voters[2], "history_lost", "q3 has writes that a leader lacks");
    fleet.voters[2].get("/v1/kv/k").expect(503);

    fleet.voters[..2].iter_mut().for_each(lose_volume);
    fleet.voters[2].stop();
    let recover = ["recover", "--force-new-cluster", "--yes", "--config"];
    expect(0, quorumd().args(recover).arg(&fleet.voters[2].config));
    fleet.run(2);
    fleet.voters[2].until_ready();
    assert_eq!(fleet.voters[2].get("/v1/kv/k").text(), "lost");
}

#[test]
#[ignore = "slow"]
fn with_bootstrap_never_voters_wait_for_their_volumes() {
    let mut fleet = Fleet::start(3);
    fleet.voters[0].put("k", "v").expect(201);
    fleet.snapshot(&[0, 1, 2]);
    fleet.voters.iter_mut().for_each(lose_volume);

    // One voter with the setting is enough, even if it is not the one that would bootstrap.
    fleet.run(0);
    fleet.run(1);
    let mut command = fleet.voter_command(2);
    command.args(["--bootstrap", "never"]);
    fleet.voters[2].spawn(command);
    until_problem(&fleet.voters[2], "waiting_to_be_added", "mount the volumes");
    until_problem(&fleet.voters[0], "starting", "waiting for q3");

    fleet.roll_back(&[0, 1, 2]);
    fleet.run_all();
    assert_eq!(fleet.voters[0].get("/v1/kv/k").text(), "v");

    // It does not keep an empty voter from replacing its predecessor.
    lose_volume(&mut fleet.voters[2]);
    let mut command = fleet.voter_command(2);
    command.args(["--bootstrap", "never"]);
    fleet.voters[2].spawn(command);
    fleet.voters[2].until_ready();
}

#[test]
#[ignore = "slow"]
fn voters_that_return_with_replaced_volumes_say_so() {
    let mut fleet = Fleet::start(3);
    for voter in 0..3 {
        fleet.snapshot(&[voter]);
        lose_volume(&mut fleet.voters[voter]);
        fleet.run(voter);
        fleet.voters[voter].until_ready();
    }
    assert!(fleet.voters.iter().all(|node| problem(node, "voter_replaced").is_none()));

    fleet.roll_back(&[0, 1, 2]);
    (0..3).for_each(|voter| fleet.run(voter));
    for node in &fleet.voters {
        until_doctor_says(node, "start them on their newest volumes");
    }
}

/// Restarts all voters twice, so that their boots and terms exceed those of a snapshot.
fn restart_twice(fleet: &mut Fleet, after_each: impl Fn()) {
    for _ in 0..2 {
        fleet.voters.iter_mut().for_each(Node::kill);
        fleet.run_all();
        after_each();
    }
}

#[test]
#[ignore = "slow"]
fn a_learner_that_joined_after_the_snapshots_and_saw_later_terms_is_found() {
    let mut fleet = Fleet::start(3);
    fleet.snapshot(&[0, 1, 2]);
    let learner = fleet.learner("app", "--ttl=1h");
    restart_twice(&mut fleet, || learner.until_readable());
    let lost = token(&learner, "x");

    fleet.roll_back(&[0, 1, 2]);
    fleet.run_all();
    until_problem(&learner, "history_lost", "app has writes that a leader lacks");
    until_doctor_says(&fleet.voters[0], "app has writes that a leader lacks");
    assert!(token(&fleet.voters[0], "x") > lost);
}

#[test]
#[ignore = "slow"]
fn a_voter_that_refuses_the_restored_majority_says_so() {
    let mut fleet = Fleet::start(3);
    fleet.snapshot(&[0, 1]);
    restart_twice(&mut fleet, || ());
    wait_until("q3 has links with both", || {
        let status = fleet.voters[2].status()?;
        status["links"].as_array()?.iter().all(|link| link["connected"] == true).then_some(())
    });

    fleet.roll_back(&[0, 1]);
    (0..2).for_each(|voter| fleet.run(voter));
    until_problem(&fleet.voters[2], "history_lost", "q1 and q2 went back to older data");
}
