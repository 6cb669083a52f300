//! Checks what operators see of a holder that is unreachable, or is being taken over.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::port::one_voter;
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{
    Cluster, Node, WAIT_TIMEOUT, ctl, expect_ctl, signal, wait_until, wait_within,
};
use crate::support::http::{ask, post};

const MARKS: &str = "/v1/kv?prefix=_services/@/unreachable/";

fn service(node: &Node, name: &str) -> Value {
    let list = node.get("/v1/services").json();
    let mut all = list["services"].as_array().into_iter().flatten();
    all.find(|it| it["name"] == name).cloned().unwrap_or_default()
}

#[track_caller]
fn until_state(node: &Node, name: &str, state: &str) -> Value {
    // A member needs 20 s to give up a silent connection. Without a leader, it knows no state.
    wait_within(WAIT_TIMEOUT + Duration::from_secs(30), &format!("{name} is {state}"), || {
        Some(service(node, name)).filter(|it| it["state"] == state && it["note"].is_null())
    })
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

#[test]
#[ignore = "slow"]
fn every_member_shows_the_holders_of_a_killed_agent_until_their_leases_end() {
    let agents = AgentCluster::start(&[("shop", ALL)]);
    let nodes = &agents.cluster.nodes;
    let [one, other] = agents.cluster.others(agents.cluster.leader());
    let start =
        |name, node| agents.agent_with("shop", name, &["--members", &agents.members(&[node])]);
    let (mut app, idle) = (start("app", one), start("idle", other));

    // An agent whose leader is in a long step sends nothing either.
    post(&idle.socket, "/v1/lead/quiet?for=1h&id=a", "").expect(200);
    let began_ms = now_ms();
    for shard in 0..17 {
        post(&app.socket, &format!("/v1/lead/shard{shard}?for=1h&id=a&ttl=2h"), "").expect(200);
    }
    post(&app.socket, "/v1/locks/import?for=1h", "").expect(200);
    app.kill();

    for node in nodes {
        let view = until_state(node, "shard3", "unknown");
        assert_eq!(view["problem"]["code"], "unreachable", "{view}");
        let mark = &view["candidates"][0]["unreachable"];
        let renewed_ms = mark["lease_ends_ms"].as_u64().unwrap() - 2 * 3_600_000;
        assert!((began_ms..now_ms()).contains(&renewed_ms), "{view}");
        assert_eq!(service(node, "quiet")["state"], "running");
        let metrics = node.get("/metrics").text();
        assert!(metrics.contains(r#"service="shard3",problem="unreachable"} 1"#), "{metrics}");
        assert!(!metrics.contains(r#"problem="down""#), "{metrics}");
    }
    let logs = String::from_iter(nodes.iter().map(Node::log));
    assert!(logs.contains("app@shop is unreachable") && !logs.contains("idle@shop"), "{logs}");

    let socket = &nodes[one].socket;
    let (status, findings, notes) = ctl(socket, &["doctor"]);
    assert_eq!((status, findings.matches("app@shop").count()), (Some(4), 1), "{findings}");
    assert!(findings.contains("and 12 others: app@shop is unreachable"), "{findings}");
    assert!(notes.contains("lock import: app@shop is unreachable"), "{notes}");
    for line in ["elect shard3 --list", "lock import --list"] {
        assert!(expect_ctl(&idle.socket, 0, line).contains("unreachable, lease ends by 2"));
    }

    let gone = "app@shop is disconnected: it still has 18 leases, and its locks and elections end";
    for (status, line) in [(3, "agents app@shop"), (3, "agents app"), (0, "agents @shop")] {
        assert!(expect_ctl(socket, status, line).contains(gone), "{line}");
    }
    assert!(expect_ctl(socket, 3, "agents apq@shop").contains("no agent or key matches"));

    expect_ctl(socket, 0, "lease revoke --user @shop --locks --now --yes");
    assert!(expect_ctl(socket, 3, "agents app@shop").contains("has no leases left"));
    wait_until("the marks are gone", || (nodes[0].get(MARKS).json()["count"] == 0).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_stopped_agent_is_unreachable_until_it_continues() {
    let agents = one_voter(&[("shop", ALL)]);
    let (member, app) = (&agents.cluster.nodes[0], agents.agent("shop", "app"));
    post(&app.socket, "/v1/lead/billing?for=1h&id=a", "").expect(200);
    let pid = app.process.as_ref().unwrap().0.id();

    signal(pid, Signal::STOP);
    until_state(member, "billing", "unknown");
    signal(pid, Signal::CONT);
    assert!(until_state(member, "billing", "running")["problem"].is_null());
}

#[test]
#[ignore = "slow"]
fn a_dead_member_neither_runs_a_service_nor_stands_by_but_its_agent_moves_on() {
    let mut agents = AgentCluster::start(&[("shop", ALL)]);
    let app = agents.agent("shop", "app");
    // An agent may dial several members, and then closes the spare connections.
    let name = wait_until("the agent has one member", || {
        let list = agents.cluster.nodes[0].get("/v1/agents").json();
        list["agents"][0]["member"]
            .as_str()
            .filter(|_| list["agents"][1].is_null())
            .map(String::from)
    });
    let dead = name[1..].parse::<usize>().unwrap() - 1;
    let [alive, _] = agents.cluster.others(dead);
    post(&app.socket, "/v1/lead/moved?for=1h&id=a", "").expect(200);

    let cluster: &mut Cluster = &mut agents.cluster;
    post(cluster.socket(dead), "/v1/lead/held?for=1h&id=a", "").expect(200);
    post(cluster.socket(alive), "/v1/lead/wanted?for=1h&id=a", "").expect(200);
    let lease = post(cluster.socket(dead), "/v1/leases", r#"{"ttl":"1h"}"#).json();
    let body = json!({ "lease": lease["lease"] }).to_string();
    let target = "POST /v1/elections/wanted?detach=true";
    let joined = ask(cluster.socket(dead), target, &[], body.as_bytes());
    assert_eq!(service(&cluster.nodes[alive], "wanted")["standbys"], json!([name]), "{joined:?}");
    cluster.nodes[dead].kill();

    let member = &cluster.nodes[alive];
    assert_eq!(until_state(member, "held", "unknown")["problem"]["code"], "unreachable");
    assert_eq!(service(member, "wanted")["standbys"], json!([]));
    assert_eq!(service(member, "moved")["state"], "running");
    let findings = expect_ctl(&member.socket, 4, "doctor");
    assert_eq!(findings.matches("election/held").count(), 1, "{findings}");
    assert!(findings.contains("it holds election/held until its lease ends by"), "{findings}");

    // A new leader leaves the marks as they are.
    let marks = || member.get(MARKS).json()["keys"].take();
    let before = marks();
    let leader = cluster.agreed_leader(&cluster.others(dead));
    let next = cluster.others(dead).into_iter().find(|node| *node != leader).unwrap();
    let logged = || cluster.nodes[next].log().matches("a host with locks is unreachable").count();
    let logged_before = logged();
    expect_ctl(&member.socket, 0, &format!("members transfer-leader n{}", next + 1));
    wait_until("the new leader misses the host", || (logged() > logged_before).then_some(()));
    assert_eq!(marks()[0]["create_revision"], before[0]["create_revision"], "{before}");

    cluster.restart_node(dead);
    until_state(&cluster.nodes[alive], "held", "running");
}

#[test]
fn a_takeover_is_shown_while_it_waits() {
    let agents = one_voter(&[("shop", ALL)]);
    let (member, app) = (&agents.cluster.nodes[0], agents.agent("shop", "app"));
    for (name, socket, host) in [("a", &member.socket, "n1"), ("b", &app.socket, "app@shop")] {
        let step = post(socket, &format!("/v1/lead/{name}?for=1h&id=a"), "").expect(200).json();
        let list = || expect_ctl(socket, 0, &format!("elect {name} --list"));
        assert!(!list().contains("taken over"));

        let target = format!("/v1/takeover?election={name}&token={}", step["token"]);
        post(&member.socket, &target, "").expect(200);
        assert!(list().contains("being taken over"));
        let note = format!("it is being taken over from {host}, by user ");
        for view in ["services", "doctor"] {
            let (_, page, notes) = ctl(&member.socket, &[view]);
            assert!(page.contains(&note) || notes.contains(&note), "{view}: {page}{notes}");
        }
    }
}
