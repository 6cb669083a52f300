//! Tests learners that join with `--token-file`, and the removal of ephemeral ones.

use std::fs;

use serde_json::Value;

use super::{Fleet, command_for, ctl, expect, lose_volume, members, save_token, until_doctor_says};
use crate::setup::join::hosts::until_problem;
use crate::support::harness::{Node, quorumctl, quorumd, wait_until};
use crate::support::http::{post, put};

const EPHEMERAL: &str = "--ephemeral=5s";
const STANDBY: &str = r#"{"state": "standby", "since_ms": 1}"#;

impl Fleet {
    /// Starts a learner with the token that has this option. Its first user creates the token.
    pub(super) fn run_learner(&self, node: &mut Node, option: &str) {
        let file = self.file(option);
        if !file.exists() {
            save_token(&file, &ctl(&self.voters[0], &format!("token create {option}")));
        }
        let mut command = command_for(node);
        command.arg("--token-file").arg(file);
        node.spawn(command);
    }

    pub(super) fn learner(&self, name: &str, option: &str) -> Node {
        let mut node = self.host(name);
        self.run_learner(&mut node, option);
        node.until_ready();
        node
    }

    /// Waits until the daemons' records about hosts are those of the only voter.
    #[track_caller]
    fn until_no_records(&self) {
        let count =
            |prefix| self.voters[0].get(&format!("/v1/kv?prefix={prefix}")).json()["count"].take();
        for (prefix, wanted) in [("_ephemeral/", 0), ("_joins/", 0), ("_services/", 0), ("_ca/", 2)]
        {
            wait_until(&format!("{prefix} is clean"), || (count(prefix) == wanted).then_some(()));
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_silent_learner_is_removed_and_returns_unless_an_operator_removed_it() {
    let fleet = Fleet::start(1);
    let voter = &fleet.voters[0];
    let mut learner = fleet.learner("app", EPHEMERAL);
    assert!(ctl(voter, "token list").contains("never"));
    post(&learner.socket, "/v1/locks/x?for=1h", "").expect(200);
    put(&learner.socket, "/v1/reports/files/files", STANDBY).expect(200);

    learner.kill();
    fleet.until_members("q1");
    fleet.until_no_records();
    post(&voter.socket, "/v1/locks/x?for=1s", "").expect(409);

    fleet.run_learner(&mut learner, EPHEMERAL);
    learner.until_ready();
    learner.put("k", "v").expect(201);

    // The drain belongs to the host, and not to its name.
    let is_drained = || voter.get("/v1/kv/_drained/hosts").text().contains("app");
    ctl(voter, "drain app");
    learner.kill();
    wait_until("the name is free", || (!is_drained()).then_some(()));
    fleet.run_learner(&mut learner, EPHEMERAL);
    learner.until_ready();
    assert!(is_drained());

    ctl(voter, "members remove app");
    until_problem(&learner, "cannot_rejoin", "an operator has removed this node");
    assert_eq!(members(voter), "q1");
}

#[test]
#[ignore = "slow"]
fn removal_spares_what_an_operator_must_see() {
    let fleet = Fleet::start(1);
    let voter = &fleet.voters[0];
    let fixed = fleet.learner("fixed", "--ttl=1h");
    let [rebooting, unmanaged, web] =
        ["rebooting", "unmanaged", "web"].map(|name| fleet.learner(name, EPHEMERAL));
    ctl(&rebooting, "reboot begin");
    put(&unmanaged.socket, "/v1/reports/service/db", STANDBY).expect(200);
    post(&voter.socket, "/v1/management/service/db?step=unmanage", "").expect(200);
    put(&web.socket, "/v1/reports/service/web", STANDBY).expect(200);

    // The one that is removed has been silent for the shortest time.
    drop((fixed, rebooting, unmanaged, web));
    fleet.until_members("fixed q1 rebooting unmanaged");
    let is_gone = |key: &str| (voter.get(&format!("/v1/kv/{key}")).status == 404).then_some(());
    wait_until("its certificate is forgotten", || is_gone("_ca/nodes/web"));
    until_doctor_says(voter, "service/web: it runs on no host");

    put(&voter.socket, "/v1/reports/service/web", STANDBY).expect(200);
    wait_until("its report is superseded", || is_gone("_services/web/service/web"));

    assert!(ctl(voter, "ca rotate").contains("the rotation revokes the join token"));
    assert!(!ctl(voter, "token list").contains("open"));
    let page = until_doctor_says(voter, "blocks the rotation of the CA");
    let findings = Vec::from_iter(page.split("\n\n").filter(|it| it.contains("fixed")));
    let [finding] = findings[..] else { panic!("{page}") };
    assert!(finding.contains("silent for at least") && finding.contains("members remove fixed`"));
}

#[test]
fn the_token_takes_a_name_only_from_a_silent_ephemeral_learner() {
    const HOUR: &str = "--ephemeral=1h";
    let fleet = Fleet::start(1);
    drop(fleet.learner("fixed", "--ttl=1h"));
    let first = fleet.learner("app", HOUR);

    let [mut second, ..] = ["app", "fixed", "q1"].map(|name| {
        let mut node = fleet.host(name);
        fleet.run_learner(&mut node, HOUR);
        until_problem(&node, "waiting_to_be_added", "is in use");
        node
    });
    drop(first);
    second.until_ready();
    fleet.until_members("app fixed q1");

    for options in ["--ephemeral=1s", "--ephemeral=31d"] {
        let mut command = quorumctl(&fleet.voters[0].socket);
        assert!(expect(1, command.args(["token", "create", options])).contains("5s to 30d"));
    }
}

#[test]
#[ignore = "slow"]
fn a_learner_keeps_the_data_of_a_lost_cluster_and_prevents_a_new_one() {
    let mut fleet = Fleet::start(1);
    let mut learner = fleet.learner("app", EPHEMERAL);
    learner.put("k", "v").expect(201);

    lose_volume(&mut fleet.voters[0]);
    fleet.run(0);
    until_problem(&fleet.voters[0], "waiting_to_be_added", "app has the data of one");
    learner.stop();
    fleet.voters[0].stop();
    fleet.run_all();

    fs::remove_file(fleet.file(EPHEMERAL)).unwrap();
    fleet.run_learner(&mut learner, EPHEMERAL);
    until_problem(&learner, "peer_unreachable", "another cluster");
    assert_eq!(learner.get("/v1/kv/k?consistency=local").text(), "v");
    assert_eq!(members(&fleet.voters[0]), "q1");
}

#[test]
#[ignore = "slow"]
fn a_recovery_from_a_learner_leaves_one_cluster() {
    let mut fleet = Fleet::start(1);
    let old_list = fleet.list();
    let mut learner = fleet.learner("app", EPHEMERAL);
    learner.put("k", "v").expect(201);
    lose_volume(&mut fleet.voters[0]);
    learner.stop();

    let mut recover = quorumd();
    recover.args(["recover", "--force-new-cluster", "--yes", "--config"]).arg(&learner.config);
    assert!(expect(2, &mut recover).contains("app is not one of `voters`"));
    fleet.voters.push(learner);
    fleet.run(1);
    until_problem(&fleet.voters[1], "no_leader", "");
    fleet.voters[1].stop();
    expect(0, &mut recover);
    fleet.run(1);
    fleet.voters[1].until_ready();

    fleet.run_with(0, &old_list, "secret");
    until_problem(&fleet.voters[0], "waiting_to_be_added", "app has the data of one");
    fleet.voters[0].stop();
    fleet.run(0);
    let advice = until_problem(&fleet.voters[0], "waiting_to_be_added", "members add");
    ctl(&fleet.voters[1], advice.split_once("quorumctl ").unwrap().1);
    assert_eq!(fleet.voters[1].get("/v1/kv/k").text(), "v");
    until_doctor_says(&fleet.voters[1], "no problems found");
}

#[test]
#[ignore = "slow"]
fn a_rotation_whose_new_key_was_lost_can_begin_again() {
    let mut fleet = Fleet::start(3);
    drop(fleet.learner("dead", "--ttl=1h"));
    ctl(&fleet.voters[0], "ca rotate");
    lose_volume(&mut fleet.voters[0]);
    fleet.run(0);
    fleet.voters[0].until_ready();

    let voter = &fleet.voters[0];
    until_problem(voter, "ca_rotation_stuck", "`quorumctl ca rotate` again");
    ctl(voter, "ca rotate");
    ctl(voter, "members remove dead");
    voter.until_rotated();
}

#[test]
#[ignore = "long: starts a hundred daemons"]
fn long_a_hundred_learners_come_and_go_without_a_trace() {
    let fleet = Fleet::start(1);
    for wave in 0..10 {
        // Some names come back before their last host was removed, and some after.
        let name = |number| format!("app{number}-{}", wave % (number + 1));
        let mut learners = Vec::from_iter((0..10).map(|number| fleet.host(&name(number))));
        learners.iter_mut().for_each(|learner| fleet.run_learner(learner, EPHEMERAL));
        for learner in &mut learners {
            learner.until_ready();
            put(&learner.socket, "/v1/reports/files/files", STANDBY).expect(200);
        }
    }

    fleet.until_members("q1");
    fleet.until_no_records();
    assert_eq!(fleet.voters[0].get("/v1/leases").json()["leases"], Value::Array(Vec::new()));
    until_doctor_says(&fleet.voters[0], "no problems found");
}
