//! Tests that the journal of every voter says what operators have done, and that records keep the
//! name of a removed host.

use rustix::process::Signal;

use crate::support::harness::{Cluster, ctl, expect_ctl, wait_until};
use crate::support::http::{ask, post};

/// Returns the actions in the journal of a node, once one of them contains `last`.
fn actions(cluster: &Cluster, node: usize, last: &str) -> Vec<String> {
    wait_until(last, || {
        let log = cluster.nodes[node].log();
        let lines = log.lines().filter_map(|line| line.split_once("operator action: "));
        let actions: Vec<String> = lines.map(|(_, action)| action.to_owned()).collect();
        actions.iter().any(|action| action.contains(last)).then_some(actions)
    })
}

fn lock(cluster: &Cluster, node: usize, name: &str) -> serde_json::Value {
    post(cluster.socket(node), &format!("/v1/locks/{name}?for=1h"), "").expect(200).json()
}

#[test]
fn every_voter_logs_each_action_once_and_no_routine_work() {
    let mut cluster = Cluster::start();
    let socket = cluster.socket(0).to_owned();
    let run = |line: &str| expect_ctl(&socket, 0, line);

    run("put key secret");
    run("lock routine -- true");
    let release = format!("DELETE /v1/locks/own?token={}", lock(&cluster, 1, "own")["token"]);
    ask(&socket, &release, &[], b"").expect(200);
    let backup = cluster.nodes[0].home.join("backup").display().to_string();
    assert!(run(&format!("backup save {backup}")).contains(": 1 key at"));
    assert!(run(&format!("backup save {backup}")).contains("replaces the earlier file"));

    let token = lock(&cluster, 0, "nightly")["token"].take();
    let release = format!("lock nightly --release {token} --now --yes");
    run(&release);
    let token = lock(&cluster, 0, "weekly")["token"].take();
    for _ in 0..2 {
        post(&socket, &format!("/v1/takeover?lock=weekly&token={token}"), "").expect(200);
    }
    assert_ne!(ctl(&socket, &Vec::from_iter(release.split(' '))).0, Some(0));
    run("members transfer-leader n1");
    cluster.nodes[0].put("_drained/hosts", r#"{"hosts":{"n3":1}}"#).expect(201);
    run("undrain n3");
    cluster.nodes[0].put("_moves/db", r#"{"kind":"lock","to":"n2"}"#).expect(201);
    assert_eq!(ctl(&socket, &["pause", "a\"\nb", "--allow-unknown", "--reason=secret"]).0, Some(0));
    let deletion = ask(&socket, "DELETE /v1/kv?prefix=&all=true", &[], b"").expect(200);
    let revision = deletion.number("quorumd-revision");
    post(&socket, "/v1/compact", &format!(r#"{{"revision":{revision}}}"#)).expect(200);
    run(&format!("backup restore --yes {backup}"));

    // A stop saves no state, so the restart applies these entries again.
    actions(&cluster, 1, "restored");
    cluster.nodes[1].stop();
    cluster.run(1);
    cluster.nodes[1].until_ready();
    run("pause last --allow-unknown");

    let compacted = format!("compacted the history up to revision {revision}");
    let wanted = [
        r#"on n1 out of the lock "nightly""#,
        r#"on n1 out of the lock "weekly""#,
        "made n1 the leader of the cluster",
        r#"drained "n3""#,
        r#"undrained "n3""#,
        r#"began to move "db" to "n2""#,
        r#"paused "a\"\nb""#,
        "deleted all keys",
        compacted.as_str(),
        "restored a backup (keys: 1)",
        r#"paused "last""#,
    ];
    let uid = rustix::process::getuid().as_raw();
    for node in 0..3 {
        let actions = actions(&cluster, node, "last");
        assert_eq!(actions.len(), wanted.len(), "{actions:#?}");
        for wanted in wanted {
            let wanted = format!("{wanted} host=n1 uid={uid} at=");
            assert!(actions.iter().any(|it| it.contains(&wanted)), "{wanted}: {actions:#?}");
        }
        assert!(!actions.concat().contains("secret"));
    }
}

#[test]
fn records_keep_the_name_of_a_leader_that_has_removed_itself() {
    let cluster = Cluster::start();
    for line in ["members transfer-leader n3", "put key value", "lock past -- true"] {
        expect_ctl(cluster.socket(2), 0, line);
    }
    lock(&cluster, 2, "held");
    expect_ctl(cluster.socket(2), 0, "members remove n3");

    for node in 0..2 {
        actions(&cluster, node, "requested to remove n3 host=n3");
        for line in ["lock past --history", "lock --list", "lease list", "log key"] {
            let words = Vec::from_iter(line.split(' '));
            wait_until(line, || ctl(cluster.socket(node), &words).1.find("n3 (removed)"));
        }
    }
}

#[test]
fn an_action_with_an_unknown_outcome_leaves_a_line() {
    let cluster = Cluster::start();
    // A leader that has already missed its followers refuses the request instead.
    wait_until("a request has an unknown outcome", || {
        let leader = cluster.leader();
        let followers = cluster.others(leader).map(|node| &cluster.nodes[node]);
        followers.iter().for_each(|node| node.signal(Signal::STOP));
        let answer = post(cluster.socket(leader), "/v1/compact?timeout=100ms", r#"{"revision":1}"#);
        if answer.status == 504 {
            let is_logged = || cluster.nodes[leader].log().contains("on this host: sent POST");
            wait_until("its host logs it during the outage", || is_logged().then_some(()));
        }
        followers.iter().for_each(|node| node.signal(Signal::CONT));
        (answer.status == 504).then_some(())
    });
    for node in 0..3 {
        actions(&cluster, node, "sent POST /v1/compact, whose outcome is unknown");
    }
}
