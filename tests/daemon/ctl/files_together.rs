//! Rendered files that change in one revision are installed together, and a check that looks at the
//! installed file leaves no invalid content behind.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use super::files::{Service, lines, once, out, start, until_file};
use crate::support::harness::{Node, has, wait_until};
use crate::support::http::post;

/// A certificate and its key. `CHECK` and `RELOAD` stand for commands.
const PAIR: &str = "\
files_directories: [HOME/out]
files:
  crt: {path: HOME/out/crt, key: crt, check: CHECK, reload: RELOAD}
  key: {path: HOME/out/key, key: key, reload: RELOAD}
  other: {path: HOME/out/other, key: other, on_missing: remove, reload: RELOAD}
";
const RELOAD: &str = "[/bin/sh, -c, 'echo $(cat HOME/out/crt) $(cat HOME/out/key) >> HOME/seen']";
const STAGED_CHECK: &str = "[/bin/sh, -c, '! grep bad $0', '{}']";
const IN_PLACE_CHECK: &str = "[/bin/sh, -c, '! grep bad HOME/out/*']";

fn pair(check: &str) -> String {
    PAIR.replace("CHECK", check).replace("RELOAD", RELOAD)
}

fn renew(node: &Node, crt: &str, key: &str) {
    let put = |key, value| json!({"put": {"key": key, "value": value}});
    let then: Value = json!({"then": [put("crt", crt), put("key", key)]});
    post(&node.socket, "/v1/txn", &then.to_string()).expect(200);
}

fn seen(node: &Node) -> String {
    fs::read_to_string(node.home.join("seen")).unwrap_or_default()
}

/// Returns `NAME=CONTENT` of all files in `out`, including hidden ones.
fn contents(node: &Node) -> Vec<String> {
    let paths = fs::read_dir(node.home.join("out")).unwrap().map(|it| it.unwrap().path());
    let mut contents: Vec<String> = paths
        .map(|it| {
            format!("{}={}", it.file_name().unwrap().display(), fs::read_to_string(&it).unwrap())
        })
        .collect();
    contents.sort();
    contents
}

#[track_caller]
fn expect_once(node: &Node, status: i32) -> String {
    let (found, output) = once(node);
    assert_eq!(found, status, "{output}");
    output
}

#[test]
fn a_pair_is_reloaded_once_and_never_mixed() {
    let cluster = start(1, &pair(STAGED_CHECK));
    let node = &cluster.nodes[0];
    renew(node, "0", "0");
    expect_once(node, 0);
    let _service = Service::start(node);
    for round in 1..6 {
        renew(node, &round.to_string(), &round.to_string());
        wait_until("the reload", || seen(node).ends_with(&format!(" {round}\n")).then_some(()));
    }
    assert_eq!(seen(node), "0 0\n1 1\n2 2\n3 3\n4 4\n5 5\n");
}

#[test]
fn different_commands_and_intervals_see_a_whole_pair_while_its_keys_keep_changing() {
    let entries = format!(
        "files_directories: [HOME/out]\nfiles:\n  \
         crt: {{path: HOME/out/crt, key: crt, min_interval: 0s, reload: {RELOAD}}}\n  \
         key: {{path: HOME/out/key, key: key, min_interval: 30ms, reload: {}}}\n",
        RELOAD.replace("']", "', other]")
    );
    let cluster = start(1, &entries);
    let node = &cluster.nodes[0];
    let _service = Service::start(node);
    let mut round = 0;
    wait_until("many reloads", || {
        round += 1;
        renew(node, &round.to_string(), &round.to_string());
        (lines(&node.home.join("seen")) >= 40).then_some(())
    });
    let seen = seen(node);
    assert!(seen.lines().all(|it| it.split_once(' ').is_some_and(|(a, b)| a == b)), "{seen}");
}

#[test]
fn a_refused_file_holds_back_its_partner_and_no_other_file() {
    for check in [STAGED_CHECK, IN_PLACE_CHECK] {
        let cluster = start(1, &pair(check));
        let node = &cluster.nodes[0];
        renew(node, "1", "1");
        expect_once(node, 0);
        // The transaction still counts after both keys have changed again.
        renew(node, "bad", "x");
        node.put("crt", "bad again");
        node.put("key", "2");
        node.put("other", "new");
        for _ in 0..2 {
            let output = expect_once(node, 1);
            assert!(output.contains("files.key: held back"), "{output}");
            assert_eq!(contents(node), ["crt=1", "key=1", "other=new"]);
        }
        let service = Service::start(node);
        service.until_logged("files.key", "held back");
        node.put("other", "newer");
        wait_until("the third reload", || (lines(&node.home.join("seen")) == 3).then_some(()));
        node.put("crt", "2");
        service.until_logged("files.key", "up to date again");
        assert_eq!(seen(node), "1 1\n1 1\n1 1\n2 2\n");
    }
}

#[test]
fn a_file_without_a_reload_does_not_tie_two_programs_together() {
    let entries = "\
files_directories: [HOME/out]
files:
  bad: {path: HOME/out/bad, key: crt, check: [HOME/check], reload: [/bin/true, one]}
  good: {path: HOME/out/good, key: key, reload: [/bin/true, two]}
  motd: {path: HOME/out/motd, key: key}
";
    let cluster = start(1, entries);
    let node = &cluster.nodes[0];
    let check = node.home.join("check");
    let text =
        format!("#!/bin/sh\n# No QUORUMD_CONTENT.\n! grep bad {}\n", out(node, "bad").display());
    fs::write(&check, text).unwrap();
    fs::set_permissions(&check, fs::Permissions::from_mode(0o755)).unwrap();
    renew(node, "1", "1");
    expect_once(node, 0);
    renew(node, "bad", "2");
    expect_once(node, 1);
    assert_eq!(contents(node), ["bad=1", "good=2", "motd=2"]);
}

#[test]
fn a_key_without_a_reload_belongs_to_the_certificate_in_its_directory() {
    let entries = format!(
        "files_directories: [HOME/out]\nfiles:\n  \
         crt: {{path: HOME/out/crt, key: crt, reload: {RELOAD}}}\n  \
         key: {{path: HOME/out/key, key: key, check: {STAGED_CHECK}}}\n  \
         other: {{path: HOME/out/other/file, key: crt, reload: [/bin/true]}}\n"
    );
    let cluster = start(1, &entries);
    let node = &cluster.nodes[0];
    fs::create_dir(out(node, "other")).unwrap();
    for (crt, key, status) in [("1", "1", 0), ("2", "bad", 1)] {
        renew(node, crt, key);
        expect_once(node, status);
    }
    assert_eq!(seen(node), "1 1\n");
    until_file(node, "other/file", "2");
}

#[test]
fn a_check_can_compare_a_certificate_with_its_new_key() {
    let cluster = start(1, &pair("[/usr/bin/cmp, '{}', HOME/out/key]"));
    let node = &cluster.nodes[0];
    for (crt, key, status) in [("1", "1", 0), ("2", "2", 0), ("3", "4", 1)] {
        renew(node, crt, key);
        expect_once(node, status);
    }
    assert_eq!(contents(node), ["crt=2", "key=2"]);
    assert_eq!(seen(node), "1 1\n2 2\n");
}

#[test]
fn a_reload_that_asks_for_its_file_runs_for_each_file() {
    for reload in [
        "[/bin/sh, -c, 'basename $0 >> HOME/seen', '{}']",
        "[/bin/sh, -c, 'basename $QUORUMD_CONTENT >> HOME/seen']",
        "[HOME/script]",
        "[/bin/sh, -c, 'true;HOME/script']",
        "[/bin/sh, HOME/outer]",
    ] {
        let cluster = start(1, &PAIR.replace("CHECK", STAGED_CHECK).replace("RELOAD", reload));
        let node = &cluster.nodes[0];
        fs::write(node.home.join("outer"), "exec \"$(dirname \"$0\")/script\"\n").unwrap();
        let script = node.home.join("script");
        let text = format!("#!/bin/sh\nbasename $QUORUMD_FILE >> {}/seen\n", node.home.display());
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        renew(node, "1", "1");
        expect_once(node, 0);
        assert_eq!(seen(node), "crt\nkey\n", "{reload}");
    }
}

#[test]
fn a_reload_that_hangs_delays_no_other_program() {
    let entries = "\
files_directories: [HOME/out]
files:
  crt:
    path: HOME/out/crt
    key: crt
    command_timeout: 1h
    reload: [/usr/bin/flock, HOME/gate, /bin/true]
  key: {path: HOME/out/key, key: other}
";
    let cluster = start(1, entries);
    let node = &cluster.nodes[0];
    let gate = fs::File::create(node.home.join("gate")).unwrap();
    gate.lock().unwrap();
    let _service = Service::start(node);
    for name in ["1", "2"] {
        node.put("crt", name);
        until_file(node, "crt", "1");
        node.put("other", name);
        until_file(node, "key", name);
    }
    gate.unlock().unwrap();
    until_file(node, "crt", "2");
}

#[test]
fn a_check_without_a_placeholder_judges_the_new_content_and_blocks_no_repair() {
    let entry = |name| format!("  {name}: {{path: HOME/out/{name}, key: {name}, check: CHECK}}\n");
    let entries = format!("files_directories: [HOME/out]\nfiles:\n{}{}", entry("a"), entry("b"));
    let cluster = start(1, &entries.replace("CHECK", IN_PLACE_CHECK));
    let node = &cluster.nodes[0];
    node.put("a", "bad");
    node.put("b", "1");
    assert!(expect_once(node, 1).contains("files.a: the check command failed"));
    assert_eq!(contents(node), ["b=1"]);
    for name in ["a", "b"] {
        fs::write(out(node, name), "bad").unwrap();
        node.put(name, "2");
    }
    expect_once(node, 0);
    node.put("a", "bad");
    expect_once(node, 1);
    assert_eq!(contents(node), ["a=2", "b=2"]);
}

#[test]
fn content_whose_check_was_interrupted_by_a_crash_does_not_stay() {
    let check =
        "[/bin/sh, -c, 'if rm HOME/crash; then kill -9 $PPID; fi; ! grep bad HOME/out/crt']";
    let cluster = start(1, &pair(check));
    let node = &cluster.nodes[0];
    renew(node, "1", "1");
    expect_once(node, 0);
    renew(node, "bad", "2");
    fs::write(node.home.join("crash"), "").unwrap();
    Service::start(node).process.until_ended();
    until_file(node, "crt", "bad");
    expect_once(node, 1);
    assert_eq!(contents(node), ["crt=1", "key=1"]);
    assert_eq!(seen(node), "1 1\n");
}

#[test]
fn staged_content_has_the_suffix_of_its_file_but_matches_no_glob() {
    let entry = "files_directories: [HOME/out]\nfiles:\n  \
                 unit: {path: HOME/out/app.service, key: unit, check: CHECK}\n";
    let check = "[/bin/sh, -c, 'echo ${0##*.} $(ls HOME/out/*.service) > HOME/seen', '{}']";
    let cluster = start(1, &entry.replace("CHECK", check));
    let node = &cluster.nodes[0];
    node.put("unit", "");
    expect_once(node, 0);
    assert_eq!(seen(node), "service\n");
    if !has(&["/usr/bin/systemd-analyze"]) {
        return;
    }
    super::files::configure(
        node,
        &entry.replace("CHECK", "[/usr/bin/systemd-analyze, verify, '{}']"),
    );
    for (program, status) in [("/bin/true", 0), ("/no/such/program", 1)] {
        node.put("unit", &format!("[Service]\nExecStart={program}\n"));
        expect_once(node, status);
    }
}
