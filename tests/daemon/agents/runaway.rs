//! Lets a team with default limits repeat requests without a pause, and checks that others go on.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::port::{STEP, one_voter};
use super::records::connect;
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
#[ignore = "slow"]
fn a_leader_and_its_followers_do_not_wait_for_the_scans_of_standbys() {
    let site = one_voter(&[("shop", ALL)]);
    fill(&site, "job/", 100);
    let [leader, standby] = ["one", "two"].map(|name| site.agent("shop", name));
    post(&leader.socket, "/v1/lead/e?for=1h&id=leader", "").expect(200);
    for id in 0..65 {
        post(&standby.socket, &format!("/v1/lead/e?for=1h&id={id}"), "").expect(409);
    }

    let [leader, standby] = ["one", "two"].map(|host| connect(&site, "shop", host));
    let read = "/v1/elections/e?consistency=local&timeout=50ms";
    during(&site, 200, &format!("{COUNT}&timeout=1s"), "", || {
        wait_until("a standby waits", || standby.get(read).text().find("(scans)"));
        leader.get(read).expect(200);
        standby.get(&format!("{read}&wait_after=0")).expect(200);
    });
}

#[test]
fn no_scan_waits_for_the_commit_of_another() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    fill(&site, "job/", 3);
    let shop = site.connect(0, "shop");
    shop.ask("PUT /v1/kv/a", &[], "").expect(201);
    site.cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));

    let txn = r#"{"then":[{"delete":{"prefix":"job/"}}]}"#;
    thread::scope(|threads| {
        let writes = [
            threads.spawn(|| shop.ask("POST /v1/txn?timeout=2s", &[], txn)),
            threads.spawn(|| shop.ask("DELETE /v1/kv?prefix=job/&timeout=2s", &[], "")),
        ];
        while !writes.iter().all(thread::ScopedJoinHandle::is_finished) {
            shop.ask(&format!("{COUNT}&consistency=local&timeout=1s"), &[], "").expect(200);
            thread::sleep(Duration::from_millis(50));
        }
        for write in writes {
            assert!(write.join().unwrap().status >= 503);
        }
    });
}

/// The logs get all room for responses. Three lists wait for it with all room for records, for
/// which the fourth waits in its turn.
#[test]
#[ignore = "slow"]
fn scans_that_have_waited_for_memory_do_not_block_each_other() {
    let site = one_voter(&[("shop", &format!("{ALL}, max_rate: 1000000"))]);
    let member = &site.cluster.nodes[0];
    fill(&site, "job/", 10);
    let stuck = site.connect(0, "shop");
    let unread = Vec::from_iter(('a'..='p').map(|letter| {
        member.put("large", &letter.to_string().repeat(1 << 20));
        stuck.send("GET /v1/kv/large", &[], "").unwrap()
    }));

    let shop = &site.connect(0, "shop");
    thread::scope(|threads| {
        let read = |path: &'static str, callers| {
            for _ in 0..callers {
                threads.spawn(move || {
                    shop.get(&format!("{path}&consistency=local&timeout=1m")).expect(200)
                });
            }
        };
        read("/v1/log/large?limit=1", 17);
        shop.get("/v1/locks?timeout=1m").expect(200);
        read("/v1/kv?prefix=job/&limit=10000", 4);
        wait_until("the turn is taken", || shop.get("/v1/locks?timeout=1s").text().find("(scans)"));
        drop((stuck, unread));
    });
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
        ("POST /v1/lead/billing?for=5s&id=a", ""),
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
