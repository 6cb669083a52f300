//! Tests two clusters, or a cluster and new hosts, that have one secret and the same names.

use std::fs;

use super::{Fleet, ctl, lose_volume, save_token, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::harness::{Node, Process, quorumctl, wait_until};
use crate::support::http::{ask, post, put};

impl Fleet {
    /// Prepares other hosts with the same names and secret.
    pub(super) fn twin(&self, size: usize) -> Self {
        let twin = Self::prepare(size);
        fs::copy(self.file("secret"), twin.file("secret")).unwrap();
        twin
    }

    /// Lets the list lead to other addresses, as if DNS had changed. No voter moves.
    fn move_names(&mut self, list: &str) {
        for voter in 0..self.voters.len() {
            self.voters[voter].stop();
            self.run_with(voter, list, "secret");
            self.voters[voter].until_ready();
        }
    }
}

#[track_caller]
fn lock(node: &Node, name: &str, status: u16) {
    post(&node.socket, &format!("/v1/locks/{name}?for=1h"), "").expect(status);
}

#[test]
#[ignore = "slow"]
fn empty_hosts_at_the_listed_addresses_bootstrap_no_second_cluster() {
    for size in [1, 3] {
        let mut blue = Fleet::start(size);
        let mut green = blue.twin(size);
        blue.move_names(&green.list());
        (0..size).for_each(|voter| green.run(voter));
        for node in &green.voters {
            until_problem(node, "waiting_to_be_added", "has the data of one");
        }
        lock(&blue.voters[0], "x", 200);
    }
}

#[test]
#[ignore = "slow"]
fn only_the_new_cluster_at_the_addresses_of_an_older_one_stops_granting() {
    let mut blue = Fleet::start(3);
    let mut green = blue.twin(3);
    green.run_all();
    let token = ctl(&green.voters[0], "token create");
    save_token(&green.file("--ttl=1h"), &token);
    let learner = green.learner("app", "--ttl=1h");
    blue.move_names(&green.list());

    for node in green.voters.iter().chain([&learner]) {
        until_problem(node, "split_cluster", "at the addresses of an older one");
        lock(node, "x", 503);
        wait_until("keys are refused", || (node.get("/v1/kv/k").status == 503).then_some(()));
    }
    until_problem(&green.voters[0], "second_cluster", "another cluster with the same CA");
    until_doctor_says(&blue.voters[0], "another cluster with the same CA");
    lock(&blue.voters[0], "x", 200);
    wait_until("a blocked cluster pages nobody as a split brain", || {
        let mut all = blue.voters.iter().chain(&green.voters);
        all.all(|it| problem(it, "split_brain").is_none()).then_some(())
    });

    // Without a link, the last old voter reaches only strangers. It waits for its peers.
    blue.voters[..2].iter_mut().for_each(Node::kill);
    blue.voters[2].stop();
    blue.run_with(2, &green.list(), "secret");
    until_problem(&blue.voters[2], "second_cluster", "another cluster");
    blue.run(0);
    blue.voters[2].until_ready();

    drop(blue);
    let node = &green.voters[0];
    wait_until("the older cluster is gone", || {
        green.voters.iter().all(|it| problem(it, "second_cluster").is_none()).then_some(())
    });
    let advice = problem(node, "split_cluster").unwrap();
    ctl(node, advice.rsplit_once("quorumctl ").unwrap().1.trim_end_matches('`'));
    lock(node, "x", 200);
}

#[test]
#[ignore = "slow"]
fn a_blocked_cluster_renews_nothing_on_any_host() {
    let mut blue = Fleet::start(3);
    let mut green = blue.twin(3);
    green.run_all();
    let holders = green.voters.iter().map(|node| {
        let mut command = quorumctl(&node.socket);
        command.args(["lock", &node.name, "--ttl", "10s", "--", "sh", "-c"]);
        let holder =
            Process::spawn(command.arg("touch works; exec sleep 999").current_dir(&node.home));
        wait_until("the command runs", || node.home.join("works").exists().then_some(()));
        holder
    });
    let holders: Vec<Process> = holders.collect();
    let node = &green.voters[0];
    let lease = post(&node.socket, "/v1/leases", r#"{"ttl": "1h"}"#).json();
    let keepalive = format!("/v1/leases/{}/keepalive", lease["lease"].as_str().unwrap());

    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| post(&node.socket, "/v1/locks/q2?for=1h&wait=5m", ""));
        blue.move_names(&green.list());
        for mut holder in holders {
            assert!(
                !wait_until("the command is stopped", || holder.0.try_wait().unwrap()).success()
            );
        }
        waiter.join().unwrap().expect(503);
    });
    for node in &green.voters {
        post(&node.socket, &keepalive, "").expect(503);
    }

    drop(blue);
    let advice = problem(node, "split_cluster").unwrap();
    ctl(node, advice.rsplit_once("quorumctl ").unwrap().1.trim_end_matches('`'));
    post(&node.socket, &keepalive, "").expect(200);
    ctl(node, "lock q1 -- true");
}

#[test]
#[ignore = "slow"]
fn a_cluster_goes_on_if_it_is_older_or_restored_or_only_one_address_is_shared() {
    let older = Fleet::start(3);
    let mut dialer = older.twin(3);
    dialer.run_all();
    let mut newer = older.twin(3);
    newer.run_all();
    let mut restored = older.twin(3);
    restored.run_all();
    let backup = restored.file("backup").display().to_string();
    ctl(&restored.voters[0], &format!("backup save {backup}"));
    ctl(&restored.voters[0], &format!("backup restore --yes {backup}"));

    let first = |fleet: &Fleet| fleet.list().split_once(',').unwrap().0.to_owned();
    let one_shared = dialer.list().replace(&first(&dialer), &first(&newer));
    for (list, other) in
        [(older.list(), &older), (restored.list(), &restored), (one_shared, &newer)]
    {
        dialer.move_names(&list);
        until_problem(&other.voters[0], "second_cluster", "another cluster");
    }

    // By now, the first two have been dialed for many rounds, and the third for at least two.
    wait_until("the dials end", || {
        problem(&restored.voters[0], "second_cluster").is_none().then_some(())
    });
    assert_eq!(problem(&newer.voters[0], "split_brain"), None);
    for fleet in [&older, &dialer, &newer, &restored] {
        lock(&fleet.voters[0], "x", 200);
    }
}

#[test]
fn a_block_that_was_decided_before_a_restore_fails_after_it() {
    const TARGET: &str = "/v1/kv/_drained/hosts";
    for drained in [None, Some(r#"{"hosts":{"app":1}}"#)] {
        let fleet = Fleet::start(3);
        let (restorer, late) = (&fleet.voters[0], &fleet.voters[1]);
        let written = drained.map(|record| put(&restorer.socket, TARGET, record).expect(201));
        let seen = written.as_ref().map(|answer| answer.header("etag").unwrap());
        let backup = restorer.get("/v1/backup").expect(200).body;
        ask(&restorer.socket, "PUT /v1/backup", &[], &backup).expect(200);

        // This is the write of a member that has not applied the restore yet.
        let unchanged = seen.map_or(("If-None-Match", "*"), |etag| ("If-Match", etag));
        let block = br#"{"hosts":{},"split":"late"}"#;
        ask(&late.socket, &format!("PUT {TARGET}"), &[unchanged], block).expect(412);
        assert_eq!(late.get(TARGET).expect(200).text(), drained.unwrap_or(r#"{"hosts":{}}"#));
        lock(late, "x", 200);
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_ends_the_block_and_keeps_the_drain_of_an_operator() {
    let mut blue = Fleet::start(3);
    let mut green = blue.twin(3);
    green.run_all();
    let node = &green.voters[0];
    let drained = r#"{"hosts":{"app":1}}"#;
    node.put("_drained/hosts", drained).expect(201);
    let backup = node.get("/v1/backup").expect(200).body;
    blue.move_names(&green.list());
    until_problem(node, "split_cluster", "at the addresses of an older one");

    ask(&node.socket, "PUT /v1/backup", &[], &backup).expect(200);
    assert_eq!(node.get("/v1/kv/_drained/hosts").expect(200).text(), drained);
    lock(node, "x", 200);
}

#[test]
#[ignore = "slow"]
fn a_learner_keeps_running_at_the_recycled_address_of_another_clusters_learner() {
    let production = Fleet::start(3);
    let mut staging = production.twin(3);
    staging.run_all();

    let mut host = staging.learner("app", "--ephemeral=1h");
    lose_volume(&mut host);
    production.run_learner(&mut host, "--ephemeral=1h");
    until_problem(&host, "second_cluster", "another cluster");
    for node in &staging.voters {
        until_problem(node, "second_cluster", "a node app of another cluster");
    }
    for node in &production.voters {
        until_problem(node, "second_cluster", "app has met another cluster");
    }
    host.until_ready();
    for node in staging.voters.iter().chain(&production.voters).chain([&host]) {
        assert_eq!([problem(node, "split_brain"), problem(node, "tokens_behind")], [None, None]);
    }
    lock(&host, "x", 200);
}
