//! Tests voters with the default settings, which start a cluster only on command.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::Signal;

use super::{Fleet, command_for, ctl, lose_volume, until_doctor_says};
use crate::setup::join::hosts::until_problem;
use crate::support::harness::{Node, Process, expect_ctl, quorumctl, wait_until};
use crate::support::http::{self, post};

const EMPTY: &str = "no member of a cluster responds";
/// The `cluster_id` of a node that is still starting.
const NO_CLUSTER: &str = "0";
const REQUESTED: &str = "an operator has requested a new cluster";

impl Fleet {
    fn run_by_default(&mut self, voters: impl IntoIterator<Item = usize>) {
        for voter in voters {
            let mut command = command_for(&self.voters[voter]);
            command.args(["--voters", &self.list(), "--secret-file"]).arg(self.file("secret"));
            self.voters[voter].spawn(command);
            wait_until("the daemon responds", || self.voters[voter].status());
        }
    }

    /// Returns a backup with the key `k`, and three voters that have lost all data since.
    fn after_loss() -> (Self, PathBuf) {
        let mut fleet = Self::start(3);
        let backup = fleet.file("backup");
        fleet.voters[0].put("k", "v").expect(201);
        ctl(&fleet.voters[0], &format!("backup save {}", backup.display()));
        fleet.voters.iter_mut().for_each(lose_volume);
        fleet.run_by_default(0..3);
        for node in &fleet.voters {
            until_problem(node, "waiting_to_be_added", EMPTY);
        }
        (fleet, backup)
    }

    /// Returns the identity of the cluster, when all voters serve in the same one.
    #[track_caller]
    fn one_cluster(&mut self) -> String {
        self.voters.iter_mut().for_each(Node::until_ready);
        let id = |node: &Node| node.status().unwrap()["cluster_id"].as_str().unwrap().to_owned();
        let first = id(&self.voters[0]);
        assert!(self.voters.iter().all(|node| id(node) == first));
        first
    }
}

fn spawn(node: &Node, line: &str) -> Process {
    Process::spawn(quorumctl(&node.socket).args(line.split(' ')).stdin(Stdio::piped()))
}

/// Returns the status of a restore that reads these bytes from a pipe.
fn restore_from_pipe(node: &Node, bytes: &[u8]) -> Option<i32> {
    let mut restore = spawn(node, "backup restore --yes -");
    restore.0.stdin.take().unwrap().write_all(bytes).unwrap();
    restore.until_ended().code()
}

#[test]
fn empty_voters_name_the_three_possibilities_and_begin_on_one_command() {
    let mut fleet = Fleet::prepare(3);
    // The command waits for its own daemon too.
    let mut early = spawn(&fleet.voters[2], "bootstrap");
    fleet.run_by_default([2, 1]);
    let node = &fleet.voters[1];
    node.until_logged(EMPTY);
    for page in [until_doctor_says(node, EMPTY), ctl(node, "status"), node.log()] {
        for words in ["mount the volumes", "quorumctl backup restore FILE", "quorumctl bootstrap"] {
            assert!(page.contains(words), "{page}");
        }
    }
    node.get("/v1/kv/k").expect(503);

    fleet.run_by_default([0]);
    assert!(early.until_ended().success());
    fleet.voters[2].put("k", "v").expect(201);
    let cluster = fleet.one_cluster();
    assert!(expect_ctl(&fleet.voters[0].socket, 4, "bootstrap").contains("already belongs"));

    lose_volume(&mut fleet.voters[0]);
    fleet.run_by_default([0]);
    assert_eq!(fleet.one_cluster(), cluster);
    assert_eq!(fleet.voters[0].get("/v1/kv/k").text(), "v");
}

/// Only the last command can have created the cluster, because it succeeds.
#[test]
#[ignore = "slow"]
fn a_request_that_has_ended_creates_nothing_later() {
    let mut fleet = Fleet::prepare(3);
    fleet.run_by_default([0, 1]);
    let late = expect_ctl(&fleet.voters[0].socket, 5, "bootstrap --timeout 6s");
    assert!(late.contains("waiting for q3"), "{late}");

    let killed = spawn(&fleet.voters[1], "bootstrap");
    fleet.voters[1].until_logged(REQUESTED);
    drop(killed);
    fleet.voters[1].until_logged("the request has ended");

    // This caller has gone before the daemon reads its request.
    fleet.voters[0].signal(Signal::STOP);
    let request = http::request("POST /v1/bootstrap?timeout=1m", &[], b"");
    drop(http::send(&fleet.voters[0].socket, &request).unwrap());
    fleet.run_by_default([2]);
    fleet.voters[0].signal(Signal::CONT);

    // A request on a voter with a smaller name would win.
    ctl(&fleet.voters[2], "bootstrap");
    fleet.one_cluster();

    fleet.voters.iter_mut().for_each(lose_volume);
    fleet.run_by_default(0..3);
    ctl(&fleet.voters[1], "bootstrap");
}

#[test]
#[ignore = "slow"]
fn simultaneous_commands_create_one_cluster() {
    let mut fleet = Fleet::prepare(3);
    let mut commands = [0, 1, 2, 2].map(|voter| spawn(&fleet.voters[voter], "bootstrap"));
    fleet.run_by_default(0..3);

    let mut statuses = commands.each_mut().map(|it| it.until_ended().code().unwrap());
    statuses.sort_unstable();
    assert_eq!(statuses, [0, 4, 4, 4]);
    fleet.one_cluster();
}

#[test]
#[ignore = "slow"]
fn both_commands_are_refused_beside_a_member_with_data() {
    let mut fleet = Fleet::start(3);
    let mut learner = fleet.learner("app", "--ephemeral=1h");
    let restore = format!("backup restore --yes {}", fleet.file("backup").display());
    ctl(&learner, &format!("backup save {}", fleet.file("backup").display()));

    fleet.voters[..2].iter_mut().for_each(lose_volume);
    fleet.run_by_default(0..2);
    for line in ["bootstrap", &restore] {
        assert!(expect_ctl(&fleet.voters[0].socket, 4, line).contains("q3 has the data of one"));
    }

    // No voter knows the learner's address, and it still counts after it has stopped.
    fleet.voters.iter_mut().for_each(lose_volume);
    fleet.run_by_default(0..3);
    until_problem(&fleet.voters[1], "waiting_to_be_added", "app has the data of one");
    learner.stop();
    for line in ["bootstrap", &restore] {
        assert!(expect_ctl(&fleet.voters[1].socket, 4, line).contains("app has the data of one"));
    }

    // One voter that has heard of the learner is enough.
    for voter in [0, 2] {
        fleet.voters[voter].kill();
        fleet.run_by_default([voter]);
    }
    let late = expect_ctl(&fleet.voters[0].socket, 5, "bootstrap --timeout 15s");
    assert!(late.contains("q2 (it is starting, has heard of another cluster"), "{late}");
}

#[test]
#[ignore = "slow"]
fn a_restore_starts_the_cluster_and_a_bad_file_starts_none() {
    let (mut fleet, backup) = Fleet::after_loss();
    let (bytes, bad) = (fs::read(&backup).unwrap(), fleet.file("bad"));
    let truncated = &bytes[..bytes.len() - 1];
    fs::write(&bad, truncated).unwrap();

    let node = &fleet.voters[1];
    expect_ctl(&node.socket, 1, &format!("backup restore --yes {}", bad.display()));
    assert_eq!(restore_from_pipe(node, truncated), Some(1));
    assert!(!node.log().contains(REQUESTED));

    std::thread::scope(|scope| {
        for reader in &fleet.voters {
            scope.spawn(move || {
                let served = || Some(reader.get("/v1/kv/k")).filter(|it| it.status != 503);
                assert_eq!(wait_until("the voter serves", served).expect(200).text(), "v");
            });
        }
        assert_eq!(restore_from_pipe(node, &bytes), Some(0));
    });
    fleet.one_cluster();
}

#[test]
#[ignore = "slow"]
fn a_restore_that_was_interrupted_is_finished_on_any_voter() {
    let (mut fleet, backup) = Fleet::after_loss();
    assert_eq!(fleet.voters[2].status().unwrap()["cluster_id"], NO_CLUSTER);
    // This is the command's first request. Then it dies, and so do all daemons.
    post(&fleet.voters[2].socket, "/v1/bootstrap?restore=true&timeout=1m", "").expect(202);
    let stored_cluster = || fleet.voters[2].status().filter(|it| it["cluster_id"] != NO_CLUSTER);
    wait_until("q3 has stored the new cluster", stored_cluster);
    fleet.voters.iter_mut().for_each(Node::kill);
    fleet.run_by_default(0..3);

    expect_ctl(&fleet.voters[1].socket, 4, "bootstrap");
    fleet.voters.iter().for_each(|node| drop(node.get("/v1/kv/k").expect(503)));
    ctl(&fleet.voters[0], &format!("backup restore --yes {}", backup.display()));
    fleet.one_cluster();
    assert_eq!(fleet.voters[2].get("/v1/kv/k").text(), "v");
    post(&fleet.voters[2].socket, "/v1/bootstrap?restore=true", "").expect(409);
}

#[test]
#[ignore = "slow"]
fn bootstrap_auto_does_not_overtake_a_restore() {
    let mut fleet = Fleet::prepare(2);
    fleet.run(1);
    wait_until("the daemon responds", || fleet.voters[1].status());
    let request = http::request("POST /v1/bootstrap?restore=true&timeout=1m", &[], b"");
    let _caller = http::send(&fleet.voters[1].socket, &request).unwrap();
    fleet.voters[1].until_logged(REQUESTED);

    fleet.run(0);
    until_problem(&fleet.voters[0], "awaits_restore", "waits for its backup");
}

/// The empty request comes first, and is on the voter with the smallest name.
#[test]
#[ignore = "slow"]
fn a_waiting_restore_wins_over_an_empty_bootstrap() {
    for (restoring, place) in [(1, "on q2"), (0, "on this node")] {
        let mut fleet = Fleet::prepare(3);
        fleet.run_by_default(0..2);
        let socket = &fleet.voters[0].socket;
        let refused = || {
            let said = expect_ctl(socket, 4, "bootstrap --timeout 20s");
            assert!(said.contains("a restore is waiting") && said.contains(place), "{said}");
        };

        let _caller = std::thread::scope(|scope| {
            scope.spawn(refused);
            fleet.voters[0].until_logged(REQUESTED);
            let request = http::request("POST /v1/bootstrap?restore=true&timeout=1m", &[], b"");
            http::send(&fleet.voters[restoring].socket, &request).unwrap()
        });
        // So is one that comes later.
        refused();

        fleet.run_by_default([2]);
        until_problem(&fleet.voters[0], "awaits_restore", "waits for its backup");
        let late = expect_ctl(&fleet.voters[0].socket, 4, "bootstrap");
        assert!(late.contains("a restore is starting"), "{late}");
    }
}
