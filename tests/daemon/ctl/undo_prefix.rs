//! Tests `quorumctl log --prefix` and `undo --prefix`.

use std::path::Path;

use serde_json::{Value, json};

use crate::ctl::cli::{expect_failure, expect_success};
use crate::support::harness::{Cluster, Options, ctl};
use crate::support::http::{ask, get, post, put};
use crate::support::sidecar::differs;

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

fn run(socket: &Path, line: &str) -> String {
    expect_success(socket, &Vec::from_iter(line.split(' ')))
}

fn run_json(socket: &Path, line: &str) -> Value {
    serde_json::from_str(&run(socket, &format!("{line} --output json"))).unwrap()
}

fn revision(socket: &Path) -> u64 {
    get(socket, "/v1/log/any").json()["revision"].as_u64().unwrap()
}

#[test]
fn an_undo_changes_a_folder_and_its_neighbours_only_on_purpose() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    run(socket, "put cfg/a good");
    let to = revision(socket).to_string();
    run(socket, "put cfg/a bad");
    run(socket, &format!("undo --prefix cfg --to {to}"));

    run(socket, "put cfg/a bad");
    run(socket, "put cfgold/a kept");
    let said = expect_failure(socket, &["undo", "--prefix", "cfg", "--to", &to], 2);
    assert!(said.contains("--prefix cfg/") && said.contains("--with-neighbours"), "{said}");
    assert_eq!([run(socket, "get cfg/a"), run(socket, "get cfgold/a")], ["bad", "kept"]);

    run(socket, &format!("undo --prefix cfg --to {to} --with-neighbours"));
    assert_eq!(run(socket, "get cfg/a"), "good");
    expect_failure(socket, &["get", "cfgold/a"], 3);
}

#[test]
fn a_deletion_is_found_and_undone_beside_leased_keys() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    let lease = post(socket, "/v1/leases", r#"{"ttl":"1h"}"#).json()["lease"].take();
    let announce = |key| {
        put(socket, &format!("/v1/kv/{key}?lease={}", lease.as_str().unwrap()), "up").expect(201)
    };
    put(socket, "/v1/kv/shop/%FF", "").expect(201);
    run(socket, "put shop/limit 20");
    announce("shop/web1");
    run(socket, "delete --prefix shop/");
    announce("shop/web2");
    run(socket, "put shopping 1");

    let table = run(socket, "log --prefix shop/");
    let row = Vec::from_iter(table.lines().nth(2).unwrap().split_whitespace());
    let host = if differs("callers") { "n1@app" } else { "n1" };
    assert_eq!([row[2], row[row.len() - 2], row[row.len() - 1]], [host, "deleted", "shop/limit"]);
    assert!(expect_failure(socket, &["log", "shop/"], 3).contains("--prefix"));
    assert!(expect_failure(socket, &["undo", "--prefix", "shop/*"], 3).contains("wildcard"));
    expect_failure(socket, &["undo", "--prefix", ""], 2);
    expect_failure(socket, &["undo", "--prefix", "shop/", "--to", "9000000000000000"], 2);
    assert!(run(socket, "undo --prefix shop/ --dry-run").contains("create shop/limit\n  + 20"));
    get(socket, "/v1/kv/shop/limit").expect(404);

    assert_eq!(run_json(socket, "undo --prefix shop/")["suggested_to"], Value::Null);
    assert_eq!(get(socket, "/v1/kv/shop/limit").text(), "20");
    for (name, status) in [("%FF", 200), ("web1", 404), ("web2", 200)] {
        get(socket, &format!("/v1/kv/shop/{name}")).expect(status);
    }
}

#[test]
fn a_deletion_behind_later_writes_is_pointed_to() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    run(socket, "put jobs/a 1");
    run(socket, "put jobs/report 1");
    run(socket, "delete --prefix jobs/");
    let to = revision(socket) - 1;
    for line in ["put jobs/report 2", "delete jobs/report", "put jobs/report 3"] {
        run(socket, line);
    }

    let (_, _, err) = ctl(socket, &["undo", "--prefix", "jobs/", "--dry-run"]);
    assert!(err.contains(&format!("check with --to {to} --dry-run")), "{err}");
    assert!(run(socket, &format!("undo --prefix jobs/ --to {to}")).contains("create jobs/a"));
}

#[test]
#[ignore = "slow"]
fn a_deletion_in_several_revisions_is_undone_after_a_compaction() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    for part in 10..21 {
        let put = |number| json!({"put": {"key": format!("a/{part}/{number}"), "value": "1"}});
        let then: Value = (0..100).map(put).collect();
        post(socket, "/v1/txn", &json!({"then": then}).to_string()).expect(200);
    }
    let (before, exported) = (revision(socket), run(socket, "export a/"));
    run(socket, "delete --prefix a/");
    run(&cluster.nodes[0].admin_socket(), &format!("compact {}", revision(socket)));

    let refusal = expect_failure(socket, &["undo", "--prefix", "a/"], 4);
    let mut named = refusal.split("--to ").skip(1).map(|rest| rest.split(' ').next().unwrap());
    let to: u64 = named.next().unwrap().parse().unwrap();
    assert!(to >= before && run(socket, "list a/").is_empty(), "{refusal}");
    let undo = format!("undo --prefix a/ --to {to}");
    assert!(run(socket, &undo).contains("created 1100, updated 0, deleted 0, unchanged 0"));
    assert_eq!(run(socket, &undo), "created 0, updated 0, deleted 0, unchanged 1100\n");
    assert_eq!(run(socket, "export a/"), exported);
}

#[test]
fn only_a_prefix_that_never_had_a_key_is_not_found() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    run(socket, "put other 1");
    let before = revision(socket).to_string();
    expect_failure(socket, &["undo", "--prefix", "a/", "--to", &before], 3);

    run(socket, "put a/new 1");
    for deleted in [1, 0] {
        let report = run(socket, &format!("undo --prefix a/ --to {before}"));
        assert!(report.contains(&format!("deleted {deleted}")), "{report}");
    }
}

#[test]
fn the_log_of_a_key_says_when_older_changes_are_gone() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    run(socket, "put calm 1");
    for value in 0..8 {
        run(socket, &format!("put busy {value}"));
    }
    let note = |key| ctl(socket, &["log", key]).2;
    assert_eq!(note("busy"), "");

    run(&cluster.nodes[0].admin_socket(), &format!("compact {}", revision(socket)));
    assert!(note("busy").contains("older changes are gone"), "{}", note("busy"));
    assert_eq!(run_json(socket, "log busy")["compacted"], true);
    assert_eq!(note("calm"), "");
}

#[test]
fn a_key_whose_value_is_lost_is_named_and_kept() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    run(socket, "put a/busy old");
    run(socket, "put a/forgotten old");
    run(socket, "put a/absent old");
    run(socket, "delete a/absent");
    let before = revision(socket).to_string();
    run(socket, "put a/new 1");
    run(socket, "put a/absent again");
    run(socket, "delete a/forgotten");
    ask(&cluster.nodes[0].admin_socket(), "DELETE /v1/log/a/forgotten", &[], b"").expect(200);
    run(socket, "put a/forgotten again");
    for value in 0..6 {
        run(socket, &format!("put a/busy {value}"));
    }
    run(&cluster.nodes[0].admin_socket(), &format!("compact {}", revision(socket)));

    let (status, out, err) = ctl(socket, &["undo", "--prefix", "a/", "--to", &before]);
    assert!(out.starts_with("delete a/absent\ndelete a/new\nskip a/busy"), "{out}{err}");
    assert!(out.contains("skip a/forgotten") && status == Some(3), "{out}{err}");
    assert_eq!(get(socket, "/v1/kv/a/busy").text(), "5");
    assert_eq!(get(socket, "/v1/kv/a/forgotten").text(), "again");

    let backup = cluster.nodes[0].home.join("backup").display().to_string();
    run(&cluster.nodes[0].admin_socket(), &format!("backup save {backup}"));
    run(&cluster.nodes[0].admin_socket(), &format!("backup restore --yes {backup}"));
    for prefix in ["a/", "empty/"] {
        let (status, _, err) = ctl(socket, &["undo", "--prefix", prefix, "--to", &before]);
        assert!(status == Some(3) && err.contains("restored") && !err.contains("compact"), "{err}");
    }
}
