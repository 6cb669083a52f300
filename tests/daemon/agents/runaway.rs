//! Lets a team with default limits repeat requests without a pause, and checks that others go on.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::port::{STEP, one_voter};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::wait_until;
use crate::support::http::post;

const COUNT: &str = "GET /v1/kv?prefix=job/&count_only=true";

fn fill(site: &AgentCluster, prefix: &str, hundreds: u32) {
    for batch in 0..hundreds {
        let put = |key| json!({"put": {"key": format!("{prefix}{batch}-{key}"), "value": ""}});
        let txn = json!({"then": Vec::from_iter((0..100).map(put))});
        post(site.cluster.socket(0), "/v1/txn?timeout=30s", &txn.to_string()).expect(200);
    }
}

/// Runs `check` while so many callers of the rule `shop` repeat a request.
fn during(site: &AgentCluster, callers: usize, line: &str, body: &str, check: impl FnOnce()) {
    let shop = &site.connect(0, "shop");
    thread::scope(|threads| {
        // A panic drops this too.
        let running = Arc::new(());
        for _ in 0..callers {
            let running = Arc::downgrade(&running);
            threads.spawn(move || {
                while running.strong_count() > 0 {
                    let response = shop.ask(line, STEP, body);
                    assert!(![400, 403].contains(&response.status), "{}", response.text());
                }
            });
        }
        check();
    });
}

#[test]
fn every_kind_of_scan_waits_for_its_rule_and_nothing_else_does() {
    let site = one_voter(&[("shop", ALL), ("bank", ALL)]);
    fill(&site, "job/", 100);
    fill(&site, "done/", 3);
    fill(&site, "settings/", 1);
    let [shop, bank] = ["shop", "bank"].map(|rule| site.connect(0, rule));
    bank.ask("DELETE /v1/kv?prefix=done/", &[], "").expect(200);
    shop.ask("PUT /v1/kv/a", &[], "").expect(201);

    during(&site, 200, &format!("{COUNT}&timeout=1s"), "", || {
        for (line, body) in [
            (COUNT, ""),
            ("GET /v1/kv?prefix=job/", ""),
            ("GET /v1/kv?prefix=done/&limit=1", ""),
            ("DELETE /v1/kv?prefix=done/", ""),
            ("POST /v1/txn", r#"{"then":[{"get":{"prefix":"done/"}}]}"#),
            ("GET /v1/log?prefix=job/", ""),
            ("GET /v1/diff?prefix=job/&since=1", ""),
            ("GET /v1/leases", ""),
            ("GET /v1/locks", ""),
        ] {
            let line = format!("{line}{}timeout=50ms", if line.contains('?') { '&' } else { '?' });
            let refusal = wait_until(&line, || {
                Some(shop.ask(&line, &[], body)).filter(|it| it.text().contains("(scans)"))
            });
            refusal.expect(429);
        }

        for query in ["prefix=settings/", "prefix=job/&limit=10"] {
            shop.get(&format!("/v1/kv?{query}&consistency=local&timeout=50ms")).expect(200);
        }
        for team in [&shop, &bank] {
            team.ask("PUT /v1/kv/a", &[], "").expect(200);
            let count = team.ask(&format!("{COUNT}&timeout=30s"), &[], "").expect(200);
            assert_eq!(count.json()["count"], 10_000);
        }
    });
    let metrics = site.cluster.nodes[0].get("/metrics").text();
    assert!(metrics.contains(r#"{rule="shop",reason="scans"}"#));
}

#[test]
#[ignore = "long: a thousand callers without a pause"]
fn long_a_runaway_team_costs_another_neither_its_leader_nor_a_request() {
    let site = one_voter(&[("shop", ALL), ("bank", ALL)]);
    fill(&site, "job/", 250);
    let bank = site.agent("bank", "pod");
    let step = || post(&bank.socket, "/v1/lead/pay?for=5s&id=a", "").expect(200).json();

    for (line, body) in [
        (COUNT, ""),
        ("GET /v1/kv?prefix=job/&limit=10000", ""),
        ("GET /v1/kv?prefix=job/1-&wait_after=0", ""),
        ("POST /v1/lead/billing?for=5s", ""),
        ("DELETE /v1/locks/order?token=1", ""),
        ("PUT /v1/kv/a", &*"x".repeat(4_096)),
        ("POST /v1/leases", r#"{"ttl":"1h"}"#),
    ] {
        println!("{line}");
        let token = step()["token"].clone();
        during(&site, 1_000, line, body, || {
            let start = Instant::now();
            while start.elapsed() < Duration::from_secs(4) {
                assert_eq!(step()["token"], token);
                let lock = format!("/v1/locks/pay-{}?for=1s", start.elapsed().as_nanos());
                post(&bank.socket, &lock, "").expect(200);
            }
        });
    }
}
