//! Tests that every route checks the access rules for everything that it accesses.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{KeyRange, LeaseId, Revision, Rng};
use quorumd_engine::state::{Compare, CompareField, CompareOp, Selection, Txn, TxnOperation};
use serde_json::{Value, json};

use super::socket_test::{Reply, Server};
use crate::api::Options;
use crate::api::keys::txn::required_access;
use crate::api::routes::route::{Access, ROUTES, Route};
use crate::host::{AccessRuleOptions, AccessRules, Caller, Facts, Subject};

/// Returns rules with a single one, which applies to the user of this test.
fn own(change: impl FnOnce(&mut AccessRuleOptions)) -> AccessRules {
    let uid = Caller::with_token().uid;
    let mut rule = AccessRuleOptions {
        name: "own".to_owned(),
        uids: vec![(uid, uid)],
        ..AccessRuleOptions::default()
    };
    change(&mut rule);
    AccessRules::only(vec![rule])
}

fn list(patterns: &[&str]) -> Vec<String> {
    patterns.iter().map(|&pattern| pattern.to_owned()).collect()
}

/// Returns a valid path for a route, with the query that it requires.
fn target(pattern: &str) -> String {
    let path = pattern.replace("{*rest}", "a").replace("{rest}", "1f");
    match pattern {
        "/v1/kv" | "/v1/log" | "/v1/watch" => path + "?prefix=a",
        "/v1/takeover" => path + "?lock=a&token=5",
        "/v1/diff" => path + "?prefix=a&since=1",
        "/v1/addresses/{*rest}" => pattern.replace("{*rest}", "service/a?ips=10.0.0.1"),
        "/v1/management/{*rest}" => pattern.replace("{*rest}", "service/a?step=block"),
        "/v1/reports/{*rest}" => pattern.replace("{*rest}", "election/a"),
        _ => path,
    }
}

async fn try_route(server: &Server, method: &str, pattern: &str) -> Reply {
    let mut target = target(pattern);
    let queue = pattern.starts_with("/v1/locks/{") || pattern.starts_with("/v1/elections/{");
    if queue && (method == "DELETE" || method == "PUT") {
        target += "?token=5";
    }
    if pattern.starts_with("/v1/barriers/{") && method == "DELETE" {
        target += "?place=5";
    }
    if pattern == "/v1/lead/{*rest}" && method != "GET" {
        target += "?id=a";
    }
    let body = match (method, pattern) {
        ("POST", "/v1/elections/{*rest}") => r#"{"value":"x"}"#,
        ("POST", "/v1/access/check") => r#"{"right":"admin"}"#,
        _ => "",
    };
    server.ask(method, &target, &[], body).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_is_refused_without_the_right() {
    let server = Server::start(Options::default()).await;
    for (rules, rule) in [
        (AccessRules::only(Vec::new()), Value::Null),
        // This rule applies to the caller, but allows none of these requests.
        (own(|rule| rule.read = list(&["other"])), json!("own")),
    ] {
        server.host.set_access(rules);
        for Route { method, pattern, access, .. } in ROUTES {
            let reply = try_route(&server, method.as_str(), pattern).await;
            let open = *access == Access::Anyone;
            assert_eq!(reply.status != 403, open, "{method} {pattern}: {}", reply.status);
            if open {
                continue;
            }
            let problem = reply.json();
            assert_eq!((&problem["code"], &problem["rule"]), (&json!("forbidden"), &rule));
            let applied = if method == http::Method::GET { Value::Null } else { json!("no") };
            assert_eq!(problem["applied"], applied, "{method} {pattern}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_route_requires_access_to_its_names() {
    let server = Server::start(Options::default()).await;
    server.ask("PUT", "/v1/kv/app/x", &[], "1").await;
    server.ask("PUT", "/v1/kv/app2", &[], "2").await;
    server.host.set_access(own(|rule| {
        rule.read = list(&["app/*"]);
        rule.write = list(&["app/w*"]);
        rule.lock = list(&["l"]);
        rule.campaign = list(&["e*"]);
    }));
    let txn = |then: Value| json!({"then": [then]}).to_string();
    let compare = |key: &str| {
        json!({"if": [{"key": key, "field": "version", "op": "==", "value": 0}],
            "else": [{"get": {"key": "app/x"}}]})
        .to_string()
    };
    for (line, body, status) in [
        ("GET /v1/kv/app/x", String::new(), 200),
        ("GET /v1/kv/app2", String::new(), 403),
        ("GET /v1/kv/app%2Fx", String::new(), 200),
        ("GET /v1/kv/app%252Fx", String::new(), 403),
        ("GET /v1/kv/app/../app2", String::new(), 404),
        ("GET /v1/kv?prefix=app/", String::new(), 200),
        ("GET /v1/kv?prefix=app", String::new(), 403),
        ("GET /v1/kv?prefix=", String::new(), 403),
        ("GET /v1/kv?prefix=app&start_after=app/", String::new(), 403),
        ("PUT /v1/kv/app/w", "v".to_owned(), 201),
        ("PUT /v1/kv/app/x", "v".to_owned(), 403),
        ("PUT /v1/kv/_locks/l/1", "v".to_owned(), 403),
        ("DELETE /v1/kv?prefix=app/w", String::new(), 200),
        ("DELETE /v1/kv?prefix=app/", String::new(), 403),
        ("DELETE /v1/kv?prefix=&all=true", String::new(), 403),
        ("POST /v1/txn", txn(json!({"put": {"key": "app/w", "value": ""}})), 200),
        ("POST /v1/txn", txn(json!({"put": {"key": "app/x", "value": ""}})), 403),
        ("POST /v1/txn", txn(json!({"delete": {"prefix": "app/w"}})), 200),
        ("POST /v1/txn", txn(json!({"delete": {"prefix": "app/"}})), 403),
        ("POST /v1/txn", txn(json!({"get": {"prefix": "app/"}})), 200),
        ("POST /v1/txn", txn(json!({"get": {"prefix": "ap"}})), 403),
        ("POST /v1/txn", compare("app/x"), 200),
        ("POST /v1/txn", compare("app2"), 403),
        ("GET /v1/locks/l", String::new(), 200),
        ("GET /v1/locks/l2", String::new(), 403),
        ("GET /v1/locks", String::new(), 403),
        ("GET /v1/elections/e1", String::new(), 200),
        ("GET /v1/elections/l", String::new(), 403),
        ("GET /v1/elections", String::new(), 403),
        ("POST /v1/locks/m", String::new(), 403),
        ("POST /v1/elections/l", json!({"value": ""}).to_string(), 403),
        ("GET /v1/watch?prefix=", String::new(), 403),
        ("GET /v1/watch?key=app2", String::new(), 403),
        ("POST /v1/compact", json!({"revision": 2}).to_string(), 403),
    ] {
        let (method, path) = line.split_once(' ').unwrap();
        let reply = server.ask(method, path, &[], body.clone()).await;
        assert_eq!(reply.status, status, "{line} {body}: {}", reply.json());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_end_when_new_rules_forbid_them() {
    let server = Server::start(Options::default()).await;
    let all = |rule: &mut AccessRuleOptions| {
        rule.read = list(&["*"]);
        rule.lock = list(&["*"]);
        rule.campaign = list(&["*"]);
    };
    server.host.set_access(own(all));
    let mut watch = server.stream("GET", "/v1/watch?prefix=a", Value::Null).await;
    let mut other = server.stream("GET", "/v1/watch?prefix=b", Value::Null).await;
    let mut held = server.stream("POST", "/v1/locks/a", json!({})).await;
    let mut leader = server.stream("GET", "/v1/elections/a?watch=true", Value::Null).await;
    assert_eq!((watch.message().await["type"]).clone(), "synced");
    assert_eq!((other.message().await["type"]).clone(), "synced");
    assert_eq!((held.message().await["state"]).clone(), "held");
    assert_eq!((leader.message().await["type"]).clone(), "leader");
    let mut waiting = server.stream("POST", "/v1/locks/a", json!({})).await;
    assert_eq!((waiting.message().await["state"]).clone(), "waiting");
    server.host.set_access(own(|rule| rule.read = list(&["b*"])));
    for (stream, kind) in [(&mut watch, "type"), (&mut leader, "type"), (&mut waiting, "state")] {
        let last = stream.message().await;
        assert_eq!((&last[kind], &last["code"]), (&json!("error"), &json!("forbidden")));
        assert_eq!(last["rule"], "own");
        assert_eq!(stream.line().await, None);
    }
    let last = held.message().await;
    assert_eq!((&last["state"], &last["reason"]), (&json!("lost"), &json!("forbidden")));
    server.host.set_access(own(|rule| rule.write = list(&["b"])));
    assert_eq!(other.message().await["code"], "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ending_a_lease_needs_the_rights_for_all_that_ends_with_it() {
    let server = Server::start(Options::default()).await;
    let held = server.ask("POST", "/v1/locks/l", &[], r#"{"bind":"process"}"#).await.json();
    let lease = held["lease"].as_str().unwrap();
    server.ask("PUT", &format!("/v1/kv/k?lease={lease}"), &[], "1").await;
    let revoke = format!("/v1/leases/{lease}");
    let release = format!("/v1/locks/l?token={}", held["token"]);
    for (write, lock, visible, path, status) in [
        ("other", "l", 1, &revoke, 403),
        ("other", "l", 1, &release, 403),
        ("k", "other", 1, &revoke, 403),
        ("k", "l", 2, &revoke, 200),
    ] {
        server
            .host
            .set_access(own(|rule| (rule.write, rule.lock) = (list(&[write]), list(&[lock]))));
        let shown = server.ask("GET", &revoke, &[], "").await.json();
        assert_eq!(shown["keys"].as_array().unwrap().len(), visible, "{shown}");
        assert_eq!(server.ask("DELETE", path, &[], "").await.status, status, "{write} {path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_reader_of_all_keys_sees_the_digest() {
    let server = Server::start(Options::default()).await;
    for (pattern, is_shown) in [("app/*", false), ("*", true)] {
        server.host.set_access(own(|rule| rule.read = list(&[pattern])));
        let status = server.ask("GET", "/v1/status", &[], "").await.json();
        assert_eq!(status["digest"] != "0", is_shown, "{status}");
    }
}

/// Returns all names of up to three letters, so that every prefix covers several names.
fn names() -> Vec<String> {
    let mut all = vec![String::new()];
    for _ in 0..3 {
        let longer =
            all.iter().flat_map(|name| ["a", "b", "/"].map(|letter| format!("{name}{letter}")));
        let longer: Vec<String> = longer.collect();
        all.extend(longer);
    }
    all.sort();
    all.dedup();
    all
}

/// Returns the names that a transaction may read, and those that it may write. This simple model
/// checks every name in `universe` for every operation.
fn model(txn: &Txn, universe: &[String]) -> (BTreeSet<String>, BTreeSet<String>) {
    let (mut reads, mut writes) = (BTreeSet::new(), BTreeSet::new());
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let keys = |selection: &Selection| -> Vec<String> {
        match selection {
            Selection::Key(key) => vec![text(key)],
            Selection::Prefix(_) | Selection::Range { .. } => {
                let KeyRange::Prefix(prefix) = selection.key_range() else { unreachable!() };
                let prefix = text(&prefix);
                universe.iter().filter(|name| name.starts_with(&prefix)).cloned().collect()
            }
        }
    };
    reads.extend(txn.compares.iter().flat_map(|compare| keys(&compare.keys)));
    for operation in txn.then.iter().chain(&txn.or_else) {
        match operation {
            TxnOperation::Delete(selection) => writes.extend(keys(selection)),
            TxnOperation::Get(selection) => reads.extend(keys(selection)),
            TxnOperation::Put { key, .. } => drop(writes.insert(text(key))),
            TxnOperation::Txn(txn) => {
                let (nested_reads, nested_writes) = model(txn, universe);
                reads.extend(nested_reads);
                writes.extend(nested_writes);
            }
        }
    }
    (reads, writes)
}

fn granted(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(stem) => name.starts_with(stem.trim_end_matches('*')),
        None => name == pattern,
    })
}

fn random_txn(rng: &mut Rng, universe: &[String]) -> Txn {
    let pick = |rng: &mut Rng| {
        let index = usize::try_from(rng.below(universe.len() as u64)).unwrap();
        Bytes::from(universe[index].clone())
    };
    let selection = |rng: &mut Rng| match rng.below(5) {
        0..=1 => Selection::Key(pick(rng)),
        2..=3 => Selection::Prefix(pick(rng)),
        _ => Selection::Range { start: pick(rng), end: pick(rng) },
    };
    let operation = |rng: &mut Rng| match rng.below(10) {
        0..=2 => TxnOperation::Delete(selection(rng)),
        3..=5 => TxnOperation::Get(selection(rng)),
        6 => TxnOperation::Txn(random_txn(rng, universe)),
        _ => {
            let lease = (rng.below(2) == 0).then_some(LeaseId(7));
            TxnOperation::Put { key: pick(rng), value: Bytes::new(), lease }
        }
    };
    let compare = |rng: &mut Rng| Compare {
        keys: selection(rng),
        field: CompareField::ModRevision(Revision(1)),
        op: CompareOp::Equal,
    };
    let lengths = [0; 3].map(|_: u64| rng.below(3));
    Txn {
        compares: (0..lengths[0]).map(|_| compare(rng)).collect(),
        then: (0..lengths[1]).map(|_| operation(rng)).collect(),
        or_else: (0..lengths[2]).map(|_| operation(rng)).collect(),
    }
}

/// Returns the number of puts that attach a key to a lease.
fn attached(txn: &Txn) -> usize {
    let operations = txn.then.iter().chain(&txn.or_else).map(|operation| match operation {
        TxnOperation::Put { lease: Some(_), .. } => 1,
        TxnOperation::Txn(txn) => attached(txn),
        _ => 0,
    });
    operations.sum()
}

/// Regression test for two errors of etcd: nested operations of a transaction bypassed the access
/// rules (CVE-2026-33343), and a watch covered more keys than its grant (GHSA-xg4h-6gfc-h4m8).
#[test]
fn permitted_transactions_use_only_granted_keys() {
    let universe = names();
    let (mut allowed, mut refused) = (0, 0);
    for seed in 0..20_000 {
        let mut rng = Rng::new(seed);
        let patterns = |rng: &mut Rng| -> Vec<String> {
            let pattern = |rng: &mut Rng| {
                let index = usize::try_from(rng.below(universe.len() as u64)).unwrap();
                let star = if universe[index].is_empty() || rng.below(3) > 0 { "*" } else { "" };
                format!("{}{star}", universe[index])
            };
            (0..rng.below(4)).map(|_| pattern(rng)).collect()
        };
        let (read, write) = (patterns(&mut rng), patterns(&mut rng));
        let (read_also, write_also) = (patterns(&mut rng), patterns(&mut rng));
        let rule = |name: &str, read: &[String], write: &[String]| AccessRuleOptions {
            name: name.to_owned(),
            uids: vec![(1, 1)],
            read: read.to_vec(),
            write: write.to_vec(),
            ..AccessRuleOptions::default()
        };
        let rules = AccessRules::only(vec![
            rule("a", &read, &write),
            rule("b", &read_also, &write_also),
            AccessRuleOptions { uids: vec![(2, 2)], ..rule("c", &list(&["*"]), &list(&["*"])) },
        ]);
        let txn = random_txn(&mut rng, &universe);
        let (wanted, leases) = required_access(&txn);
        assert_eq!(leases.len(), attached(&txn), "seed {seed}");
        let (reads, writes) = model(&txn, &universe);
        let (may_read, may_write) = ([read, read_also].concat(), [write, write_also].concat());
        let reads_granted = reads.iter().all(|key| granted(&may_read, key));
        let writes_granted = writes.iter().all(|key| granted(&may_write, key));
        let subject = Subject::described(1, Facts::default());
        match rules.authorize(&subject, &wanted) {
            Ok(()) => {
                allowed += 1;
                assert!(reads_granted && writes_granted, "seed {seed}: {txn:?}");
            }
            Err(denied) => {
                refused += 1;
                let is_prefix = denied.what.contains("begin with");
                let is_empty = reads.is_empty() && writes.is_empty();
                let right = !(reads_granted && writes_granted) || is_prefix || is_empty;
                assert!(right, "seed {seed}: {denied} {txn:?}");
            }
        }
    }
    assert!(allowed > 1_000 && refused > 1_000, "{allowed} allowed, {refused} refused");
}
