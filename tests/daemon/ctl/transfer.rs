//! Tests `quorumctl export` and `import`.

mod pipeline;
mod races;
mod unfinished;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use serde_json::{Value, json};

use crate::ctl::cli::{expect_failure, expect_success};
use crate::support::harness::{Cluster, Options, ctl};
use crate::support::http::{ask, get, put};
use crate::support::sidecar::differs;

fn one_node(more: &str) -> Cluster {
    Cluster::with(&Options { size: Some(1), more: more.to_owned(), ..Options::default() })
}

fn path(cluster: &Cluster, name: &str) -> String {
    format!("{}/{name}", cluster.directory.path().display())
}

fn file(cluster: &Cluster, name: &str, content: &str) -> String {
    let path = path(cluster, name);
    fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
    fs::write(&path, content).unwrap();
    path
}

fn revision(socket: &Path) -> Value {
    get(socket, "/v1/kv?prefix=&count_only=true").expect(200).json()["revision"].clone()
}

fn mode(path: &str) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn one_of_several_documents_can_be_chosen() {
    let cluster = one_node("");
    let socket = cluster.socket(0);
    let profiles = file(&cluster, "app.yml", "port: 80\n---\nspring.profiles: dev\nhosts: [a]\n");

    let error = expect_failure(socket, &["import", "all", &profiles], 2);
    assert!(error.contains("\n  2: spring.profiles is \"dev\""), "{error}");

    let (status, _, warning) = ctl(socket, &["import", "dev", &profiles, "--document", "2"]);
    assert_eq!((status, warning.as_str()), (Some(0), ""));
    let stored: Value = serde_json::from_str(&expect_success(socket, &["export", "dev"])).unwrap();
    assert_eq!(stored, json!({"hosts": "[\"a\"]", "spring.profiles": "dev"}));

    for (source, cause) in [(profiles, "no document 3"), (path(&cluster, ""), "needs a file")] {
        let error = expect_failure(socket, &["import", "dev", &source, "--document", "3"], 2);
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn env_and_properties_files_are_parsed_only_as_the_source() {
    let cluster = one_node("");
    let socket = cluster.socket(0);
    for (name, content) in [("tree/.env", "A='$B'"), ("tree/a.properties", "b.c=2")] {
        expect_success(socket, &["import", "file", &file(&cluster, name, content)]);
    }
    expect_success(socket, &["import", "tree", &path(&cluster, "tree")]);

    assert_eq!(expect_success(socket, &["list", "file/"]), "file/A\t$B\nfile/b.c\t2\n");
    let whole = "tree/.env\tA='$B'\ntree/a.properties\tb.c=2\n";
    assert_eq!(expect_success(socket, &["list", "tree/"]), whole);
}

#[test]
#[ignore = "slow"]
fn every_format_carries_every_value_and_is_private() {
    let cluster = one_node("");
    let socket = cluster.socket(0);
    // As JSON, this value is longer than a request may be.
    let escapes = vec![b'"'; 1024 * 1024];
    let values: [(&str, &[u8]); 5] = [
        ("a", b"010"),
        ("a.new", b""),
        ("db/binary", b"\xff\0"),
        ("db/lines", b"one\r\ntwo\n"),
        ("escapes", &escapes),
    ];
    for (name, value) in values {
        ask(socket, &format!("PUT /v1/kv/app/{name}"), &[], value).expect(201);
    }
    put(socket, "/v1/kv/apple", "not in the folder").expect(201);
    let lease = expect_success(socket, &["lease", "grant", "--ttl", "1h"]);
    expect_success(socket, &["put", "app/alive", "yes", "--lease", lease.trim_end()]);
    for (copy, name) in [("json", "out.json"), ("yaml", "out.yaml"), ("tree", "out/")] {
        let out = path(&cluster, name);
        assert_eq!(expect_success(socket, &["export", "app", &out]), "exported 5\n");
        assert_eq!(mode(&out) & 0o077, 0);
        assert!(expect_success(socket, &["import", copy, &out]).contains("created 5,"));
        for (name, value) in values {
            assert!(get(socket, &format!("/v1/kv/{copy}/{name}")).body == value, "{copy}/{name}");
        }
    }
    assert_eq!(mode(&path(&cluster, "out/db/lines")), 0o600);
    for format in ["json", "yaml"] {
        let listed = expect_success(socket, &["list", "app/", "-o", format]);
        expect_success(socket, &["delete", "--prefix", "app/db/"]);
        let report = expect_success(socket, &["import", "app/", &file(&cluster, "list", &listed)]);
        assert!(report.contains("created 2, updated 0, deleted 0, unchanged 3"), "{report}");
    }
    expect_failure(socket, &["export", "typo/"], 3);
}

#[test]
fn a_checkout_is_mirrored_by_prune() {
    let cluster = one_node("");
    let (socket, tree) = (cluster.socket(0), path(&cluster, "tree"));
    let lease = expect_success(socket, &["lease", "grant", "--ttl", "1h"]);
    expect_success(socket, &["put", "app/alive", "yes", "--lease", lease.trim_end()]);
    for key in ["app/limit", "app/old", "apple"] {
        expect_success(socket, &["put", key, "1"]);
    }
    let before = revision(socket);
    file(&cluster, "tree/.git/config", "secret");
    assert!(expect_failure(socket, &["import", "app", &tree, "--prune"], 2).contains("no keys"));
    assert!(expect_failure(socket, &["import", "app", "/dev/null"], 2).contains("is empty"));
    let limit = file(&cluster, "tree/limit", "2");
    let link = path(&cluster, "tree/link");
    symlink(&limit, &link).unwrap();
    assert!(expect_failure(socket, &["import", "app", &tree], 2).contains("symbolic link"));
    fs::remove_file(&link).unwrap();
    let shown = expect_success(socket, &["import", "app", &tree, "--prune", "--dry-run"]);
    assert!(shown.starts_with("update app/limit\n  - 1\n  + 2\ndelete app/old\n"), "{shown}");
    assert_eq!(revision(socket), before);

    expect_success(socket, &["import", "app", &tree, "--prune"]);
    let listed = expect_success(socket, &["list", "app"]);
    assert_eq!(listed, "app/alive\tyes\napp/limit\t2\napple\t1\n");
    assert_eq!(revision(socket), before.as_u64().unwrap() + 1, "one transaction");

    expect_success(socket, &["put", "app/limit", "3"]);
    let stale = file(&cluster, "tree/stale", "");
    assert!(expect_failure(socket, &["export", "app", &tree], 1).contains("stale"));
    fs::remove_file(stale).unwrap();
    for key in ["app/z/../../escaped", "app/limit/inner"] {
        let document = file(&cluster, "one.json", &json!({key: "", "app/limit": 3}).to_string());
        expect_success(socket, &["import", "", &document, "--prune"]);
        assert!(expect_failure(socket, &["export", "app", &tree], 1).contains("cannot be a file"));
        assert_eq!(fs::read_to_string(&limit).unwrap(), "2");
    }
    expect_success(socket, &["delete", "app/limit/inner"]);
    expect_success(socket, &["export", "app", &tree]);
    assert_eq!((fs::read_to_string(&limit).unwrap().as_str(), mode(&limit)), ("3", 0o600));
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_a_large_import_obeys_the_daemons_limits_and_continues_where_it_stopped() {
    let limits = "limits: {txn_operations: 50, value_bytes: 64KiB, request_bytes: 128KiB}\n";
    let cluster = one_node(&format!("{limits}quota: {{store_bytes: 1MiB}}\n"));
    let socket = cluster.socket(0);
    let lines = |count| (0..count).map(|it| format!("k{it:04}: {it}\n")).collect::<String>();
    // An agent's first write also stores the name of its host, which takes a revision.
    put(socket, "/v1/kv/first", "").expect(201);
    let before = revision(socket);
    let too_long = format!("{}last: {}", lines(1_100), "v".repeat(1_000_000));
    let error = expect_failure(socket, &["import", "a", &file(&cluster, "in", &too_long)], 1);
    assert!(error.contains("\"a/last\"") && error.contains("nothing was changed"), "{error}");
    // The import reads the quota from the metrics, which an agent does not serve.
    if !differs("administration") {
        let too_many = file(&cluster, "in", &lines(3_000));
        let error = expect_failure(socket, &["import", "a", &too_many], 1);
        assert!(error.contains("quota.store_bytes"), "{error}");
    }
    assert_eq!(revision(socket), before);

    // An interruption leaves the first keys.
    expect_success(socket, &["import", "a", &file(&cluster, "in", &lines(300))]);
    let whole = file(&cluster, "in", &lines(1_100));
    let report = expect_success(socket, &["import", "a", &whole]);
    assert!(report.contains("created 800, updated 0, deleted 0, unchanged 300, in "), "{report}");
    assert_eq!(get(socket, "/v1/kv/a/k0000").number("quorumd-version"), 1);
    let after = revision(socket);
    expect_success(socket, &["import", "a", &whole, "--prune"]);
    assert_eq!(revision(socket), after);
    assert_eq!(expect_success(socket, &["export", "a", "-o", "yaml"]).lines().count(), 1_100);
}
