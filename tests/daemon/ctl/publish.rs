//! `quorumctl files` copies the files of a directory into keys: thousands of them, over restarts,
//! and against other clients. A directory that is not mounted deletes no key.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use crate::ctl::files::{Service, configure, once};
use crate::support::harness::{Cluster, Node, Options, expect_ctl, quorumd};
use crate::support::harness::{wait_until, wait_within};
use crate::support::http::{ask, get};

/// Starts a node whose directory `drop` is published under the prefix `in/`.
fn start(more: &str) -> Cluster {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    fs::create_dir(node.home.join("drop")).unwrap();
    configure(node, &format!("publish:\n  drop: {{directory: drop, prefix: in/{more}}}\n"));
    cluster
}

#[track_caller]
fn until_key(node: &Node, key: &str, value: Option<&str>) {
    wait_until(&format!("{key} is {value:?}"), || {
        let answer = get(&node.socket, &format!("/v1/kv/{key}"));
        let found = (answer.status == 200).then(|| answer.text());
        (found.as_deref() == value).then_some(())
    });
}

fn revision(node: &Node) -> u64 {
    get(&node.socket, "/v1/kv?prefix=-").expect(200).number("quorumd-revision")
}

#[test]
fn keys_follow_files_and_hostile_names_are_reported() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    let drop = node.home.join("drop");
    let long = "\u{1}".repeat(1024 * 1024);
    fs::write(drop.join("a"), "1").unwrap();
    fs::write(drop.join("b"), [0, 255, 10]).unwrap();
    fs::write(drop.join("long"), &long).unwrap();
    fs::write(drop.join(".hidden"), "x").unwrap();
    fs::write(drop.join("line\nbreak"), "x").unwrap();
    std::os::unix::fs::symlink("/etc/passwd", drop.join("link")).unwrap();
    let pipe = rustix::fs::FileType::Fifo;
    let mode = rustix::fs::Mode::RWXU;
    rustix::fs::mknodat(rustix::fs::CWD, drop.join("pipe"), pipe, mode, 0).unwrap();
    let service = Service::start(node);
    until_key(node, "in/a", Some("1"));
    until_key(node, "in/long", Some(&long));
    assert_eq!(get(&node.socket, "/v1/kv/in/b").expect(200).body, [0, 255, 10]);
    service.until_logged("publish.drop: 1 files or keys need attention", "pipe: not a regular");
    for text in ["line\\nbreak: the name must", "link: a symbolic link"] {
        service.until_logged("publish.drop: not published", text);
    }
    // One file is replaced by a rename, and then written in place.
    fs::write(drop.join(".next"), "2").unwrap();
    fs::rename(drop.join(".next"), drop.join("a")).unwrap();
    until_key(node, "in/a", Some("2"));
    fs::write(drop.join("a"), "3").unwrap();
    until_key(node, "in/a", Some("3"));
    fs::remove_file(drop.join("a")).unwrap();
    until_key(node, "in/a", None);
    let keys = get(&node.socket, "/v1/kv?prefix=in/&keys_only=true").expect(200).json();
    assert_eq!(keys["keys"].as_array().map(Vec::len), Some(2), "{keys}");
}

#[test]
fn a_file_wins_against_a_client_that_changes_its_key() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    node.put("in/other", "theirs").expect(201);
    fs::write(node.home.join("drop/a"), "file").unwrap();
    let _service = Service::start(node);
    until_key(node, "in/a", Some("file"));
    node.put("in/a", "another client").expect(200);
    until_key(node, "in/a", Some("file"));
    ask(&node.socket, "DELETE /v1/kv/in/a", &[], b"").expect(200);
    until_key(node, "in/a", Some("file"));
    fs::remove_file(node.home.join("drop/a")).unwrap();
    until_key(node, "in/a", None);
    // A key that was never written for a file is never deleted.
    until_key(node, "in/other", Some("theirs"));
}

#[test]
fn a_key_that_wins_keeps_the_value_of_the_other_client() {
    let cluster = start(", on_conflict: key_wins");
    let node = &cluster.nodes[0];
    node.put("in/b", "theirs").expect(201);
    for name in ["a", "b"] {
        fs::write(node.home.join("drop").join(name), "file").unwrap();
    }
    let service = Service::start(node);
    until_key(node, "in/a", Some("file"));
    node.put("in/a", "another client").expect(200);
    service.until_logged("a: another client changed", "b: another client changed");
    fs::remove_file(node.home.join("drop/a")).unwrap();
    fs::write(node.home.join("drop/c"), "new").unwrap();
    until_key(node, "in/c", Some("new"));
    until_key(node, "in/a", Some("another client"));
    until_key(node, "in/b", Some("theirs"));
}

#[test]
fn a_directory_that_is_missing_or_not_mounted_deletes_no_key() {
    let mut cluster = start("");
    let node = &cluster.nodes[0];
    let (drop, away) = (node.home.join("drop"), node.home.join("away"));
    fs::write(drop.join("a"), "1").unwrap();
    let service = Service::start(node);
    until_key(node, "in/a", Some("1"));
    fs::rename(&drop, &away).unwrap();
    service.until_logged("publish.drop: cannot read", "its keys stay");
    fs::create_dir(&drop).unwrap();
    service.until_logged("publish.drop", "is empty and another directory than before");
    until_key(node, "in/a", Some("1"));
    fs::remove_dir(&drop).unwrap();
    fs::rename(&away, &drop).unwrap();
    service.until_logged("publish.drop", "up to date again");
    // A removed file deletes its key, also after a restart of the daemon or of the service.
    fs::write(drop.join("b"), "2").unwrap();
    until_key(node, "in/b", Some("2"));
    cluster.nodes[0].kill();
    cluster.restart_node(0);
    let node = &cluster.nodes[0];
    fs::remove_file(drop.join("b")).unwrap();
    until_key(node, "in/b", None);
    std::mem::drop(service);
    fs::remove_file(drop.join("a")).unwrap();
    assert_eq!(once(node).0, 0);
    until_key(node, "in/a", None);
}

#[test]
fn a_mount_point_with_a_stray_file_changes_no_key_until_it_is_accepted() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    let drop = node.home.join("drop");
    let replace_directory = |away: &str, names: &[&str]| {
        fs::rename(&drop, node.home.join(away)).unwrap();
        fs::create_dir(&drop).unwrap();
        names.iter().for_each(|name| fs::write(drop.join(name), "1").unwrap());
    };
    let keys = || expect_ctl(&node.socket, 0, "list in/");
    replace_directory("first", &["a", "b"]);
    assert_eq!(once(node).0, 0);
    replace_directory("second", &["a"]);
    assert_eq!((once(node).0, keys().as_str()), (0, "in/a\t1\n"));

    replace_directory("third", &["NOT_MOUNTED"]);
    for _ in 0..2 {
        let (status, output) = once(node);
        assert!(status == 1 && output.contains("drop/.quorumd-accept"), "{output}");
        assert_eq!(keys(), "in/a\t1\n");
    }
    fs::write(drop.join(".quorumd-accept"), "").unwrap();
    assert_eq!((once(node).0, keys().as_str()), (0, "in/NOT_MOUNTED\t1\n"));

    // A volume is mounted over the accepted directory, and unmounted again.
    replace_directory("mount-point", &["c", ".quorumd-accept"]);
    assert_eq!((once(node).0, keys().as_str()), (0, "in/c\t1\n"));
    fs::rename(&drop, node.home.join("volume")).unwrap();
    fs::rename(node.home.join("mount-point"), &drop).unwrap();
    assert!(Command::new("chmod").args(["-R", "go-r"]).arg(&drop).status().unwrap().success());
    assert_eq!((once(node).0, keys().as_str()), (1, "in/c\t1\n"));
}

#[test]
fn a_file_is_not_published_while_its_writer_has_it_open() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    let file = |name: &str| node.home.join("drop").join(name);
    fs::write(file("old"), "1").unwrap();
    let _service = Service::start(node);
    until_key(node, "in/old", Some("1"));

    let mut writers = ["old", "new"].map(|name| File::create(file(name)).unwrap());
    for part in ["", "half", " and whole"] {
        writers.iter_mut().for_each(|writer| writer.write_all(part.as_bytes()).unwrap());
        // This file changes last, so the others would be published with it or before it.
        fs::write(file("other"), part).unwrap();
        until_key(node, "in/other", Some(part));
        assert_eq!(node.get("/v1/kv/in/old").expect(200).text(), "1");
        node.get("/v1/kv/in/new").expect(404);
    }
    drop(writers);
    until_key(node, "in/old", Some("half and whole"));
    until_key(node, "in/new", Some("half and whole"));
}

#[test]
#[ignore = "long: waits for a minute"]
fn long_a_file_that_stays_open_is_reported_and_keeps_its_key() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    let path = node.home.join("drop/a");
    fs::write(&path, "1").unwrap();
    let service = Service::start(node);
    until_key(node, "in/a", Some("1"));

    let mut writer = File::create(&path).unwrap();
    writer.write_all(b"2").unwrap();
    wait_within(Duration::from_secs(120), "the writer is reported", || {
        service.log().contains("not published: a: its writer has not closed it").then_some(())
    });
    assert_eq!(node.get("/v1/kv/in/a").expect(200).text(), "1");

    assert!(Command::new("touch").arg(&path).status().unwrap().success());
    until_key(node, "in/a", Some("2"));
    service.until_logged("publish.drop", "up to date again");
}

#[test]
fn an_entry_that_returns_to_a_prefix_publishes_its_files_again() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    fs::write(node.home.join("drop/a"), "1").unwrap();
    // A damaged note is replaced.
    fs::create_dir(node.home.join("state")).unwrap();
    fs::write(node.home.join("state/publish.drop.json"), "").unwrap();
    for prefix in ["in/", "other/", "in/"] {
        let entry = format!("{{directory: drop, prefix: {prefix}, on_conflict: key_wins}}");
        configure(node, &format!("publish: {{drop: {entry}}}"));
        assert_eq!(once(node).0, 0);
        assert_eq!(node.get(&format!("/v1/kv/{prefix}a")).expect(200).text(), "1");
        ask(&node.socket, &format!("DELETE /v1/kv/{prefix}a"), &[], b"").expect(200);
    }

    // An earlier version looks for this name after a rollback.
    let notes = fs::read_dir(node.home.join("state")).unwrap().map(|it| it.unwrap().file_name());
    assert_eq!(Vec::from_iter(notes), ["publish.drop.json"]);
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_ten_thousand_files_are_published_in_batches_and_only_once() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    let drop = node.home.join("drop");
    let names: BTreeSet<String> = (0..10_000).map(|number| format!("file-{number}")).collect();
    for name in &names {
        fs::write(drop.join(name), format!("content of {name}")).unwrap();
    }
    let first = revision(node);
    let (status, output) = once(node);
    assert!(status == 0 && output.contains("1 up to date"), "{output}");
    until_key(node, "in/file-9999", Some("content of file-9999"));
    let before = revision(node);
    assert_eq!(before - first, 10_000_u64.div_ceil(128), "each batch is one revision");
    assert_eq!(once(node).0, 0);
    assert_eq!(revision(node), before, "a restart has written keys again");
    let _service = Service::start(node);
    wait_until("the service is listed", || {
        node.get("/v1/services").json()["services"].get(0).cloned()
    });
    fs::write(drop.join("file-7"), "new").unwrap();
    until_key(node, "in/file-7", Some("new"));
    assert_eq!(revision(node), before + 2, "the report is one write, and so is one changed file");
}

#[test]
fn published_keys_are_known_again_after_a_recovery() {
    let mut cluster = Cluster::start();
    let (node, drop) = (&cluster.nodes[0], cluster.nodes[0].home.join("drop"));
    fs::create_dir(&drop).unwrap();
    configure(node, "publish: {drop: {directory: drop, prefix: in/, on_conflict: key_wins}}");
    for name in ["changed", "gone"] {
        fs::write(drop.join(name), "1").unwrap();
    }
    assert_eq!(once(node).0, 0);
    for node in &mut cluster.nodes {
        node.kill();
    }
    let arguments = ["recover", "--force-new-cluster", "--yes", "--config"];
    let recovered = quorumd().args(arguments).arg(&cluster.nodes[0].config).output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    cluster.restart_node(0);
    fs::write(drop.join("changed"), "2").unwrap();
    fs::remove_file(drop.join("gone")).unwrap();
    let node = &cluster.nodes[0];
    assert_eq!(once(node).0, 0);
    until_key(node, "in/changed", Some("2"));
    until_key(node, "in/gone", None);
}

#[test]
fn published_keys_are_known_again_in_a_new_cluster_with_an_older_backup() {
    for (rule, disputed) in [("file_wins", "1"), ("key_wins", "theirs")] {
        let clusters = [(); 2].map(|()| start(&format!(", on_conflict: {rule}")));
        let [old, new] = clusters.each_ref().map(|cluster| &cluster.nodes[0]);
        let file = |node: &Node, name: &str| node.home.join("drop").join(name);
        for name in ["changed", "disputed", "gone-before", "gone-between", "gone-after"] {
            fs::write(file(old, name), "1").unwrap();
        }
        assert_eq!(once(old).0, 0);
        old.put("in/disputed", "theirs").expect(200);
        old.put("in/other", "1").expect(201);
        let backup = old.get("/v1/backup").expect(200).body;
        fs::write(file(old, "changed"), "2").unwrap();
        fs::write(file(old, "added"), "2").unwrap();
        fs::remove_file(file(old, "gone-before")).unwrap();
        assert_eq!(once(old).0, 0);

        for directory in ["drop", "state"] {
            fs::rename(old.home.join(directory), new.home.join(directory)).unwrap();
        }
        fs::remove_file(file(new, "gone-between")).unwrap();
        // The service meets the new cluster before the backup does.
        let _service = Service::start(new);
        until_key(new, "in/changed", Some("2"));
        ask(&new.socket, "PUT /v1/backup", &[], &backup).expect(200);
        fs::remove_file(file(new, "gone-after")).unwrap();
        for name in ["gone-before", "gone-between", "gone-after"] {
            until_key(new, &format!("in/{name}"), None);
        }
        for (name, value) in
            [("changed", "2"), ("added", "2"), ("disputed", disputed), ("other", "1")]
        {
            until_key(new, &format!("in/{name}"), Some(value));
        }
    }
}

#[test]
fn a_restore_keeps_the_corrections_of_keys_that_win() {
    let cluster = start(", on_conflict: key_wins");
    let node = &cluster.nodes[0];
    let file = |name: &str| node.home.join("drop").join(name);
    let publish = || {
        assert_eq!(once(node).0, 0);
        expect_ctl(&node.socket, 0, "list in/").replace(['\t', '\n'], " ")
    };
    let save = || node.get("/v1/backup").expect(200).body;
    let restore = |backup: &[u8]| {
        ask(&node.socket, "PUT /v1/backup", &[], backup).expect(200);
        publish()
    };

    let empty = save();
    for name in ["deleted", "follows", "removed", "undone"] {
        fs::write(file(name), "1").unwrap();
    }
    publish();
    fs::write(file("undone"), "2").unwrap();
    fs::remove_file(file("removed")).unwrap();
    let uncorrected = (publish(), save());
    for line in ["del in/deleted", "undo in/removed", "undo in/undone"] {
        expect_ctl(&node.socket, 0, line);
    }
    let corrected = (publish(), save());
    assert_eq!(corrected.0.trim(), "in/follows 1 in/removed 1 in/undone 1");

    for (keys, backup) in [&corrected, &corrected, &uncorrected, &corrected] {
        assert_eq!(restore(backup), *keys);
    }
    assert_eq!(restore(&empty).trim(), "in/follows 1 in/undone 2");
    assert_eq!(restore(&corrected.1), corrected.0);

    // As before the restores, a new content ends a deletion, but not a conflict about the value.
    for name in ["deleted", "follows", "undone"] {
        fs::write(file(name), "3").unwrap();
    }
    assert_eq!(publish().trim(), "in/deleted 3 in/follows 3 in/removed 1 in/undone 1");
    assert_eq!(restore(&empty).trim(), "in/deleted 3 in/follows 3 in/undone 3");
}

#[test]
fn a_rollback_of_the_volume_is_no_correction_of_a_key_that_wins() {
    let mut cluster = start(", on_conflict: key_wins");
    let node = &mut cluster.nodes[0];
    let (drop, snapshot) = (node.home.join("drop"), node.home.join("snapshot"));
    let assert_published = |node: &Node| {
        assert_eq!(once(node).0, 0);
        for name in ["changed", "created"] {
            assert_eq!(node.get(&format!("/v1/kv/in/{name}")).expect(200).text(), "2");
        }
        node.get("/v1/kv/in/removed").expect(404);
        assert_eq!(node.get("/v1/kv/in/theirs").expect(200).text(), "0");
    };
    for name in ["changed", "removed", "theirs"] {
        fs::write(drop.join(name), "1").unwrap();
    }
    assert_eq!(once(node).0, 0);
    node.put("in/theirs", "0").expect(200);
    assert_eq!(once(node).0, 0);
    node.stop();
    assert!(Command::new("cp").arg("-a").args([&node.data, &snapshot]).status().unwrap().success());

    cluster.restart_node(0);
    let node = &mut cluster.nodes[0];
    node.until_ready();
    for name in ["changed", "created"] {
        fs::write(drop.join(name), "2").unwrap();
    }
    fs::remove_file(drop.join("removed")).unwrap();
    assert_published(node);
    node.stop();
    fs::remove_dir_all(&node.data).unwrap();
    fs::rename(&snapshot, &node.data).unwrap();

    // The numbers rise, and the epoch stays until the operator restores a backup.
    cluster.restart_node(0);
    let node = &mut cluster.nodes[0];
    node.until_ready();
    assert_published(node);
    let backup = node.get("/v1/backup").expect(200).body;
    ask(&node.socket, "PUT /v1/backup", &[], &backup).expect(200);
    assert_published(node);
}

#[test]
fn a_key_that_cannot_follow_its_file_is_a_failure() {
    let cluster = start("");
    let node = &cluster.nodes[0];
    let [link, long, good] = ["link", "long", "good"].map(|name| node.home.join("drop").join(name));
    for path in [&link, &long] {
        fs::write(path, "1").unwrap();
    }
    assert_eq!(once(node).0, 0);
    fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&good, &link).unwrap();
    fs::write(&long, vec![0; 1024 * 1024 + 1]).unwrap();
    fs::write(&good, "2").unwrap();
    let (status, output) = once(node);
    assert_eq!(status, 1, "{output}");
    for text in ["0 up to date", "not published: link: a symbolic link", "long: longer than"] {
        assert!(output.contains(text), "{output}");
    }
    until_key(node, "in/good", Some("2"));
    until_key(node, "in/link", Some("1"));
    fs::remove_file(&long).unwrap();
    ask(&node.socket, "DELETE /v1/kv/in/link", &[], b"").expect(200);
    let (status, output) = once(node);
    assert!(status == 1 && output.contains("not published: link: a symbolic link"), "{output}");
    until_key(node, "in/link", None);

    fs::rename(&good, node.home.join("drop/not good")).unwrap();
    fs::remove_file(&link).unwrap();
    let (status, output) = once(node);
    assert!(status == 1 && output.contains("not published: not good: the name"), "{output}");
    fs::remove_file(node.home.join("drop/not good")).unwrap();
    for name in ["sub", "lost+found"] {
        fs::create_dir(node.home.join("drop").join(name)).unwrap();
    }
    assert_eq!(once(node).0, 0);
}
