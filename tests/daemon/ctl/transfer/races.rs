//! Tests the requests that a command sends, and what it does if another one gets in between.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once};

use rustix::process::Signal;

use super::unfinished::proxy;
use super::{file, one_node, path};
use crate::ctl::cli::{expect_failure, expect_success};
use crate::support::harness::{Cluster, Process, ctl, expect_ctl, quorumctl, signal, wait_until};
use crate::support::http::{get, post, put};
use crate::support::sidecar::differs;

/// Returns a socket that leads to the daemon, and a function that takes what it has received.
fn recorder(cluster: &Cluster) -> (PathBuf, impl Fn() -> String + use<>) {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let received = sent.clone();
    let socket = proxy(cluster, move |_, piece| {
        received.lock().unwrap().extend_from_slice(piece);
        true
    });
    (socket, move || String::from_utf8(std::mem::take(&mut sent.lock().unwrap())).unwrap())
}

/// Returns a socket that sets the key `target` just before it passes on the first write.
fn overtaken_by(cluster: &Cluster, target: String) -> PathBuf {
    let once = Once::new();
    proxy(cluster, move |socket, piece| {
        if ["PUT /", "DELETE /", "POST /v1/txn"].iter().any(|it| piece.starts_with(it.as_bytes())) {
            once.call_once(|| assert!(put(socket, &target, "winner").status < 300));
        }
        true
    })
}

fn grant(cluster: &Cluster) -> String {
    let granted = post(cluster.socket(0), "/v1/leases", r#"{"ttl": "1h", "bind": "none"}"#);
    granted.json()["lease"].as_str().unwrap().to_owned()
}

#[test]
fn a_plain_put_is_one_request() {
    let cluster = one_node("");
    let (socket, take) = recorder(&cluster);
    for version in 1..=2 {
        let printed = expect_success(&socket, &["put", "k", "v", "-o", "json"]);
        assert_eq!(take().matches(" HTTP/1.1\r\n").count(), 1);

        let stored = get(cluster.socket(0), "/v1/kv/k");
        let [created, revision] =
            ["create", "mod"].map(|it| stored.number(&format!("quorumd-{it}-revision")));
        let expected = serde_json::json!({"key": "k", "revision": revision, "version": version,
            "create_revision": created, "mod_revision": revision});
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed).unwrap(), expected);
    }
}

#[test]
fn a_put_spares_a_key_that_is_leased_at_the_last_moment() {
    // The second value fits no transaction, and no transaction may write the last key.
    let escapes = "\u{1}".repeat(1_000);
    let own_key = (!differs("administration")).then_some(("_paused/k", "v"));
    for (key, value) in [("k", "v"), ("k", &escapes)].into_iter().chain(own_key) {
        let cluster = one_node("limits: {value_bytes: 1KiB, request_bytes: 4KiB}\n");
        let lease = grant(&cluster);
        let socket = overtaken_by(&cluster, format!("/v1/kv/{key}?lease={lease}"));
        assert!(expect_failure(&socket, &["put", key, value], 2).contains(&lease), "{key}");
        assert_eq!(expect_success(&socket, &["get", key]), "winner");

        expect_success(&socket, &["delete", key]);
        let repeatable = ["put", key, value, "--idempotency-key", "once"];
        assert_eq!(expect_success(&socket, &repeatable), expect_success(&socket, &repeatable));
        expect_success(&socket, &["put", key, value]);
        assert_eq!(get(&socket, &format!("/v1/kv/{key}")).number("quorumd-version"), 2);
    }
}

#[test]
fn a_deletion_spares_a_neighbour_or_a_folder_that_appears_at_the_last_moment() {
    for (keys, late) in [
        (&["app/a", "app/b"][..], "apple"),
        (&["app-1", "app-2"], "app/a"),
        (&["app", "app-1", "apple"], "app/a"),
    ] {
        let cluster = one_node("");
        for key in keys {
            put(cluster.socket(0), &format!("/v1/kv/{key}"), "").expect(201);
        }
        let socket = overtaken_by(&cluster, format!("/v1/kv/{late}"));
        let printed = expect_ctl(&socket, 0, "delete --prefix app");
        assert_eq!(expect_ctl(&socket, 0, "list app --keys-only"), format!("{late}\n"));
        assert!(printed.starts_with(&format!("deleted {},", keys.len())), "{printed}");
    }
}

#[test]
fn a_deletion_of_a_folder_can_be_repeated_with_its_idempotency_key() {
    let cluster = one_node("");
    let run = |line| expect_ctl(cluster.socket(0), 0, line);
    run("put app/a 1");
    let line = "delete --prefix app --idempotency-key once";
    assert_eq!(run(line), run(line));
}

#[test]
fn an_import_and_an_undo_try_no_more_operations_than_they_need() {
    let cluster = one_node("");
    let (socket, take) = recorder(&cluster);
    let reads = || take().matches(r#"{"get":"#).count();
    for text in ["a: 1\nb: 1\n", "c: 1\n"] {
        expect_success(&socket, &["import", "app/", &file(&cluster, "app.yaml", text)]);
        assert_eq!(reads(), 0);
    }
    // Would a third change have fitted into the first revision?
    expect_ctl(&socket, 0, "undo --prefix app/");
    assert_eq!(reads(), 3);
}

#[test]
fn simultaneous_exports_to_one_directory_do_not_mix() {
    let cluster = one_node("");
    let socket = cluster.socket(0);
    for prefix in ["one", "two"] {
        let text: String = (0..1_000).map(|key| format!("k{key}: {prefix}\n")).collect();
        expect_success(socket, &["import", prefix, &file(&cluster, "keys.yaml", &text)]);
    }
    let tree = path(&cluster, "tree/");
    let mut first = Process::spawn(quorumctl(socket).args(["export", "one", &tree]));
    wait_until("the export has begun", || Path::new(&tree).join("k0").exists().then_some(()));
    signal(first.0.id(), Signal::STOP);
    // This one is refused, unless the first has already finished.
    ctl(socket, &["export", "two", &tree]);
    signal(first.0.id(), Signal::CONT);
    assert!(first.until_ended().success());

    let files = fs::read_dir(&tree).unwrap().map(|it| fs::read_to_string(it.unwrap().path()));
    let values = BTreeSet::from_iter(files.map(Result::unwrap));
    assert_eq!(values.len(), 1, "{values:?}");
}

#[test]
fn an_export_is_refused_while_another_writes_its_directory_or_one_above_or_below() {
    let cluster = one_node("");
    let socket = cluster.socket(0);
    put(socket, "/v1/kv/app/db/sub/a", "new").expect(201);
    let value = file(&cluster, "tree/db/sub/a", "old");
    let marker = |folder| path(&cluster, &format!("{folder}/.quorumctl-export-incomplete"));
    let export = ["export", "app/db/", &path(&cluster, "tree/db/")];

    for folder in ["tree", "tree/db", "tree/db/sub"] {
        let running = File::create(marker(folder)).unwrap();
        running.lock().unwrap();
        assert!(expect_failure(socket, &export, 1).contains("another export"), "{folder}");
        assert_eq!(fs::read_to_string(&value).unwrap(), "old");
        fs::remove_file(marker(folder)).expect("the other export keeps its marker");
        assert!(!Path::new(&marker("tree/db")).exists());
    }
    expect_success(socket, &export);
}

#[test]
fn an_export_to_a_link_to_a_directory_says_how_to_follow_the_link() {
    let cluster = one_node("");
    put(cluster.socket(0), "/v1/kv/app/a", "new").expect(201);
    let (value, link) = (file(&cluster, "tree/a", "old"), path(&cluster, "link"));
    symlink("tree", &link).unwrap();
    let followed = format!("{link}/");
    assert!(expect_failure(cluster.socket(0), &["export", "app/", &link], 2).contains(&followed));
    expect_success(cluster.socket(0), &["export", "app/", &followed]);
    assert_eq!(fs::read_to_string(value).unwrap(), "new");
}
