//! Checks the list of agents, and the problems of their rules.

use std::fs;
use std::time::Instant;

use quorumd::server::pki::AgentToken;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

use super::port::one_voter;
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Node, ctl, expect_ctl, wait_until};
use crate::support::machine::run_alone;

/// Returns true if the metrics count a problem with this code.
pub(super) fn has_problem(node: &Node, code: &str) -> bool {
    node.get("/metrics").text().contains(&format!("quorumd_problems{{code=\"{code}\""))
}

fn key_of(agents: &AgentCluster, rule: &str) -> String {
    AgentToken::load(&agents.token(rule)).unwrap().key()
}

#[test]
fn the_list_has_the_agents_and_keys_of_all_members_and_names_a_silent_one() {
    let rules = [("bank", "read: a, max_streams: 1"), ("idle", ALL), ("shop", ALL)];
    let mut agents = AgentCluster::start(&rules);
    let mut web = agents.agent_with("shop", "web", &["--members", &agents.members(&[1])]);
    let bank = agents.connect(2, "bank");
    let _watch =
        bank.send("GET /v1/watch?key=a", &[("quorumd-agent-version", "a\tb")], "").unwrap();
    bank.get("/v1/kv/a").expect(429);

    let member = &agents.cluster.nodes[0];
    // An agent dials again if its handshake is slow, and then closes the spare connection.
    let list = wait_until("each agent has one connection", || {
        Some(member.get("/v1/agents").expect(200).json()).filter(|list| list["agents"][2].is_null())
    });
    let fields = ["host", "rule", "key", "version", "member", "open_requests", "refusals"];
    let rows = list["agents"].as_array().unwrap().iter().map(|it| fields.map(|name| &it[name]));
    let version = member.get("/v1/status").json()["version"].clone();
    let expected = json!([
        ["pod", "bank", key_of(&agents, "bank"), null, "n3", 1, 1],
        ["web", "shop", key_of(&agents, "shop"), version, "n2", 0, 0],
    ]);
    assert_eq!(json!(Vec::from_iter(rows)), expected);

    let socket = member.socket.clone();
    let show = |status, name| expect_ctl(&socket, status, &format!("agents {name}"));
    for name in ["@shop", "web", "web@shop"] {
        let page = show(0, name);
        assert!(page.contains("web@shop") && !page.contains("@bank"), "{page}");
        assert!(page.contains(" now ") && page.contains("n1, n2, n3"), "{page}");
    }
    assert!(show(0, "@idle").contains("not in the last"));
    show(3, "web@bank");
    web.kill();
    wait_until("the key has a last use", || show(0, "@shop").find(" ago "));

    // The list needs no leader.
    agents.cluster.nodes[1..].iter_mut().for_each(Node::kill);
    assert!(show(0, "pod").contains("the agents and keys of n3 are missing"));
}

#[test]
#[ignore = "slow"]
fn without_a_leader_each_agent_counts_once_and_says_why_it_is_not_ready() {
    let mut agents = AgentCluster::start(&[("shop", ALL)]);
    let only_n1 = ["--members", &agents.members(&[0])];
    let mut pod = agents.agent_with("shop", "pod", &only_n1);
    let namesake = agents.connect(0, "shop");
    let headers = [("quorumd-agent-process", "1")];
    let _watch = namesake.send("GET /v1/watch?key=a", &headers, "").unwrap();
    agents.cluster.nodes[1..].iter_mut().for_each(Node::kill);

    // By the time that it gives up its first spare connection, it has opened several more.
    wait_until("it gives up a connection", || pod.log().find("it is not ready"));
    let member = &agents.cluster.nodes[0];
    let counts = |count: usize| {
        let list = member.get("/v1/agents").expect(200).json();
        let metric = format!("quorumd_agents{{rule=\"shop\"}} {count}\n");
        let has_rows = list["agents"].as_array().unwrap().len() == count;
        (has_rows && member.get("/metrics").text().contains(&metric)).then_some(())
    };
    wait_until("both agents count once", || counts(2));

    let page = expect_ctl(&pod.socket, 0, "status");
    assert!(page.contains("agent, not ready: ") && page.contains("may be out of date"), "{page}");
    pod.kill();
    wait_until("only the namesake is left", || counts(1));
}

#[test]
#[ignore = "slow"]
fn a_list_of_several_pages_has_each_row_once() {
    check_pages(210);
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_a_list_of_5000_agents_on_one_member_is_complete() {
    run_alone();
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    check_pages(5_000);
}

fn check_pages(count: usize) {
    let rule = "r".repeat(60);
    let agents = AgentCluster::start(&[(&rule, "read: a, max_connections: 5000")]);
    let keys = |rule| Vec::from_iter((0..8).map(|key| format!("k{rule:020}{key:021}A")));
    let rules = (0..64).map(|rule| format!("    r{rule:050}: {{keys: {:?}}}\n", keys(rule)));
    agents.edit(1, "  rules:\n", &format!("  rules:\n{}", String::from_iter(rules)));

    // `Direct` would need a thread for each connection.
    let (runtime, address) = (Runtime::new().unwrap(), agents.address(1));
    let tls = TlsConnector::from(
        AgentToken::load(&agents.token(&rule)).unwrap().client_config().unwrap(),
    );
    let connect = async |number: usize| {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let socket = tls.connect(address.ip().into(), socket).await.unwrap();
        let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let request = http::Request::get("https://q/v1/watch?key=a")
            .header("quorumd-agent-host", format!("{number:060}"));
        sender.send_request(request.body(()).unwrap(), true).unwrap().0.await.unwrap()
    };
    // One at a time, because a busy member drops connections that wait too long for their turn.
    let _watches = Vec::from_iter((0..count).map(|number| runtime.block_on(connect(number))));

    let started = Instant::now();
    let list = expect_ctl(agents.cluster.socket(0), 0, "agents -o json");
    eprintln!("listing {count} agents took {:?}", started.elapsed());
    let list: serde_json::Value = serde_json::from_str(&list).unwrap();
    let hosts = list["agents"].as_array().unwrap().iter().map(|it| it["host"].as_str().unwrap());
    assert!(hosts.map(|host| host.parse::<usize>().unwrap()).eq(0..count), "{}", list["members"]);
    let keys = list["keys"].as_array().unwrap();
    assert_eq!(keys.iter().filter(|key| key["members"] == json!(["n2"])).count(), 512);
}

#[test]
fn a_rule_near_or_at_a_limit_is_one_problem() {
    let agents = one_voter(&[("shop", "read: a, max_streams: 10")]);
    let (member, shop) = (&agents.cluster.nodes[0], agents.connect(0, "shop"));
    let watch = |_| shop.send("GET /v1/watch?key=a", &[], "").unwrap();
    let mut watches = Vec::from_iter((0..8).map(watch));
    assert!(!has_problem(member, "agent_limit"));
    let ratio = r#"quorumd_limit_used_ratio{limit="agents.rules.shop.max_streams"} 0.8"#;
    assert!(member.get("/metrics").text().contains(ratio));

    watches.extend((8..10).map(watch));
    let doctor = || expect_ctl(&member.socket, 4, "doctor");
    assert!(doctor().contains("agents.rules.shop.max_streams: 10 of 10 open requests"));
    shop.get("/v1/kv/a").expect(429);
    let page = doctor();
    assert!(page.contains("refusals in the last minute (max_streams)"), "{page}");
    assert_eq!(page.matches("agents.rules.shop").count(), 1, "{page}");
    assert!(has_problem(member, "agent_limit"));
}

#[test]
fn a_key_that_one_member_still_lists_is_a_problem_without_doctor() {
    let agents = AgentCluster::start(&[("shop", ALL)]);
    let (member, key) = (&agents.cluster.nodes[0], format!("{:?}", key_of(&agents, "shop")));
    assert!(!has_problem(member, "agent_rules_differ"));
    agents.edit(1, &key, "");
    agents.edit(0, &key, "");
    wait_until("the metrics show it", || has_problem(member, "agent_rules_differ").then_some(()));
    assert!(expect_ctl(&member.socket, 0, "agents").contains("only n3"));

    agents.connect(0, "shop").get("/agent/session").expect(403);
    let (_, findings, notes) = ctl(&member.socket, &["doctor"]);
    assert_eq!(findings.matches("`agents.rules` differ").count(), 1, "{findings}");
    assert!(notes.contains("no rule lists its key"), "{notes}");

    agents.edit(2, &key, "");
    wait_until("it is over", || (!has_problem(member, "agent_rules_differ")).then_some(()));
}

#[test]
fn commands_accept_a_rule_as_the_user_even_after_its_deletion() {
    let agents = one_voter(&[("shop", "lock: a, max_leases: 1"), ("bank", ALL)]);
    let member = &agents.cluster.nodes[0];
    let run = |status, line| expect_ctl(&member.socket, status, line);
    agents.connect(0, "shop").ask("POST /v1/locks/a?for=1h", &[], "").expect(200);
    assert!(run(4, "doctor").contains("(the agents of @shop)"));
    assert!(run(0, "access check lock a --user @shop").contains("by the rule @shop"));
    run(4, "access check lock b --user @shop");
    run(2, "access check lock a --user @typo");
    run(2, "lease revoke --user @typo --yes");
    run(2, "lease revoke --user pod@shop --yes");
    assert!(run(0, "lease revoke --user @bank --locks --yes").contains("revoked 0"));

    let config = fs::read_to_string(&member.config).unwrap();
    agents.edit(0, config.lines().find(|line| line.contains("shop:")).unwrap(), "");
    assert!(run(0, "lease revoke --user @shop --locks --now --yes").contains("revoked 1"));
}
