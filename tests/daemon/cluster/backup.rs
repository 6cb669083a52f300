//! Tests `quorumctl backup` and `/v1/backup` with real processes: a restore changes all members in
//! one step or not at all, and disturbs neither locks nor writes.

use std::fs;
use std::io::{BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use quorumd::base::{Epoch, Revision, WallMillis, limits};
use quorumd::engine::state::BackupRecord;
use quorumd::engine::wire::{BackupHeader, BackupWriter};
use serde_json::Value;

use crate::support::harness::{
    Cluster, Options, Process, has, program, quorumctl, test_directory, wait_until,
};
use crate::support::http::{LONG_LEASE, Stream, ask, get, put, read_answer};

/// Runs `quorumctl backup`. Returns its exit status, its output and its errors.
fn backup(socket: &Path, arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = quorumctl(socket).arg("backup").args(arguments).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[track_caller]
fn expect_success(socket: &Path, arguments: &[&str]) -> String {
    let (code, out, err) = backup(socket, arguments);
    assert_eq!(code, Some(0), "{arguments:?}: {out}{err}");
    out
}

/// Returns the keys that a node has, with their values.
fn keys(socket: &Path) -> Vec<(String, String)> {
    let page = get(socket, "/v1/kv?prefix=").expect(200).json();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let records = page["keys"].as_array().unwrap().iter();
    records.map(|record| (text(&record["key"]), text(&record["value"]))).collect()
}

fn pairs(expected: &[(&str, &str)]) -> Vec<(String, String)> {
    expected.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn a_terminal_shows_the_progress_and_an_error_replaces_it() {
    if !has(&["script"]) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (home, bytes) = (cluster.directory.path(), large_backup(5_000));
    fs::write(home.join("half"), &bytes[..bytes.len() / 2]).unwrap();
    let line =
        r#"(cat half; while [ -e half ]; do sleep 0.1; done) | "$CTL" backup restore --yes -"#;
    let mut script = Command::new("script");
    script.args(["-qefc", line, "screen"]).current_dir(home).env("SHELL", "/bin/sh");
    script.env("CTL", program("quorumctl")).env("QUORUMD_SOCKET", cluster.socket(0));
    let mut script = Process::spawn(script.stdin(Stdio::piped()).stdout(Stdio::null()));
    let screen = || fs::read_to_string(home.join("screen")).unwrap_or_default();
    wait_until("the progress is shown", || screen().find(" of 5000 keys"));
    fs::remove_file(home.join("half")).unwrap();
    assert!(!script.until_ended().success());
    assert!(
        screen().contains("restoring: ") && screen().contains("\r\x1b[Kquorumctl: "),
        "{}",
        screen()
    );
}

#[test]
fn a_backup_is_not_sent_through_a_terminal() {
    if !has(&["script"]) {
        return;
    }
    let mut script = Command::new("script");
    script.args(["-qec", r#""$CTL" --socket missing backup save -"#, "/dev/null"]);
    script.env("SHELL", "/bin/sh").env("CTL", program("quorumctl"));
    let output = script.output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("a terminal would damage"));
}

/// Returns a backup of this many keys.
fn large_backup(keys: u64) -> Vec<u8> {
    backup_at(Revision(9), keys)
}

fn backup_at(revision: Revision, keys: u64) -> Vec<u8> {
    let mut writer = BackupWriter::default();
    let (cluster_name, epoch) = ("other".to_owned(), Epoch(1));
    let header = BackupHeader {
        cluster_name,
        cluster_id: None,
        revision,
        epoch,
        wall: WallMillis(0),
        keys,
        history: Vec::new(),
    };
    let mut file = writer.header(header).to_vec();
    let record = |number| BackupRecord {
        key: format!("large/{number:07}").into(),
        value: "x".repeat(50).into(),
    };
    let numbers: Vec<u64> = (0..keys).collect();
    for numbers in numbers.chunks(1_000) {
        file.extend_from_slice(&writer.records(numbers.iter().copied().map(record).collect()));
    }
    file.extend_from_slice(&writer.end());
    file
}

#[test]
fn restore_replaces_all_keys_and_disturbs_no_lock() {
    let cluster = Cluster::start();
    let [one, two, three] = [0, 1, 2].map(|node| cluster.socket(node));
    let file = cluster.directory.path().join("a.backup");
    let file = file.to_str().unwrap();
    put(one, "/v1/kv/app/color", "blue").expect(201);
    let epoch = put(one, "/v1/kv/limit", "10").expect(201).number("quorumd-epoch");
    let holder = Stream::open(one, "POST /v1/locks/deploy", &[], LONG_LEASE);
    let held = holder.until("state", "held").1;
    let lease = held["lease"].as_str().unwrap();
    put(one, &format!("/v1/kv/host?lease={lease}"), "n1").expect(201);

    assert!(expect_success(two, &["save", file]).contains("2 keys at revision"));
    let shown = expect_success(two, &["inspect", file]);
    assert!(shown.contains("cluster: blue\n") && shown.contains("app/"), "{shown}");
    put(one, "/v1/kv/app/color", "red").expect(200);
    put(one, "/v1/kv/later", "x").expect(201);
    ask(one, "DELETE /v1/kv/limit", &[], b"").expect(200);
    let candidate = Stream::open(one, "POST /v1/elections/web", &[], LONG_LEASE);
    candidate.until("state", "leader");
    let leaders = Stream::open(three, "GET /v1/elections/web?watch=true", &[], b"");
    let leader = leaders.next();
    let watch = Stream::open(three, "GET /v1/watch?prefix=app/&initial=true", &[], b"");
    watch.until("type", "synced");

    let (code, _, error) = backup(three, &["restore", file]);
    assert_eq!(code, Some(2), "not confirmed: {error}");
    let answer = expect_success(three, &["restore", "--yes", "--output", "json", file]);
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert!(answer["keys"] == 2 && answer["epoch"].as_u64() > Some(epoch), "{answer}");
    cluster.until_states_agree();
    for socket in [one, two, three] {
        let expected = pairs(&[("app/color", "blue"), ("host", "n1"), ("limit", "10")]);
        assert_eq!(keys(socket), expected);
    }
    assert_eq!(watch.until("type", "error").1["code"], "compacted");
    let view = get(two, "/v1/locks/deploy").json();
    assert_eq!(view["holders"][0]["token"], held["token"], "the lock has the same holder");
    let next = put(one, "/v1/kv/later", "y").expect(201).number("quorumd-revision");
    assert_eq!(Some(next - 1), answer["revision"].as_u64());
    drop(candidate);
    let no_leader = leaders.until("type", "leader").1;
    assert!(!leader["leader"].is_null() && no_leader["leader"].is_null(), "{leader} {no_leader}");
    drop(holder);
    wait_until("the keys of the lease end with it", || (keys(two).len() == 3).then_some(()));
}

/// Begins a restore, and sends the first half of the file.
fn send_half(socket: &Path, target: &str, file: &[u8]) -> UnixStream {
    let mut connection = UnixStream::connect(socket).unwrap();
    let head =
        format!("PUT {target} HTTP/1.1\r\nHost: q\r\nContent-Length: {}\r\n\r\n", file.len());
    connection.write_all(head.as_bytes()).unwrap();
    connection.write_all(&file[..file.len() / 2]).unwrap();
    connection
}

#[test]
fn restore_goes_on_when_the_leader_is_killed() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [node, other] = cluster.others(leader);
    cluster.nodes[node].put("old", "1").expect(201);
    let file = large_backup(20_000);
    let mut connection = send_half(cluster.socket(node), "/v1/backup?timeout=30s", &file);
    cluster.nodes[leader].kill();
    assert_eq!(keys(cluster.socket(node)), pairs(&[("old", "1")]), "nothing has changed yet");
    connection.write_all(&file[file.len() / 2..]).unwrap();
    let answer = read_answer(&mut BufReader::new(connection), false).unwrap().expect(200).json();
    assert_eq!(answer["keys"], 20_000);
    cluster.restart_node(leader);
    cluster.until_states_agree();
    for node in [leader, node, other] {
        let count = get(cluster.socket(node), "/v1/kv?prefix=&count_only=true").json();
        assert_eq!(count["count"], 20_000);
    }
}

#[test]
fn wrong_and_interrupted_backups_change_nothing() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    let epoch = put(socket, "/v1/kv/a", "1").expect(201).number("quorumd-epoch");
    let whole = large_backup(5_000);
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    let mut newer = whole.clone();
    newer[22] = 9;
    let path = cluster.directory.path().join("wrong.backup");
    for (file, why) in [
        (&whole[..whole.len() - 1], "the backup is incomplete"),
        (&damaged, "the backup is damaged"),
        (&newer, "the backup has format 9"),
        (b"#!/bin/sh\n", "this is not a backup of quorumd"),
        (b"", "this is not a backup of quorumd"),
    ] {
        let answer = ask(socket, "PUT /v1/backup", &[], file).expect(400).json();
        let detail = answer["detail"].as_str().unwrap();
        assert!(detail.contains(why) && answer["applied"] == "no", "{answer}");
        fs::write(&path, file).unwrap();
        let (code, _, error) = backup(socket, &["restore", "--yes", path.to_str().unwrap()]);
        assert!(code == Some(1) && error.contains(why), "{error}");
    }
    // A client that disconnects in the middle.
    drop(send_half(socket, "/v1/backup", &whole));
    assert_eq!(keys(socket), pairs(&[("a", "1")]));
    assert_eq!(get(socket, "/v1/status").json()["epoch"], epoch);

    // The same backup is restored when it is whole, and its keys can be saved again.
    ask(socket, "PUT /v1/backup", &[], &whole).expect(200);
    let directory = cluster.directory.path().join("nightly");
    fs::create_dir(&directory).unwrap();
    for name in ["quorumd-2020-01-01.backup", "quorumd-2020-01-02.backup", "other"] {
        fs::write(directory.join(name), "").unwrap();
    }
    // Backups that were made under a wrong clock stay, and displace no others.
    let misdated = [2998, 2999].map(|year| directory.join(format!("quorumd-{year}-01-01.backup")));
    misdated.iter().for_each(|path| fs::write(path, "").unwrap());
    expect_success(socket, &["save", "--keep", "2", directory.to_str().unwrap()]);
    misdated.iter().for_each(|path| fs::remove_file(path).unwrap());
    let names = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    assert_eq!(names.len(), 3, "{names:?}");
    assert_eq!((&names[0][..], &names[1][..]), ("other", "quorumd-2020-01-02.backup"));
    let saved = expect_success(socket, &["inspect", directory.join(&names[2]).to_str().unwrap()]);
    assert!(saved.contains("keys: 5000,"), "{saved}");
}

#[test]
fn a_save_without_its_directory_names_what_was_typed() {
    let directory = test_directory();
    fs::write(directory.path().join("file"), "").unwrap();
    for (line, status, cause) in [
        ("--keep 2 missing", 1, "missing does not exist: create it"),
        ("--keep 2 file", 1, "file is not one"),
        ("--keep 2 -", 2, "is standard output"),
        ("missing/today", 1, "missing/today: No such file"),
    ] {
        let mut save = quorumctl(&directory.path().join("socket"));
        save.args(["backup", "save"]).args(line.split(' ')).current_dir(&directory);
        let output = save.output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{line}: {error}");
        assert!(error.contains(cause) && !error.contains("partial"), "{line}: {error}");
    }
}

#[test]
fn an_abandoned_restore_that_is_read_late_displaces_no_other() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);

    // Half of this file exceeds the socket's buffer, so the daemon has begun to restore it.
    let file = large_backup(40_000);
    let mut connection = send_half(socket, "/v1/backup", &file);
    let abandoned = send_half(socket, "/v1/backup", &large_backup(2_500));
    abandoned.shutdown(std::net::Shutdown::Write).unwrap();

    // A whole upload waits only for its timeout, so it cannot take effect much later.
    let refusal = ask(socket, "PUT /v1/backup?timeout=200ms", &[], &large_backup(1)).expect(503);
    assert_eq!(refusal.json()["applied"], "no");
    connection.write_all(&file[file.len() / 2..]).unwrap();
    let answer = read_answer(&mut BufReader::new(connection), false).unwrap();
    assert_eq!(answer.expect(200).json()["keys"], 40_000);
}

/// The backup is from a cluster whose clock was years ahead.
#[test]
fn a_repeated_restore_that_is_ahead_of_the_clock_leaves_room_for_other_writes() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let file = backup_at(Revision(1 << 50), 1);
    let restore = || ask(cluster.socket(0), "PUT /v1/backup", &[], &file).expect(200).json();
    let [first, second] = [(); 2].map(|()| restore()["revision"].as_u64().unwrap());
    assert!(second >= first + limits::EPOCH_REVISIONS, "{first} and {second}");
}

#[test]
fn nearly_full_store_restores_its_own_backup() {
    let more = "quota: {store_bytes: 4MiB}\n".to_owned();
    let cluster = Cluster::with(&Options { size: Some(1), more, ..Options::default() });
    let node = &cluster.nodes[0];
    for number in 0..30 {
        node.put(&format!("k{number}"), &"x".repeat(128 * 1024)).expect(201);
    }
    let file = node.get("/v1/backup").expect(200).body;
    assert_eq!(ask(&node.socket, "PUT /v1/backup", &[], &file).expect(200).json()["keys"], 30);
    let too_large = ask(&node.socket, "PUT /v1/backup", &[], &large_backup(10_000));
    assert_eq!(too_large.code(), "quota_exceeded");
}
