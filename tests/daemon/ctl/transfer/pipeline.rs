//! Tests that an import or undo is one revision, and that it changes only what was reviewed.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::ctl::cli::{expect_failure, expect_success};
use crate::support::harness::{Cluster, Options, ctl, repository};
use crate::support::http::{ask, get, post};

/// One node, and a file to import into `app/`.
struct Pipeline {
    cluster: Cluster,
    file: String,
}

impl Pipeline {
    fn new(more: &str, format: u32) -> Self {
        let options = Options { size: Some(1), more: more.to_owned(), ..Options::default() };
        let mut cluster = Cluster::prepare(&options);
        cluster.nodes[0].format = format;
        cluster.restart_node(0);
        let file = format!("{}/app.yaml", cluster.directory.path().display());
        Self { cluster, file }
    }

    fn start() -> Self {
        Self::new("", quorumd::engine::wire::FORMAT)
    }

    fn write(&self, text: &str) {
        fs::write(&self.file, text).unwrap();
    }

    fn write_keys(&self, count: usize, value: &str) {
        self.write(&(0..count).map(|key| format!("k{key:04}: {value}\n")).collect::<String>());
    }

    /// `import` stands for the import of the file.
    fn words<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        let expand = |word| match word {
            "import" => vec!["import", "app/", &self.file],
            word => vec![word],
        };
        line.split(' ').flat_map(expand).collect()
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        expect_success(self.cluster.socket(0), &self.words(line))
    }

    /// Expects a refusal that changes nothing, and returns its message.
    #[track_caller]
    fn refused(&self, line: &str, status: i32) -> String {
        let before = self.run("list app/ -o json");
        let message = expect_failure(self.cluster.socket(0), &self.words(line), status);
        assert!(self.run("list app/ -o json") == before, "{message}");
        message
    }

    /// Returns the conditional import that follows a dry run.
    fn review(&self) -> String {
        let report = self.run("import --prune --dry-run -o json");
        let report: Value = serde_json::from_str(&report).unwrap();
        format!("import --prune --if-revision {}", report["compared_revision"])
    }

    /// Returns the number of revisions from which the keys are.
    fn revisions(&self) -> usize {
        let page = get(self.cluster.socket(0), "/v1/kv?prefix=app/&limit=10000").json();
        let keys = page["keys"].as_array().unwrap().iter();
        BTreeSet::from_iter(keys.map(|key| key["mod_revision"].as_u64())).len()
    }

    fn count(&self, value: &str) -> usize {
        self.run("list app/").lines().filter(|line| line.ends_with(value)).count()
    }
}

#[test]
fn a_thousand_changes_are_one_revision_and_more_need_consent() {
    let app = Pipeline::start();
    app.write_keys(1_001, "old");
    app.run("import");
    assert_eq!(app.revisions(), 2, "new keys need no consent");

    app.write_keys(1_001, "new");
    assert!(app.refused("import", 2).contains("--allow-parts"));
    let (_, _, warning) = ctl(app.cluster.socket(0), &app.words("import --dry-run"));
    assert!(warning.contains("--allow-parts"), "{warning}");
    app.run("import --allow-parts");
    let refusal = app.refused("undo --prefix app/", 4);
    let to = refusal.split("--to ").nth(1).unwrap().split(' ').next().unwrap();
    assert!(app.refused(&format!("undo --prefix app/ --to {to}"), 2).contains("--allow-parts"));
    app.run(&format!("undo --prefix app/ --to {to} --allow-parts"));
    assert_eq!(app.count("old"), 1_001);

    app.run("delete app/k1000");
    app.write_keys(600, "new");
    app.run("import --prune");
    assert_eq!((app.revisions(), app.count("")), (1, 600));
    app.run("undo --prefix app/");
    assert_eq!((app.revisions(), app.count("old")), (1, 1_000));
}

#[test]
fn the_largest_transaction_and_its_outcome_outlive_a_restart() {
    let mut cluster = Pipeline::start().cluster;
    let absent = |key| json!({"key": format!("{key}"), "field": "version", "op": "==", "value": 0});
    let put = |key| json!({"put": {"key": format!("{key}"), "value": ""}});
    let txn = |count| {
        let (compares, puts) = (Value::from_iter((0..count).map(absent)), (0..count).map(put));
        let puts = Value::from_iter(puts);
        json!({"if": compares, "then": puts, "else": puts}).to_string()
    };
    post(cluster.socket(0), "/v1/txn", &txn(1_001)).expect(413);

    let send = |cluster: &Cluster| {
        let headers = [("Idempotency-Key", "once")];
        ask(cluster.socket(0), "POST /v1/txn", &headers, txn(1_000).as_bytes()).expect(200).json()
    };
    let first = send(&cluster);
    assert_eq!(first["results"].as_array().unwrap().len(), 1_000);
    cluster.nodes[0].stop();
    cluster.restart_node(0);
    assert!(send(&cluster) == first);
}

#[test]
fn changes_beyond_one_request_need_consent() {
    let app = Pipeline::start();
    app.write_keys(2, "old");
    app.run("import");
    app.write_keys(2, &"v".repeat(800_000));
    assert!(app.refused("import", 2).contains("--allow-parts"));
    app.run("import --allow-parts");
    assert!(app.refused("undo --prefix app/", 4).contains("--to"));
}

#[test]
fn an_older_format_and_a_lowered_limit_work_in_parts() {
    let newest = quorumd::engine::wire::FORMAT;
    for (more, format, parts) in [("", 9, 2), ("limits: {txn_operations: 50}\n", newest, 3)] {
        let app = Pipeline::new(more, format);
        for value in ["old", "new"] {
            app.write_keys(133, value);
            app.run("import");
        }
        assert_eq!((app.revisions(), app.count("new")), (parts, 133));
        assert!(app.refused("undo --prefix app/", 4).contains("--to"));
    }
}

#[test]
fn a_conditional_import_reverts_no_hotfix() {
    let app = Pipeline::start();
    app.write("a: 1\nb: 1\nc: 1\n");
    app.run("import");
    app.run("import --dry-run --exit-code");
    for (value, hotfix) in (2..).zip(["put app/a 0", "put app/b 0", "delete app/b", "put app/x 0"])
    {
        app.write(&format!("a: {value}\nb: 1\nc: 1\n"));
        let (status, report, _) =
            ctl(app.cluster.socket(0), &app.words("import --dry-run --exit-code"));
        assert!(status == Some(4) && report.contains("compared with revision"), "{report}");

        let reviewed = app.review();
        app.run(hotfix);
        let key = hotfix.split(' ').nth(1).unwrap();
        assert!(app.refused(&reviewed, 4).contains(key), "{hotfix}");

        // Neither other keys nor its own changes stop an import.
        let reviewed = app.review();
        let lease = app.run("lease grant --ttl 1h");
        app.run(&format!("put app/worker{value} up --lease {}", lease.trim_end()));
        app.run("put apple 1");
        assert!(app.run(&reviewed).contains("update app/a"));
        assert!(app.run(&reviewed).contains("created 0, updated 0, deleted 0"));
    }
    for unknown in ["0", "9000000000000000"] {
        app.refused(&format!("import --if-revision {unknown}"), 4);
    }
}

#[test]
fn of_two_simultaneous_conditional_imports_only_one_succeeds() {
    let app = Pipeline::start();
    let (socket, path) = (app.cluster.socket(0), &app.file);
    app.write("a: 0\nb: 0\n");
    for _ in 0..3 {
        app.run("import");
        let reviewed = app.review();
        let revision = reviewed.rsplit(' ').next().unwrap();
        let import = |number, text| {
            let file = format!("{path}.{number}");
            fs::write(&file, text).unwrap();
            ctl(socket, &["import", "app/", &file, "--if-revision", revision]).0
        };
        let mut statuses = std::thread::scope(|scope| {
            let other = scope.spawn(|| import(1, "a: 1\nb: 0\n"));
            [import(2, "a: 0\nb: 1\n"), other.join().unwrap()]
        });
        statuses.sort();
        assert_eq!((statuses, app.count("1")), ([Some(0), Some(4)], 1));
    }
}

#[test]
fn after_a_compaction_a_conditional_import_updates_keys_but_creates_none() {
    let app = Pipeline::start();
    let admin = app.cluster.nodes[0].admin_socket();
    let compact = || {
        app.run("put other 1");
        let revision = get(app.cluster.socket(0), "/v1/log/any").json()["revision"].to_string();
        expect_success(&admin, &["compact", &revision]);
    };
    app.run("put app/secret 0");
    app.write("secret: 1\n");
    let reviewed = app.review();
    compact();
    app.run(&reviewed);

    let reviewed = app.review();
    app.run("delete app/secret");
    compact();
    assert!(app.refused(&reviewed, 4).contains("app/secret"));
    expect_success(&admin, &["forget", "app/secret"]);
    assert!(app.refused(&reviewed, 4).contains("app/secret"));
    app.run(&app.review());
}

#[test]
fn an_undo_notices_the_parts_of_a_lowered_request_size() {
    let limits = "limits: {value_bytes: 8KiB, request_bytes: 16KiB}\n";
    let app = Pipeline::new(limits, quorumd::engine::wire::FORMAT);
    let (large, medium) = ("v".repeat(8_190), "v".repeat(1_000));
    let even = (10..50).map(|key| format!("k{key}: {medium}\n")).collect::<String>();
    for text in [even, format!("a: {large}\nb: {large}\nc: 1\nd: 1\n")] {
        app.write(&text);
        assert!(app.run("import").contains(" transactions"));
        assert!(app.refused("undo --prefix app/", 4).contains("--to"));
    }

    app.run("put app/x 1");
    app.run("put app/y 1");
    assert!(app.run("undo --prefix app/").starts_with("delete app/y\n"));
}

#[test]
fn an_undo_of_a_subfolder_notices_a_part_between_its_updates_and_its_deletions() {
    let app = Pipeline::start();
    app.write("a/kept: 1\na/pruned: 1\n");
    app.run("import");
    let large = "v".repeat(800_000);
    let small: String = (0..999).map(|key| format!("d{key}: 1\n")).collect();
    app.write(&format!("a/kept: 2\nb: {large}\nc: {large}\n{small}"));
    app.run("import --prune --allow-parts");
    assert!(app.refused("undo --prefix app/a/", 4).contains("--to"));
}

#[test]
fn an_undo_notices_a_deletion_that_earlier_deletions_have_divided() {
    let app = Pipeline::start();
    for part in 0..10 {
        let put = |key| json!({"put": {"key": format!("app/b/{part}/{key}"), "value": ""}});
        let txn = json!({"then": Value::from_iter((0..1_000).map(put))});
        post(app.cluster.socket(0), "/v1/txn", &txn.to_string()).expect(200);
    }
    app.run("delete --prefix app/b/");
    app.write("a: 1\nc: 1\n");
    app.run("import");
    app.run("delete --prefix app/");
    assert!(app.refused("undo --prefix app/", 4).contains("--to"));

    // One deletion of `app/` would not have spared `app/a`.
    app.write("a: 1\nc: 1\nd: 1\n");
    app.run("import");
    app.run("delete app/c");
    app.run("delete app/d");
    assert!(app.run("undo --prefix app/").starts_with("create app/d\n"));
}

#[test]
fn an_undo_of_a_subfolder_notices_the_parts_of_a_wider_deletion() {
    let app = Pipeline::start();
    let keys = |folder, count| (0..count).map(move |key| format!("{folder}/{key}: up\n"));
    app.write(&keys("a", 700).chain(keys("db", 500)).collect::<String>());
    app.run("import");
    app.run("delete --prefix app/");
    let refusal = app.refused("undo --prefix app/db/", 4);
    let to = refusal.split("--to ").nth(1).unwrap().split(' ').next().unwrap();
    app.run(&format!("undo --prefix app/db/ --to {to}"));
    assert_eq!(app.count("up"), 500);

    // Two small deletions are two commands.
    app.run("delete --prefix app/db/1");
    app.run("delete --prefix app/db/2");
    assert!(app.run("undo --prefix app/db/").contains("created 111,"));
}

#[test]
fn an_undo_hints_at_parts_only_after_two_revisions_that_may_be_parts() {
    let app = Pipeline::start();
    let has_hint = || {
        let undo = app.words("undo --prefix app/ --dry-run");
        let (status, _, notes) = ctl(app.cluster.socket(0), &undo);
        assert_eq!(status, Some(0), "{notes}");
        notes.contains("only a part")
    };
    for key in ["a", "b", "c"] {
        app.run(&format!("put app/{key} 1"));
        assert!(!has_hint(), "{key}");
    }
    for (text, expected) in [
        ("d: 1\ne: 1\n", false),
        ("f: 1\ng: 1\n", true),
        ("h: 1\n", false),
        ("i: 1\nj: 1\n", false),
    ] {
        app.write(text);
        app.run("import");
        assert_eq!(has_hint(), expected, "{text}");
    }
    app.write_keys(1_000, "1");
    app.run("import");
    assert!(!has_hint());
}

#[test]
fn the_first_step_of_the_guide_accepts_an_exported_file() {
    let app = Pipeline::start();
    let guide = fs::read_to_string(repository("docs/guides/pipeline.md")).unwrap();
    let step = guide.split("```sh").nth(1).unwrap().split("```").next().unwrap();
    let directory = app.cluster.directory.path();
    app.write("commits: 1\ndb:\n  commit: sync");
    for commit in ["first", "second"] {
        let script = format!("git() {{ echo {commit}; }}{step}");
        let status = Command::new("sh").args(["-ec", &script]).current_dir(directory).status();
        assert!(status.unwrap().success());
        let release = format!("{}/release.yaml", directory.display());
        expect_success(app.cluster.socket(0), &["import", "app/", &release, "--prune"]);
        let expected = format!("app/commit\t{commit}\napp/commits\t1\napp/db/commit\tsync\n");
        assert_eq!(app.run("list app/"), expected);
        app.run(&format!("export app/ {}", app.file));
    }
}

#[test]
fn pruning_most_keys_needs_a_confirmation() {
    let app = Pipeline::start();
    app.write_keys(6, "1");
    app.run("import");
    app.write_keys(3, "1");
    app.run("import --prune");

    app.write_keys(1, "2");
    assert!(app.refused("import --prune", 2).contains("deletes 2 of 3 keys"));
    app.run("import --prune --dry-run");
    app.run("import --prune --yes");
    assert_eq!(app.run("list app/"), "app/k0000\t2\n");
}
