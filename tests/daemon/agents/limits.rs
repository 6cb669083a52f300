//! Takes a rule to each of its limits, and checks that its holders and all others go on.

use std::io::Read;
use std::net::TcpStream;

use super::port::{STEP, one_voter};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Options, WAIT_TIMEOUT, wait_until};
use crate::support::http::{Answer, Stream};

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
    let check = |limit| {
        assert_limit(shop.get("/v1/kv/a"), 429, limit);
        assert_limit(shop.ask("POST /v1/lead/new?for=1h", STEP, ""), 429, limit);
        ok(&format!("POST /v1/leases/{lease}/keepalive"));
        ok(&format!("POST /v1/locks/a?for=1h&token={token}"));
        ok("POST /v1/lead/a?for=1h");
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
