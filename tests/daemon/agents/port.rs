//! Sends requests directly to the port for agents, and checks that a token has only its rights.

use quorumd::server::api::route_patterns;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Options, wait_until};
use crate::support::http::post;

pub const STEP: &[(&str, &str)] = &[("quorumd-agent-step", r#"{"identity":"one"}"#)];

pub fn one_voter(rules: &[(&str, &str)]) -> AgentCluster {
    AgentCluster::with(&Options { size: Some(1), ..Options::default() }, rules)
}

#[test]
fn every_route_refuses_a_token_that_lacks_the_right() {
    let more = "access: {all: {uids: 1-4294967294, admin: true}}\n".to_owned();
    let options = Options { size: Some(1), more, ..Options::default() };
    let agents = AgentCluster::with(&options, &[("shop", &ALL.replace('*', "own")), ("bank", ALL)]);
    let member = &agents.cluster.nodes[0];
    let [shop, bank] = ["shop", "bank"].map(|rule| agents.connect(0, rule));
    shop.ask("PUT /v1/kv/own", &[], "1").expect(201);
    bank.ask("PUT /v1/kv/other", &[], "1").expect(201);
    let lock = bank.ask("POST /v1/locks/own?for=1h", &[], "").expect(200).json();
    bank.ask("POST /v1/locks/private?for=1h", &[], "").expect(200);
    let leases = [
        bank.ask("POST /v1/leases", &[], r#"{"ttl":"1h"}"#),
        post(&member.socket, "/v1/leases", r#"{"ttl":"1h"}"#),
    ];
    let revision = || member.get("/v1/kv?prefix=").number("quorumd-revision");
    let before = revision();

    for lease in leases.map(|it| it.json()["lease"].as_str().unwrap().to_owned()) {
        for (method, pattern) in route_patterns() {
            let path = pattern.replace("{*rest}", "other").replace("{rest}", &lease);
            let (query, body, status) = match (method, &*path) {
                (_, "/v1/kv" | "/v1/log" | "/v1/watch") => ("?prefix=o", "", 403),
                (_, "/v1/takeover") => ("?lock=private&token=1", "", 403),
                (_, "/v1/diff") => ("?prefix=o&since=1", "", 403),
                (_, "/v1/txn") => ("", r#"{"then":[{"get":{"key":"other"}}]}"#, 403),
                (_, "/v1/access/check") => ("", r#"{"right":"admin","uid":0}"#, 403),
                ("POST", "/v1/lead/other") => ("?for=5s", "", 403),
                ("PUT" | "DELETE", "/v1/locks/other" | "/v1/elections/other") => {
                    ("?token=1", "", 403)
                }
                ("DELETE", "/v1/barriers/other") => ("?place=1", "", 403),
                // These name nothing of others.
                (_, "/v1/locks" | "/v1/elections" | "/v1/barriers") => {
                    ("?start_after=own", "", 200)
                }
                ("POST", "/v1/leases") => ("", r#"{"bind":"connection"}"#, 400),
                (_, "/v1/jumps" | "/v1/leases" | "/v1/status" | "/v1/reports/other") => {
                    ("", "", 200)
                }
                _ if path.starts_with("/problems/") => ("", "", 404),
                _ => ("", "", 403),
            };
            let response = shop.ask(&format!("{method} {path}{query}"), STEP, body);
            let text = response.text();
            assert_eq!(response.status, status, "{method} {path}: {text}");
            assert!(!text.contains("n1") && !text.contains("bank"), "{method} {path}: {text}");
        }
    }

    shop.ask(&format!("DELETE /v1/locks/own?token={}", lock["token"]), &[], "").expect(403);
    shop.ask(&format!("POST /v1/locks/own?for=2h&token={}", lock["token"]), &[], "").expect(403);
    shop.ask("POST /v1/locks/own?for=5s&pid=1", &[], "").expect(400);
    shop.ask("POST /v1/leases", &[], r#"{"bind":"process","pid":1}"#).expect(400);
    assert_eq!(revision(), before);
}

#[test]
fn even_the_widest_rule_learns_nothing_about_the_members() {
    let agents = one_voter(&[("shop", ALL)]);
    let mut shop = agents.connect(0, "shop");
    shop.ask("POST /v1/locks/a?for=1h", &[], "").expect(200);
    for key in [quorumd::base::DRAINED_KEY, quorumd::base::AGENT_PREFIX, "_access/a", "_ca/nodes"] {
        shop.get(&format!("/v1/kv/{key}")).expect(403);
    }
    for path in ["/v1/members", "/v1/joins", "/v1/services", "/metrics"] {
        assert!(shop.get(path).expect(403).text().contains("a member"));
    }
    shop.get(&format!("/v1/kv/{}a", quorumd::base::PAUSE_PREFIX)).expect(404);
    assert!(shop.ask("HEAD /v1/status", &[], "").expect(200).body.is_empty());

    for path in ["/v1/kv?", "/v1/log?", "/v1/diff?since=0&"] {
        shop.get(&format!("{path}prefix=_")).expect(403);
        assert!(!shop.get(&format!("{path}prefix=")).expect(200).text().contains("\"_"));
    }

    shop.host = "renamed";
    let status = shop.get("/v1/status").json();
    assert_eq!((&status["node"], &status["members"]), (&json!("pod@shop"), &json!([])));
    assert_eq!(status["cluster_id"], agents.cluster.nodes[0].status().unwrap()["cluster_id"]);

    let mut invalid = agents.connect(0, "shop");
    invalid.host = "pod@bank";
    invalid.get("/v1/status").expect(400);
}

#[test]
fn beats_tell_when_a_member_stops_or_has_lost_its_majority() {
    let mut agents = AgentCluster::start(&[("shop", ALL)]);
    for node in [0, 1] {
        let shop = agents.connect(node, "shop");
        let mut session = shop.send("GET /agent/session", &[], "").unwrap();
        shop.get("/agent/session").expect(429);
        let mut next =
            || serde_json::from_slice::<Value>(&shop.next(&mut session).unwrap()).unwrap();
        let first = next();
        assert_eq!(first["name"], "pod@shop");
        assert_eq!(first["addresses"].as_array().unwrap().len(), 2);
        wait_until("the member is ready", || (next() == json!({"ready": true})).then_some(()));

        match node {
            0 => agents.cluster.nodes[0].signal(Signal::TERM),
            _ => agents.cluster.nodes[2].kill(),
        }
        wait_until("the member is not ready", || (next()["ready"] == false).then_some(()));
        if node == 0 {
            assert!(agents.cluster.nodes[0].until_ended().success());
        }
    }
}
