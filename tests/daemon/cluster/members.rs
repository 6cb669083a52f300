//! Tests that members can be added, removed and replaced while callers continue to write.

use std::fs;
use std::io::BufReader;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::harness::{Cluster, Options, quorumctl, wait_until};
use crate::support::http::{Stream, ask, get, put, read_answer, request, send};
use crate::support::workload::Load;

/// Runs `quorumctl` with the daemon of a node. Returns its exit status, its output and its errors.
fn ctl(cluster: &Cluster, node: usize, arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = quorumctl(cluster.socket(node)).args(arguments).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Runs `quorumctl`, which must succeed, and returns its output.
#[track_caller]
fn expect_success(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let (code, out, err) = ctl(cluster, node, arguments);
    assert_eq!(code, Some(0), "{arguments:?}: {out}{err}");
    out
}

/// Returns the members that a node knows, each as `n1 voter`.
fn members(cluster: &Cluster, node: usize) -> Vec<String> {
    let answer = get(cluster.socket(node), "/v1/members").expect(200).json();
    let member = |member: &Value| {
        format!("{} {}", member["name"].as_str().unwrap(), member["role"].as_str().unwrap())
    };
    answer["members"].as_array().unwrap().iter().map(member).collect()
}

#[track_caller]
fn until_members(cluster: &Cluster, nodes: &[usize], wanted: &[&str]) {
    for &node in nodes {
        wait_until("the node knows the new members", || {
            (members(cluster, node) == wanted).then_some(())
        });
    }
}

fn at(cluster: &Cluster, node: usize) -> String {
    format!("{}={}", cluster.nodes[node].name, cluster.nodes[node].port.address)
}

fn add(cluster: &mut Cluster, more: &[&str]) -> usize {
    let node = cluster.start_new_node();
    let mut arguments = vec!["members", "add"];
    let place = at(cluster, node);
    arguments.push(&place);
    arguments.extend(more);
    expect_success(cluster, 0, &arguments);
    cluster.nodes[node].until_ready();
    node
}

#[test]
fn cluster_grows_to_five_voters_and_shrinks_to_three() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    cluster.nodes[0].put("first", "x").expect(201);
    let warned = {
        let node = cluster.start_new_node();
        let place = at(&cluster, node);
        expect_success(&cluster, 0, &["members", "add", &place, "--voter"])
    };
    assert!(warned.contains("use an odd number of voters"), "{warned}");
    cluster.nodes[1].until_ready();
    add(&mut cluster, &["--voter"]);
    until_members(&cluster, &[0, 1, 2], &["n1 voter", "n2 voter", "n3 voter"]);
    // One command makes two learners voters.
    add(&mut cluster, &[]);
    add(&mut cluster, &[]);
    let promote = ["members", "promote", "n4", "n5"];
    let (code, _, refused) = ctl(&cluster, 3, &promote);
    assert!(code == Some(1) && refused.contains("run the command on a voter"), "{refused}");
    expect_success(&cluster, 1, &promote);
    let five = ["n1 voter", "n2 voter", "n3 voter", "n4 voter", "n5 voter"];
    until_members(&cluster, &[0, 1, 2, 3, 4], &five);
    cluster.nodes[4].get("/v1/kv/first").expect(200);
    // Three of five voters are a quorum.
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    cluster.nodes[2].until_readable();
    cluster.nodes[2].put("with-three", "x").expect(201);
    cluster.restart_node(0);
    cluster.restart_node(1);
    expect_success(&cluster, 0, &["members", "set", "--voters", "n3,n4,n5", "--learners", "n1"]);
    until_members(&cluster, &[0, 2, 3, 4], &["n1 learner", "n3 voter", "n4 voter", "n5 voter"]);
    let status = wait_until("the node reports that it was removed", || {
        cluster.nodes[1].status().filter(|status| status["state"] == "removed")
    });
    let detail = status["health"][0]["detail"].as_str().unwrap();
    assert!(detail.contains("removed from the cluster at index"), "{detail}");
    let refused = put(cluster.socket(1), "/v1/kv/x", "v").expect(503).json();
    assert_eq!((&refused["code"], &refused["applied"]), (&"unavailable".into(), &"no".into()));
    assert_eq!(cluster.nodes[1].get("/v1/kv/first?consistency=local").status, 503);
    assert_eq!(cluster.nodes[1].get("/readyz").status, 503);
    assert_eq!(cluster.nodes[1].get("/healthz").status, 200);
    // The node reports this after a restart too. It can be added again with its old data directory.
    cluster.nodes[1].stop();
    cluster.run(1);
    wait_until("the node still reports that it was removed", || {
        cluster.nodes[1].status().filter(|status| status["state"] == "removed")
    });
    let place = at(&cluster, 1);
    expect_success(&cluster, 2, &["members", "add", &place]);
    cluster.nodes[1].until_ready();
    cluster.nodes[1].get("/v1/kv/with-three").expect(200);
    let notes = cluster.nodes[1].status().unwrap()["notes"].clone();
    assert_eq!(notes[0]["code"], "members_differ", "{notes}");
}

#[test]
#[ignore = "slow"]
fn wiped_node_replaces_the_member_of_its_name() {
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.sockets(), 1);
    load.until_more(20);
    let wiped = cluster.others(cluster.leader())[0];
    let [through, _] = cluster.others(wiped);
    let name = cluster.nodes[wiped].name.clone();
    cluster.nodes[wiped].kill();
    fs::remove_dir_all(&cluster.nodes[wiped].data).unwrap();
    cluster.run(wiped);
    cluster.nodes[wiped].until_waiting();
    load.until_more_by(&cluster.others(wiped), 5);
    let leader = cluster.agreed_leader(&cluster.others(wiped));
    expect_success(&cluster, through, &["members", "replace", &name]);
    let status = cluster.nodes[leader].status().unwrap();
    let links = status["links"].as_array().unwrap();
    assert!(links.iter().all(|link| link["connected"] == true), "{status:#}");
    cluster.nodes[wiped].until_ready();
    load.until_more_by(&[wiped], 5);
    until_members(&cluster, &[0, 1, 2], &["n1 voter", "n2 voter", "n3 voter"]);
    // The node counts as a voter again: without another node, the quorum needs it.
    cluster.nodes[through].kill();
    load.until_more_by(&[wiped], 5);
    cluster.restart_node(through);
    let results = load.end();
    cluster.until_states_agree();
    results.verify(cluster.socket(wiped));
    let (code, _, err) = ctl(&cluster, through, &["members", "replace", &name]);
    assert_eq!(code, Some(1), "{err}");
    assert!(err.contains("nothing was replaced"), "{err}");
}

#[test]
#[ignore = "slow"]
fn removing_the_leader_loses_and_repeats_no_write() {
    let mut cluster = Cluster::start();
    let load = Load::start(cluster.sockets(), 2);
    load.until_more(50);
    let leader = cluster.leader();
    let rest = cluster.others(leader);
    let name = cluster.nodes[leader].name.clone();
    expect_success(&cluster, rest[0], &["members", "remove", &name]);
    load.until_more_by(&rest, 20);
    let next = cluster.agreed_leader(&rest);
    assert_ne!(next, leader);
    wait_until("the old leader reports that it was removed", || {
        cluster.nodes[leader].status().filter(|status| status["state"] == "removed")
    });
    let results = load.end();
    for node in rest {
        results.verify(cluster.socket(node));
    }
    eprintln!("{} unknown, {} unavailable", results.unknown, results.unavailable);
    assert_eq!(cluster.nodes[leader].stop().code(), Some(0));
}

#[test]
fn change_that_an_election_loses_is_proposed_again() {
    // Lost writes put the change beyond the end of the next leader's log.
    for lost_writes in [0, 20] {
        let cluster = Cluster::with(&Options { proxied: true, ..Options::default() });
        let network = cluster.network.as_ref().unwrap();
        let leader = cluster.leader();
        let rest = cluster.others(leader);
        let [own, voter, learner] = [leader, rest[0], rest[1]].map(|it| &cluster.nodes[it].name);
        let body =
            serde_json::json!({"voters": [own, voter], "learners": [learner], "force": true});
        let json = [("Accept", "application/json")];
        let change = request("PUT /v1/members?timeout=1m", &json, body.to_string().as_bytes());
        let write = request("PUT /v1/kv/a?timeout=100ms", &[], b"");

        network.isolate(leader);
        let socket = cluster.socket(leader);
        let _writes = Vec::from_iter((0..lost_writes).map(|_| send(socket, &write).unwrap()));
        let open = send(socket, &change).unwrap();
        wait_until("the others have elected a leader", || {
            let leads = |&node: &usize| cluster.nodes[node].status().unwrap()["role"] == "leader";
            rest.into_iter().find(leads)
        });
        cluster.nodes[rest[0]].put("b", "committed").expect(201);
        network.heal();

        let done = read_answer(&mut BufReader::new(open), false).unwrap().expect(200).json();
        assert!(done["learners"][learner].is_string(), "{done}");
    }
}

#[test]
fn next_leader_finishes_a_change_of_the_members() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let rest = cluster.others(leader);
    let node = cluster.start_new_node();
    let place = cluster.nodes[node].port.address;
    // The new node is stopped with SIGSTOP after it has identified itself. So the change has to
    // wait for it.
    let body = format!(r#"{{"voters":["n1","n2","n3",{{"name":"n4","address":"{place}"}}]}}"#);
    let stream = Stream::open(cluster.socket(rest[0]), "PUT /v1/members", &[], body.as_bytes());
    cluster.nodes[node].signal(Signal::STOP);
    let first = stream.next();
    assert_eq!(first["state"], "catching_up", "{first}");
    cluster.nodes[leader].kill();
    cluster.agreed_leader(&rest);
    cluster.nodes[node].signal(Signal::CONT);
    let (_, done) = stream.until("state", "done");
    assert!(done["voters"]["n4"].is_string(), "{done}");
    cluster.restart_node(leader);
    let four = ["n1 voter", "n2 voter", "n3 voter", "n4 voter"];
    until_members(&cluster, &[0, 1, 2, 3], &four);
    cluster.nodes[node].until_ready();
}

#[test]
fn set_without_learners_removes_them_only_with_a_confirmation() {
    let mut cluster = Cluster::start();
    add(&mut cluster, &[]);
    let (code, _, err) = ctl(&cluster, 0, &["members", "set", "--voters", "n1,n2,n3"]);
    assert!(code == Some(2) && err.contains("keep them with --learners n4"), "{err}");
    assert_eq!(members(&cluster, 0).len(), 4);

    expect_success(&cluster, 0, &["members", "set", "--voters", "n1,n2,n3", "--yes"]);
    assert_eq!(members(&cluster, 0).len(), 3);
}

#[test]
fn learner_serves_all_requests_of_its_host() {
    let mut cluster = Cluster::start();
    let learner = add(&mut cluster, &[]);
    let socket = cluster.nodes[learner].socket.clone();
    assert_eq!(cluster.nodes[learner].status().unwrap()["role"], "learner");
    let watch = Stream::open(&socket, "GET /v1/watch?prefix=l/", &[], b"");
    assert_eq!(watch.next()["type"], "synced");
    // A learner forwards writes to the leader, and its local reads include them. Linearizable reads
    // include the writes of other nodes.
    put(&socket, "/v1/kv/l/1", "mine").expect(201);
    assert_eq!(get(&socket, "/v1/kv/l/1?consistency=local").expect(200).text(), "mine");
    cluster.nodes[0].put("l/2", "theirs").expect(201);
    assert_eq!(get(&socket, "/v1/kv/l/2").expect(200).text(), "theirs");
    for key in ["l/1", "l/2"] {
        let change = watch.next();
        assert_eq!(change["events"][0]["key"], key, "{change}");
    }
    let held = ask(&socket, "POST /v1/leases", &[], br#"{"ttl":"10s"}"#).expect(201).json();
    let kept = format!("POST /v1/leases/{}/keepalive", held["lease"].as_str().unwrap());
    assert!(ask(&socket, &kept, &[], b"").expect(200).json()["valid_for_ms"].as_u64() > Some(0));
    let load = Load::start(cluster.sockets(), 1);
    load.until_more_by(&[learner], 10);
    let results = load.end();
    results.verify(&socket);
}

/// The leader has heard from the failed voter a moment ago, so it still counts it as active.
#[test]
#[ignore = "slow"]
fn removing_a_healthy_voter_is_refused_right_after_another_has_failed() {
    for (signal, is_impatient) in
        [(Signal::KILL, false), (Signal::STOP, false), (Signal::STOP, true)]
    {
        let cluster = Cluster::start();
        let leader = cluster.leader();
        let [failed, healthy] = cluster.others(leader);
        cluster.nodes[failed].signal(signal);
        let body = format!(r#"{{"voters":["n{}","n{}"]}}"#, leader + 1, failed + 1);
        let headers = [("Accept", "application/json")];
        let change = |timeout| {
            let request = format!("PUT /v1/members?timeout={timeout}");
            ask(cluster.socket(leader), &request, &headers, body.as_bytes())
        };
        if is_impatient {
            // This request ends before the leader has noticed the failure, and must change nothing.
            assert_ne!(change("100ms").status, 200);
        }
        let refused = change("10s").expect(412).json();
        let silent = format!("no answer from: n{}", failed + 1);
        assert!(refused["detail"].as_str().unwrap().contains(&silent), "{refused}");
        put(cluster.socket(healthy), "/v1/kv/k", "v").expect(201);
    }
}

#[test]
fn invalid_member_changes_are_refused_and_leadership_can_be_transferred() {
    let mut cluster = Cluster::start();
    let order = |cluster: &Cluster, body: &str| {
        let headers = [("Accept", "application/json")];
        ask(cluster.socket(0), "PUT /v1/members?timeout=10s", &headers, body.as_bytes())
    };
    let refused = order(&cluster, r#"{"voters":["n1","n2","n9"]}"#).expect(412).json();
    assert!(refused["detail"].as_str().unwrap().contains("no member named n9"), "{refused}");
    let nobody = r#"{"voters":["n1","n2","n3",{"name":"n4","address":"127.0.0.1:1"}]}"#;
    let refused = order(&cluster, nobody).expect(412).json();
    assert!(refused["detail"].as_str().unwrap().contains("cannot be reached"), "{refused}");
    order(&cluster, r#"{"voters":["n1","n1"]}"#).expect(400);
    order(&cluster, r#"{"voters":[]}"#).expect(412);
    order(&cluster, r#"{"votes":["n1"]}"#).expect(400);
    let stale = r#"{"voters":["n1","n2","n3"],"learners":[],"index":99999}"#;
    let same = order(&cluster, stale).expect(200).json();
    assert_eq!(same["voters"].as_object().unwrap().len(), 3, "the members are the same as before");
    let stale = r#"{"voters":["n1","n2"],"learners":["n3"],"index":99999}"#;
    assert_eq!(order(&cluster, stale).expect(409).code(), "conflict");
    // The leader refuses a change to two voters of which one is down.
    let leader = cluster.leader();
    let [away, stays] = cluster.others(leader);
    cluster.nodes[away].kill();
    let pair = format!("n{},n{}", leader + 1, away + 1);
    wait_until("the leader reports the voter as inactive", || {
        let known = get(cluster.socket(leader), "/v1/members").expect(200).json();
        (known["members"][away]["active"] == false).then_some(())
    });
    let (code, _, err) = ctl(&cluster, stays, &["members", "set", "--voters", &pair]);
    assert_eq!(code, Some(4), "{err}");
    assert!(err.contains("only 1 of the 2"), "{err}");
    cluster.restart_node(away);
    let name = &cluster.nodes[stays].name;
    let moved = expect_success(&cluster, away, &["members", "transfer-leader", name]);
    assert!(moved.starts_with(&format!("{name} leads")), "{moved}");
    assert_eq!(cluster.leader(), stays);
    expect_success(&cluster, away, &["members", "transfer-leader"]);
    assert_ne!(cluster.leader(), stays);
}
