//! Takes a rule to each of its limits, and checks that its holders and all others go on.

use std::io::Read;
use std::net::TcpStream;

use super::port::{STEP, one_voter};
use crate::support::agents::{ALL, AgentCluster, Direct};
use crate::support::harness::{Options, WAIT_TIMEOUT, wait_until};
use crate::support::http::{self, Answer, Stream};

const MIB: usize = 1 << 20;

#[track_caller]
fn assert_limit(response: Answer, status: u16, limit: &str) {
    let text = response.expect(status).text();
    assert!(text.contains("agents.rules.shop") && text.contains(limit), "{text}");
}

#[test]
fn renewals_and_releases_work_at_the_limits_of_streams_and_rate() {
    let agents = one_voter(&[("shop", &format!("{ALL}, max_streams: 999")), ("bank", ALL)]);
    let [shop, bank] = ["shop", "bank"].map(|rule| agents.connect(0, rule));
    let ok = |line: &str| shop.ask(line, STEP, "").expect(200).json();
    let lease = shop.ask("POST /v1/leases", &[], r#"{"ttl":"1h"}"#).json();
    let lease = lease["lease"].as_str().unwrap();
    let token = &ok("POST /v1/locks/a?for=1h")["token"];
    ok("POST /v1/lead/a?for=1h");
    let pod = agents.agent("shop", "reporter");
    let report = br#"{"state":"standby","since_ms":1}"#;
    let check = |limit| {
        assert_limit(shop.get("/v1/kv/a"), 429, limit);
        assert_limit(shop.ask("POST /v1/lead/new?for=1h", STEP, ""), 429, limit);
        ok(&format!("POST /v1/leases/{lease}/keepalive"));
        ok(&format!("POST /v1/locks/a?for=1h&token={token}"));
        ok("POST /v1/lead/a?for=1h");
        http::ask(&pod.socket, "PUT /v1/reports/job/a", &[], report).expect(200);
        ok("DELETE /v1/reports/election/a");
        bank.ask("POST /v1/lead/b?for=1h", STEP, "").expect(200);
        bank.get("/v1/kv/a").expect(404);
    };

    // A response counts until it has been read.
    let large = "x".repeat(300_000);
    agents.cluster.nodes[0].put("large", &large);
    let _watch = shop.send("GET /v1/watch?key=a", &[], "").unwrap();
    let unread = shop.send("GET /v1/kv/large", &[], "").unwrap();
    agents.edit(0, "max_streams: 999", "max_streams: 2");
    check("max_streams");
    shop.read(unread).expect(200);
    wait_until("a stream is free", || (shop.get("/v1/kv/a").status == 404).then_some(()));

    // These bytes use up the rate of a minute.
    agents.edit(0, "max_streams: 2", "max_rate: 1");
    shop.ask("PUT /v1/kv/large", &[], &large).expect(200);
    check("max_rate");
    assert_limit(shop.ask("PUT /v1/kv/large", &[], &large), 429, "max_rate");
    assert_eq!(shop.send("GET /agent/session", &[], "").unwrap().status(), 200);
    ok(&format!("DELETE /v1/leases/{lease}"));
    ok(&format!("DELETE /v1/locks/a?token={token}"));
    assert_eq!(ok("DELETE /v1/lead/a")["released"], true);
}

#[test]
fn leases_keys_and_queue_entries_are_limited_without_a_reserve() {
    let agents = one_voter(&[("shop", &format!("{ALL}, max_leases: 1, max_bytes: 1KiB"))]);
    let shop = agents.connect(0, "shop");
    let ask = |line: &str, body: &str| shop.ask(line, &[("quorumd-reserve", "true")], body);
    let lease = ask("POST /v1/leases", r#"{"ttl":"1h"}"#).expect(201).json();
    assert_limit(ask("POST /v1/leases", ""), 429, "max_leases");
    assert_limit(ask("POST /v1/locks/a?for=5s", ""), 429, "max_leases");
    assert_limit(ask("PUT /v1/kv/a", &"x".repeat(1_024)), 507, "max_bytes");

    let body = format!(r#"{{"lease":{}}}"#, lease["lease"]);
    let mut locks = (0..20).map(|name| ask(&format!("POST /v1/locks/{name}"), &body));
    assert_limit(locks.find(|it| it.status != 200).unwrap(), 429, "max_bytes");
}

#[test]
fn idempotency_keys_are_limited_but_keep_nobody_from_releasing() {
    let agents = one_voter(&[("shop", &format!("{ALL}, max_rate: 1000000"))]);
    let shop = agents.connect(0, "shop");
    let ask = |line: &str, key: u32| shop.ask(line, &[("idempotency-key", &key.to_string())], "");
    let lock = ask("POST /v1/locks/a?for=1h", 2_000).json();
    std::thread::scope(|threads| {
        for first in 0..40 {
            let keys = (first..1_320).step_by(40);
            threads.spawn(|| keys.for_each(|key| assert!(ask("PUT /v1/kv/a", key).status < 300)));
        }
    });

    agents.edit(0, "max_rate: 1000000", "max_rate: 1");
    assert_limit(ask("PUT /v1/kv/a", 2_001), 429, "idempotency keys");
    ask(&format!("DELETE /v1/locks/a?token={}", lock["token"]), 2_002).expect(200);
    wait_until("a retry is served", || (ask("PUT /v1/kv/a", 7).status < 300).then_some(()));
}

#[test]
fn connections_are_limited_by_rule_and_take_none_from_local_callers() {
    let more = "limits: {connections: 16}\n".to_owned();
    let options = Options { size: Some(1), more, ..Options::default() };
    let rules = [("shop", "read: a, max_connections: 1"), ("bank", ALL)];
    let agents = AgentCluster::with(&options, &rules);
    let member = &agents.cluster.nodes[0];
    let silent = Vec::from_iter((0..70).map(|_| TcpStream::connect(agents.address(0)).unwrap()));

    let first = agents.connect(0, "shop");
    let watches = Vec::from_iter((0..20).map(|_| first.send("GET /v1/watch?key=a", &[], "")));
    assert!(watches.iter().all(|it| it.as_ref().unwrap().status() == 200));
    assert_limit(agents.connect(0, "shop").get("/agent/session"), 429, "max_connections");
    agents.connect(0, "bank").get("/v1/status").expect(200);
    assert_eq!(Stream::open(&member.socket, "GET /v1/watch?key=a", &[], b"").status, 200);

    let has_metric = |line| member.get("/metrics").text().contains(line);
    assert!(has_metric(r#"quorumd_agent_refusals_total{rule="shop",reason="max_connections"} 1"#));
    assert!(has_metric(r#"quorumd_agents{rule="shop"} 1"#));
    drop((watches, first));
    wait_until("the connection is free", || {
        (agents.connect(0, "shop").get("/v1/status").status == 200).then_some(())
    });

    for mut socket in silent {
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    }
}

/// Acquires, renews and releases a lease, a lock and a leadership.
fn assert_holders_work(agent: &Direct) {
    let ok = |line: &str| agent.ask(line, STEP, "").expect(200).json();
    let lease = agent.ask("POST /v1/leases", &[], r#"{"ttl":"1h"}"#).json();
    let lease = lease["lease"].as_str().unwrap();
    ok(&format!("POST /v1/leases/{lease}/keepalive"));
    ok(&format!("DELETE /v1/leases/{lease}"));

    let token = &ok("POST /v1/locks/a?for=1h")["token"];
    ok(&format!("POST /v1/locks/a?for=1h&token={token}"));
    ok(&format!("DELETE /v1/locks/a?token={token}"));

    let token = &ok("POST /v1/lead/a?for=1h")["token"];
    assert_eq!(&ok("POST /v1/lead/a?for=1h")["token"], token);
    ok("DELETE /v1/lead/a");
}

#[test]
#[ignore = "slow"]
fn an_agent_that_never_reads_uses_up_only_the_memory_of_its_rule() {
    let agents = one_voter(&[("shop", &format!("{ALL}, max_rate: 1000000")), ("bank", ALL)]);
    let member = &agents.cluster.nodes[0];
    let [stuck, shop, bank] = ["shop", "shop", "bank"].map(|rule| {
        // A member closes a connection whose first request takes too long to arrive.
        let agent = agents.connect(0, rule);
        agent.get("/v1/status").expect(200);
        agent
    });

    // Equal values would share their memory.
    let unread = Vec::from_iter(('a'..='p').map(|letter| {
        member.put("large", &letter.to_string().repeat(MIB));
        stuck.send("GET /v1/kv/large", &[], "").unwrap()
    }));
    let refusal = shop.get("/v1/kv/large?consistency=local&timeout=100ms");
    assert!(refusal.expect(429).text().contains("read earlier responses"));

    assert_eq!(bank.get("/v1/kv/large").body.len(), MIB);
    assert_eq!(member.get("/v1/kv/large").body.len(), MIB);
    for agent in [&stuck, &shop, &bank] {
        assert_holders_work(agent);
    }

    drop((stuck, unread));
    assert_eq!(shop.get("/v1/kv/large").body.len(), MIB);
}

#[test]
fn holders_and_local_callers_go_on_while_the_memory_for_agents_is_full() {
    let rights = format!("{ALL}, max_rate: 1000000");
    let rules = ["bank", "a", "b", "c", "d"].map(|name| (name, &*rights));
    let agents = one_voter(&rules);
    let [bank, others @ ..] = rules.map(|(name, _)| agents.connect(0, name));
    let large = "x".repeat(100_000);
    let put = || bank.ask("PUT /v1/kv/large", &[], &large);

    // Each rule gets a quarter. The value of `bank` may displace one of these.
    let mut unsent = Vec::new();
    let refusal = wait_until("the memory is full", || {
        unsent.extend(others.iter().cycle().take(64).map(|it| it.begin_put("unsent", MIB)));
        Some(put()).filter(|it| it.status >= 300)
    });
    assert!(refusal.expect(429).text().contains("memory"));

    assert_holders_work(&bank);
    assert_holders_work(&others[0]);
    bank.ask("PUT /v1/kv/small", &[], "1").expect(201);
    agents.cluster.nodes[0].put("local", &large).expect(201);

    drop(others);
    wait_until("the memory is free", || (put().status < 300).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_rule_has_only_a_share_of_the_remembered_results_of_transactions() {
    let mut agents = one_voter(&[("shop", &format!("{ALL}, max_rate: 1000000")), ("bank", ALL)]);
    agents.cluster.nodes[0].put("large", &"x".repeat(64_000));
    let txn = |agent: &Direct, key: u32| {
        let body = r#"{"then":[{"get":{"key":"large"}},{"put":{"key":"a","value":"1"}}]}"#;
        agent.ask("POST /v1/txn", &[("idempotency-key", &key.to_string())], body).expect(200)
    };
    let shop = agents.connect(0, "shop");
    std::thread::scope(|threads| {
        for first in 0..20 {
            let keys = (first..480).step_by(20);
            threads.spawn(|| keys.for_each(|key| drop(txn(&shop, key))));
        }
    });

    agents.cluster.nodes[0].stop();
    agents.cluster.restart_node(0);
    for (rule, remembered) in [("shop", 0), ("bank", 2)] {
        let agent = agents.connect(0, rule);
        let [first, retry] = [500, 500].map(|key| txn(&agent, key).json());
        assert_eq!(first["revision"], retry["revision"]);
        let results = [first, retry].map(|it| it["results"].as_array().unwrap().len());
        assert_eq!(results, [2, remembered], "{rule}");
    }
}
