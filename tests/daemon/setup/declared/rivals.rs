//! Tests what operators learn when a cluster returns after another one has replaced it.

use std::fs;
use std::time::SystemTime;

use quorumd::base::WallMillis;
use quorumd::engine::state::EpochStart;

use super::{AUTO, Fleet, command_for, ctl, expect, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::clock;
use crate::support::harness::{Cluster, Node, has, quorumd, wait_until};
use crate::support::http::{ask, post};

const HINT: &str = "rival-revision";

fn revision(node: &Node) -> u64 {
    node.status().unwrap()["revision"].as_u64().unwrap()
}

fn token(node: &Node, lock: &str) -> u64 {
    node.until_readable();
    let grant = post(&node.socket, &format!("/v1/locks/{lock}?for=1h"), "").expect(200);
    grant.json()["token"].as_u64().unwrap()
}

#[track_caller]
fn until_no_problem(node: &Node, code: &str) {
    wait_until(&format!("{} reports no {code}", node.name), || {
        let status = node.status().filter(|status| status["ready"] == true)?;
        status["health"].as_array()?.iter().all(|note| note["code"] != code).then_some(())
    });
}

/// Returns a cluster that lost power hours ago, and its running replacement.
fn rebuild() -> (Fleet, Fleet) {
    let mut old = Fleet::prepare(3);
    let (list, secret) = (old.list(), old.file("secret"));
    for node in &mut old.voters {
        let mut command = command_for(node);
        command.args(["--voters", &list, AUTO, "--secret-file"]).arg(&secret);
        clock::shift(&mut command, "-3h");
        node.spawn(command);
    }
    for node in &mut old.voters {
        node.until_ready();
        wait_until("the voter records its leader", || {
            fs::read(node.data.join("last_contact")).ok().filter(|it| !it.is_empty())
        });
    }
    let backup = old.voters[0].get("/v1/backup").expect(200).body;
    old.voters.iter_mut().for_each(Node::kill);

    let mut new = old.twin(3);
    new.run_all();
    ask(&new.voters[0].socket, "PUT /v1/backup", &[], &backup).expect(200);
    wait_until("a jump to the clock would pass the new cluster", || {
        let now = WallMillis(quorumd::support::os::millis_since_1970(SystemTime::now()));
        (EpochStart::draw(now, 0).revision.get() > revision(&new.voters[0]) + 1_000).then_some(())
    });
    (old, new)
}

#[test]
#[ignore = "slow"]
fn returning_voters_page_while_they_serve_and_their_tokens_are_remembered() {
    if !has(&["faketime"]) {
        return;
    }
    let (mut old, mut new) = rebuild();
    old.run_with(0, &new.list(), "secret");
    for node in &new.voters {
        until_problem(node, "second_cluster", "another cluster");
        assert_eq!(problem(node, "split_brain"), None, "one voter has no leader");
    }

    (1..3).for_each(|voter| old.run_with(voter, &new.list(), "secret"));
    old.voters.iter_mut().for_each(Node::until_ready);
    for node in &new.voters {
        until_problem(node, "split_brain", "two clusters serve");
        until_problem(node, "tokens_behind", "First stop that cluster");
    }
    // A cluster does not serve during an election, so the problem can be absent at any one moment.
    let series = r#"problems{code="split_brain",severity="critical"} 1"#;
    wait_until("the metrics show it", || new.voters[0].get("/metrics").text().find(series));
    wait_until("the side that dials knows too", || {
        old.voters.iter().find_map(|node| problem(node, "split_brain"))
    });
    let old_token = token(&old.voters[0], "both");
    assert!(token(&new.voters[0], "both") < old_token, "nothing jumps or stops by itself");

    old.voters[1..].iter_mut().for_each(Node::kill);
    new.voters.iter().for_each(|node| until_no_problem(node, "split_brain"));
    until_problem(&new.voters[0], "second_cluster", "another cluster");
    drop(old);

    new.voters[0].stop();
    new.run(0);
    until_problem(&new.voters[0], "tokens_behind", HINT);
    fs::remove_file(new.voters[0].data.join(HINT)).unwrap();
    until_no_problem(&new.voters[0], "tokens_behind");
    until_doctor_says(
        &new.voters[0],
        "run: quorumctl backup save FILE && quorumctl backup restore",
    );

    until_no_problem(&new.voters[1], "second_cluster");
    new.voters[0].until_readable();
    let backup = new.file("backup").display().to_string();
    ctl(&new.voters[0], &format!("backup save {backup}"));
    ctl(&new.voters[0], &format!("backup restore --yes {backup}"));
    assert!(token(&new.voters[0], "later") > old_token);
    for node in &new.voters {
        until_no_problem(node, "tokens_behind");
        wait_until("the hint is removed", || (!node.data.join(HINT).exists()).then_some(()));
    }
}

#[test]
#[ignore = "slow"]
fn a_recovered_node_pages_while_the_majority_that_it_has_left_serves() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].kill();
    let recover = ["recover", "--force-new-cluster", "--yes", "--config"];
    expect(0, quorumd().args(recover).arg(&cluster.nodes[0].config));
    cluster.restart_node(0);
    until_problem(&cluster.nodes[0], "split_brain", "two clusters serve");
    assert_eq!(problem(&cluster.nodes[0], "tokens_behind"), None);

    cluster.nodes[1].kill();
    until_no_problem(&cluster.nodes[0], "split_brain");
}
