//! Checks what lists show to agents, and what they show of agents to operators.

use serde_json::{Value, json};

use super::port::{STEP, one_voter};
use crate::support::agents::ALL;
use crate::support::harness::expect_ctl;
use crate::support::http::{get, post};

const SHOP_UID: &str = "4175025107";

#[test]
fn an_agent_lists_the_locks_and_elections_of_its_rule() {
    let rights = "read: [b, 'd/1*'], lock: 'd/*', campaign: e";
    let agents = one_voter(&[("shop", rights), ("bank", ALL)]);
    let [shop, bank] = ["shop", "bank"].map(|rule| agents.connect(0, rule));
    for name in ["a", "b", "bb", "d", "d/1", "d/2", "e"] {
        bank.ask(&format!("POST /v1/locks/{name}?for=1h"), &[], "").expect(200);
        bank.ask(&format!("POST /v1/lead/{name}?for=1h"), STEP, "").expect(200);
    }

    let agent = agents.agent("shop", "pod");
    for (command, names) in [("lock", ["b", "d/1", "d/2"]), ("elect", ["b", "d/1", "e"])] {
        let list = expect_ctl(&agent.socket, 0, &format!("{command} --list"));
        let heads = list.lines().filter(|line| line.starts_with(char::is_alphabetic));
        assert_eq!(Vec::from_iter(heads), names, "{list}");
    }
    for (after, name, more) in [("a", "b", true), ("b", "d/1", true), ("d/1", "d/2", false)] {
        let page = shop.get(&format!("/v1/locks?limit=1&start_after={after}")).json();
        assert!(page["locks"][0]["name"] == name && (page["more"] == true) == more, "{page}");
    }
}

#[test]
fn operators_see_a_rule_by_its_name_and_can_check_its_rights() {
    let agents = one_voter(&[("shop", "write: a, lock: a")]);
    let ctl = |status, line: &str| expect_ctl(agents.cluster.socket(0), status, line);
    let shop = agents.connect(0, "shop");
    shop.ask("PUT /v1/kv/a", &[], "1").expect(201);
    shop.ask("POST /v1/locks/a?for=1h", &[], "").expect(200);
    for line in ["lock --list", "lock a --history", "lease list", "log a"] {
        let list = ctl(0, line);
        assert!(list.contains("pod@shop") && !list.contains(SHOP_UID), "{list}");
    }

    assert!(ctl(0, "access list").lines().any(|it| it.contains("@shop") && it.contains(SHOP_UID)));
    let check = |status, right| ctl(status, &format!("access check {right} --uid {SHOP_UID}"));
    assert!(check(0, "write a").contains("an agent may write a, by the rule @shop"));
    assert!(check(4, "write b").contains("rules that apply: @shop"));

    // An agent borrows no reservation from its member.
    agents.cluster.nodes[0].put("_access/a", r#"{"nodes":["n1"],"write":["a"]}"#).expect(201);
    ctl(0, "access check write a");
    assert!(check(4, "write a").contains("reserved"));
    shop.ask("PUT /v1/kv/a", &[], "2").expect(403);
}

#[test]
fn a_caller_behind_an_agent_sees_the_rights_of_its_own_rule_only() {
    let agents = one_voter(&[("shop", "read: a, campaign: 'shop/*'"), ("bank", "read: 'vault/*'")]);
    let agent = agents.agent("shop", "pod");
    let said = expect_ctl(&agent.socket, 4, "access check campaign relay");
    assert!(said.contains("\n  @shop: read a; campaign shop/*\n"), "{said}");

    let check = post(&agent.socket, "/v1/access/check", r#"{"right":"admin"}"#).expect(200).json();
    let own = json!({"name": "@shop", "read": ["a"], "campaign": ["shop/*"], "admin": false});
    assert_eq!(check["rights"], json!([own]));
    assert!(get(&agent.socket, "/v1/access").expect(403).text().contains("access check"));
    assert!(expect_ctl(&agent.socket, 2, "access list").contains("access check"));
}

#[test]
fn services_name_all_leaders_and_standbys_but_no_drain_relies_on_an_agent() {
    let agents = one_voter(&[("shop", ALL)]);
    let member = &agents.cluster.nodes[0];
    let [first, mut second] = ["shop"; 2].map(|rule| agents.connect(0, rule));
    second.host = "two";
    let step = |name| post(&member.socket, &format!("/v1/lead/{name}?for=1h&id=1"), "");
    first.ask("POST /v1/lead/agents?for=1h", STEP, "").expect(200);
    second.ask("POST /v1/lead/agents?for=1h", STEP, "").expect(409);
    step("member").expect(200);
    first.ask("POST /v1/lead/member?for=1h", STEP, "").expect(409);
    first.ask("POST /v1/lead/mixed?for=1h", STEP, "").expect(200);
    step("mixed").expect(409);
    second.ask("POST /v1/lead/mixed?for=1h", STEP, "").expect(409);

    let list = member.get("/v1/services").json();
    let rows = list["services"].as_array().unwrap().iter().map(|it| {
        assert!(it["state"] == "running" && it["problem"].is_null(), "{it}");
        json!([it["name"], it["hosts"], it["standbys"]])
    });
    let expected = json!([
        ["agents", ["pod@shop"], ["two@shop"]],
        ["member", ["n1"], ["pod@shop"]],
        ["mixed", ["pod@shop"], ["n1", "two@shop"]],
    ]);
    assert_eq!(Value::from_iter(rows), expected);
    for view in ["services", "services member"] {
        let shown = expect_ctl(&member.socket, 0, view);
        let is_listed = |line: &str| {
            line.contains("pod@shop") && (line.starts_with("member") || line.contains("standby"))
        };
        assert!(shown.lines().any(is_listed), "{shown}");
    }
    assert!(expect_ctl(&member.socket, 4, "drain n1").contains("election/member"));
    assert!(expect_ctl(&member.socket, 4, "move member").contains("no standby on a member"));
}

#[test]
fn an_operator_can_end_the_leases_of_a_rule_that_poses_as_a_supervisor() {
    let agents = one_voter(&[("shop", ALL)]);
    let shop = agents.connect(0, "shop");
    let lease = shop.ask("POST /v1/leases", &[], r#"{"ttl":"1h"}"#).json();
    let body = json!({ "lease": lease["lease"] }).to_string();
    shop.ask("POST /v1/elections/service/db", &[], &body).expect(200);

    let revoke = format!("lease revoke --user {SHOP_UID} --locks --now --yes");
    let said = expect_ctl(agents.cluster.socket(0), 0, &revoke);
    assert!(said.contains("revoked 1, kept 0"), "{said}");
}
