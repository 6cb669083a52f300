//! The requests of `quorumctl files` follow what has changed, and not the number of files or keys.

use std::fs;

use serde_json::{Value, json};

use super::files::{Service, lines, once, start, until_file};
use crate::support::harness::{Node, wait_until};
use crate::support::http::post;

/// Number of files of one kind.
const FILES: usize = 80;
const MOTD: &str = "\
files_directories: [HOME/out]
files:
  motd: {path: HOME/out/motd, key: motd, min_interval: 0s}
";

/// Returns the number of requests that the node has served during `work`.
fn requests_during(node: &Node, work: impl FnOnce()) -> usize {
    let served = || -> usize {
        let metrics = node.get("/metrics").text();
        let counters = metrics.lines().filter(|line| line.starts_with("quorumd_requests_total{"));
        counters.map(|line| line.rsplit_once(' ').unwrap().1.parse::<usize>().unwrap()).sum()
    };
    let before = served();
    work();
    served() - before
}

fn put(key: &str, value: &str) -> Value {
    json!({"put": {"key": key, "value": value}})
}

fn transact(node: &Node, then: &[Value]) {
    post(&node.socket, "/v1/txn", &json!({"then": then}).to_string()).expect(200);
}

/// Sets the keys `PREFIX0`, `PREFIX1` and so on to "base".
fn fill(node: &Node, prefix: &str) {
    let puts: Vec<Value> = (0..FILES).map(|n| put(&format!("{prefix}{n}"), "base")).collect();
    transact(node, &puts);
}

/// Returns entries that all read the prefix `hosts/`.
fn lists() -> String {
    let entry = |n| format!("  l{n}: {{path: HOME/out/l{n}, prefix: hosts/, format: lines}}\n");
    (0..FILES).map(entry).collect()
}

fn change_motd(node: &Node, text: &str) {
    node.put("motd", text);
    until_file(node, "motd", text);
}

#[test]
fn a_restart_reads_a_prefix_once_for_all_its_files() {
    let cluster = start(1, &format!("{MOTD}{}", lists()));
    let node = &cluster.nodes[0];
    fill(node, "hosts/");
    node.put("motd", "before");
    assert_eq!(once(node).0, 0);

    let requests = requests_during(node, || {
        let _service = Service::start(node);
        change_motd(node, "first");
        change_motd(node, "second");
    });
    assert!(requests < FILES, "{requests} requests");
}

#[test]
fn a_change_reads_the_keys_of_no_other_file() {
    const CHANGES: usize = 20;
    let entry = |n| format!("  k{n}: {{path: HOME/out/k{n}, key: single/{n}}}\n");
    let singles: String = (0..FILES).map(entry).collect();
    let cluster = start(1, &format!("{MOTD}{}{singles}", lists()));
    let node = &cluster.nodes[0];
    fill(node, "hosts/");
    fill(node, "single/");
    node.put("motd", "before");
    assert_eq!(once(node).0, 0);
    let _service = Service::start(node);
    change_motd(node, "started");

    // The count may include the rest of the start, which reads each single key again.
    let requests = requests_during(node, || {
        (0..CHANGES).for_each(|change| change_motd(node, &change.to_string()));
    });
    assert!(requests < CHANGES * FILES / 2, "{requests} requests");

    transact(node, &[put("hosts/0", "new"), put("single/7", "new")]);
    until_file(node, "l3", &format!("new\n{}", "base\n".repeat(FILES - 1)));
    until_file(node, "k7", "new");
}

/// A key that comes and goes leaves no difference between two revisions.
#[test]
fn the_copy_of_a_prefix_agrees_with_a_key_that_changes_with_it() {
    let reload =
        "[/bin/sh, -c, 'echo $(tail -n 1 HOME/out/list) $(cat HOME/out/last) >> HOME/seen']";
    let entries = format!(
        "files_directories: [HOME/out]\nfiles:\n  \
         list: {{path: HOME/out/list, prefix: hosts/, format: lines, min_interval: 0s, \
         reload: {reload}}}\n  \
         last: {{path: HOME/out/last, key: last, min_interval: 0s, reload: {reload}}}\n"
    );
    let cluster = start(1, &entries);
    let node = &cluster.nodes[0];
    fill(node, "hosts/");
    node.put("last", "base");
    assert_eq!(once(node).0, 0);

    let _service = Service::start(node);
    let seen = node.home.join("seen");
    let mut round = 0;
    wait_until("many reloads", || {
        round += 1;
        let value = round.to_string();
        transact(node, &[put("hosts/z", &value), put("last", &value)]);
        until_file(node, "last", &value);
        for _ in 0..5 {
            transact(node, &[json!({"delete": {"key": "hosts/z"}}), put("last", "base")]);
            transact(node, &[put("hosts/z", "brief"), put("last", "brief")]);
        }
        (lines(&seen) >= 80).then_some(())
    });
    let seen = fs::read_to_string(seen).unwrap();
    assert!(seen.lines().all(|it| it.split_once(' ').is_some_and(|(a, b)| a == b)), "{seen}");
}

#[test]
fn a_publisher_without_its_state_reads_many_keys_in_one_request() {
    const SMALL_FILES: usize = 300;
    let cluster = start(1, "publish:\n  drop: {directory: out, prefix: in/}\n");
    let node = &cluster.nodes[0];
    for n in 0..SMALL_FILES {
        fs::write(node.home.join(format!("out/small-{n}")), n.to_string()).unwrap();
    }
    // Together, these are more than one transaction may read.
    for n in 0..5 {
        fs::write(node.home.join(format!("out/large-{n}")), "x".repeat(1_000_000 + n)).unwrap();
    }
    assert_eq!(once(node).0, 0);

    let revision = || node.get("/v1/kv?prefix=-").number("quorumd-revision");
    let before = revision();
    fs::remove_dir_all(node.home.join("state")).unwrap();
    let requests = requests_during(node, || assert_eq!(once(node).0, 0));
    assert!(requests < SMALL_FILES / 4, "{requests} requests");
    assert_eq!(revision(), before, "keys were written again");
}
