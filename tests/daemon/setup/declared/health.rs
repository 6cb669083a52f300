//! Tests what counts as a problem when voters are missing, and when ephemeral learners leave.

use rustix::process::Signal;

use super::{Fleet, ctl, expect, members, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::harness::{Node, quorumctl, wait_until};

#[test]
#[ignore = "slow"]
fn listed_voters_that_do_not_vote_are_a_problem_and_two_voters_a_notice() {
    let mut fleet = Fleet::start(1);
    fleet.voters[0].stop();
    fleet.voters.push(fleet.host("q2"));
    (0..2).for_each(|voter| fleet.run(voter));

    let first = &fleet.voters[0];
    let advice = until_problem(first, "voter_missing", "do not vote (q2)");
    assert!(expect(4, quorumctl(&first.socket).arg("doctor")).contains(&advice));
    until_problem(&fleet.voters[1], "waiting_to_be_added", "members add");
    ctl(first, advice.split_once("`quorumctl ").unwrap().1.trim_end_matches('`'));

    until_doctor_says(first, "no problems found");
    until_doctor_says(first, "q1, q2: the cluster has two voters");
    expect(0, quorumctl(&first.socket).arg("doctor"));
    assert!(first.get("/metrics").text().contains(r#"code="two_voters",severity="notice""#));

    ctl(first, "members demote q2");
    until_problem(first, "voter_missing", "`quorumctl members promote q2`");
}

#[test]
#[ignore = "slow"]
fn every_host_shows_a_hung_voter_and_a_hung_learner_until_they_return() {
    let fleet = Fleet::start(3);
    let learners = ["app1", "app2"].map(|name| fleet.learner(name, "--ephemeral=1h"));
    let hung = [&fleet.voters[2], &learners[1]];
    let others = [&fleet.voters[0], &fleet.voters[1], &learners[0]];
    let shows = |node: &Node, wanted: &[&str]| {
        let status = node.status()?;
        let notes = status["health"].as_array()?.iter();
        let unreachable = notes.filter(|note| note["code"] == "peer_unreachable").count();
        let silent = status["members"].as_array()?.iter().filter(|it| it["active"] == false);
        let names = Vec::from_iter(silent.filter_map(|member| member["name"].as_str()));
        (names == wanted && unreachable == wanted.len()).then_some(())
    };

    hung.iter().for_each(|node| node.signal(Signal::STOP));
    for node in others {
        wait_until(&format!("{} misses both", node.name), || shows(node, &["app2", "q3"]));
    }
    hung.iter().for_each(|node| node.signal(Signal::CONT));
    for node in others.into_iter().chain(hung) {
        wait_until(&format!("{} misses nobody", node.name), || shows(node, &[]));
    }
}

#[test]
#[ignore = "slow"]
fn a_learner_is_missed_only_if_it_has_not_stopped_cleanly() {
    const HOUR: &str = "--ephemeral=1h";
    let fleet = Fleet::start(1);
    let voter = &fleet.voters[0];
    let mut learner = fleet.learner("app", HOUR);
    wait_until("it has a record", || voter.get("/v1/kv?prefix=_ephemeral/").text().find("app"));

    learner.stop();
    wait_until("the leader hears nothing from it", || {
        (voter.get("/v1/members").json()["members"].to_string()).find(r#""active":false"#)
    });
    let metrics = voter.get("/metrics").text();
    assert!(!metrics.contains("quorumd_problems{"), "{metrics}");
    assert!(!metrics.contains(r#"lag_entries{peer="app"}"#), "{metrics}");
    expect(0, quorumctl(&voter.socket).arg("doctor"));

    fleet.run_learner(&mut learner, HOUR);
    wait_until("its stop is withdrawn", || {
        (!voter.get("/v1/kv/_ca/nodes/app").text().contains("stopped")).then_some(())
    });
    learner.kill();
    until_problem(voter, "peer_unreachable", "app");
    until_doctor_says(voter, "app does not answer");
}

#[test]
fn a_stopped_learner_is_missed_while_something_waits_for_it() {
    let fleet = Fleet::start(1);
    let voter = &fleet.voters[0];
    let mut learner = fleet.learner("app", "--ephemeral=1h");
    wait_until("it has a record", || voter.get("/v1/kv?prefix=_ephemeral/").text().find("app"));
    learner.stop();
    assert_eq!(problem(voter, "peer_unreachable"), None);

    ctl(voter, "ca rotate");
    until_doctor_says(voter, "blocks the rotation of the CA");
}

#[test]
#[ignore = "slow"]
fn a_dead_learner_is_removed_although_no_leader_lasts_for_its_limit() {
    let fleet = Fleet::start(3);
    drop(fleet.learner("app", "--ephemeral=12s"));

    let silent_ms = |node: &Node| node.get("/v1/cluster").json()["silent"][0]["silent_ms"].as_u64();
    let is_removed = |node: &Node| members(node) == "q1 q2 q3";
    for leader in fleet.voters.iter().cycle().take(6) {
        wait_until("this term has lasted 8 s", || {
            (is_removed(leader) || silent_ms(leader) >= Some(8_000)).then_some(())
        });
        if is_removed(leader) {
            return;
        }
        ctl(leader, &format!("members transfer-leader {}", leader.name));
    }
    panic!("the learner has outlived five leaders");
}
