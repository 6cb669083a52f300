//! The configuration file of `quorumctl files`: values, defaults, and the position of each error.

use std::path::Path;
use std::time::Duration;

use quorumd_support::yaml;

use super::config::read;
use super::options::{
    ContentOptions, EntryOptions, FileOptions, OnConflict, OnMissing, OnVanish, Options,
    PublishOptions,
};

fn parse(text: &str) -> Result<Options, String> {
    let parsed = yaml::parse(text.as_bytes(), Path::new("f"), Path::new("/etc/quorumd"), read);
    parsed.map(|(options, _)| options).map_err(|error| error.to_string())
}

/// The file `text` is refused with one line, whose position is the first occurrence of `at`.
#[track_caller]
fn check(text: &str, at: &str, expect: &str) {
    let error = parse(text).map(|_| ()).expect_err(text);
    let before = &text[..text.find(at).expect(at)];
    let line = before.lines().count() + usize::from(before.ends_with('\n'));
    let column = before.rsplit('\n').next().unwrap_or_default().len() + 1;
    assert_eq!(error, format!("f:{line}:{column}: {expect}"), "{text}");
}

fn file(options: &Options, name: &str) -> FileOptions {
    match &options.entries[name] {
        EntryOptions::File(entry) => entry.clone(),
        EntryOptions::Publish(entry) => panic!("{entry:?}"),
    }
}

fn publish(options: &Options, name: &str) -> PublishOptions {
    match &options.entries[name] {
        EntryOptions::Publish(entry) => entry.clone(),
        EntryOptions::File(entry) => panic!("{entry:?}"),
    }
}

#[test]
fn every_key_of_a_file_is_read_and_has_a_default() {
    let options = parse(
        "files_directories: [/etc/app, /etc/app/conf.d]
files:
  short: {path: /etc/app/a, key: app/a}
  long:
    path: /etc/app/conf.d/up.conf
    template: up.j2
    keys: [app/x]
    prefixes: [up/]
    required: [app/x]
    owner: www-data
    group: \"33\"
    mode: \"0600\"
    check: [/usr/sbin/nginx, -t, -c, \"{}\"]
    reload: [/usr/bin/systemctl, reload, nginx]
    command_timeout: 5s
    min_interval: 1s
",
    )
    .unwrap();
    assert_eq!(options.state_directory, Path::new("/var/lib/quorumd-files"));
    let expect = FileOptions {
        directory: "/etc/app".into(),
        beneath: "a".into(),
        content: ContentOptions::Key("app/a".to_owned()),
        required: Vec::new(),
        on_missing: OnMissing::Keep,
        owner: None,
        group: None,
        mode: None,
        check: None,
        reload: None,
        command_timeout: Duration::from_secs(30),
        min_interval: Duration::from_millis(250),
    };
    assert_eq!(file(&options, "files.short"), expect);
    let long = file(&options, "files.long");
    assert_eq!((long.directory.as_path(), long.mode), (Path::new("/etc/app/conf.d"), Some(0o600)));
    let (keys, prefixes) = (vec!["app/x".to_owned()], vec!["up/".to_owned()]);
    let path = "/etc/quorumd/up.j2".into();
    assert_eq!(long.content, ContentOptions::Template { path, keys, prefixes });
    assert_eq!((long.check.unwrap().len(), long.reload.unwrap().len()), (4, 3));
    assert_eq!(long.command_timeout, Duration::from_secs(5));
}

#[test]
fn every_mistake_about_files_has_its_place() {
    let check = |lines: &str, at: &str, expect: &str| {
        check(&format!("files_directories: [/srv]\nfiles:\n{lines}"), at, expect);
    };
    check(
        "  a: {path: /etc/shadow, key: k}\n",
        "/etc/shadow",
        "`files.a.path` must be a path under one of `files_directories`; found \"/etc/shadow\"",
    );
    check(
        "  a: {path: /srv/../etc/shadow, key: k}\n",
        "/srv/..",
        "`files.a.path` must be an absolute path without \".\" and \"..\"; found \
         \"/srv/../etc/shadow\"",
    );
    let one = "`files.a` needs exactly one of `key`, `prefix` and `template`";
    check("  a: {path: /srv/a}\n", "{path", one);
    check("  a: {path: /srv/a, key: k, prefix: p}\n", "{path", one);
    check(
        "  a: {path: /srv/a, key: _locks/x}\n",
        "_locks",
        "`files.a.key` must be a key outside of the namespace \"_\"; found \"_locks/x\"",
    );
    check(
        "  a: {path: /srv/a, template: t}\n",
        "{path",
        "`files.a` needs `keys` or `prefixes`: what the template may read",
    );
    check(
        "  a: {path: /srv/a, key: k, check: \"rm -rf /\"}\n",
        "\"rm",
        "`files.a.check` must be a list of texts; found \"rm -rf /\"",
    );
    check(
        "  a: {path: /srv/a, key: k, reload: [systemctl]}\n",
        "[systemctl",
        "`files.a.reload` must begin with the absolute path of a program",
    );
    check(
        "  a: {path: /srv/a, key: k}\n  b: {path: /srv/a, key: k}\n",
        "b: {path",
        "`files.b.path` is also the path of `files.a`",
    );
    check(
        "  a/b: {path: /srv/a, key: k}\n",
        "a/b",
        "`a name in files` must be 1 to 64 letters, digits, \"-\", \"_\" or \".\", the first a \
         letter or digit; found \"a/b\"",
    );
    let many: Vec<String> = (0..64).map(|number| format!("k{number}")).collect();
    check(
        &format!("  a: {{path: /srv/a, key: k, required: [{}]}}\n", many.join(", ")),
        "{path",
        "`files.a` reads 65 keys and prefixes; a file may read 64",
    );
}

#[test]
fn the_root_is_no_directory_for_files() {
    check(
        "files_directories: [/]\nfiles: {a: {path: /b, key: k}}\n",
        "/]",
        "`each of files_directories` must be an absolute path other than \"/\", without \
         \".\" and \"..\"; found \"/\"",
    );
}

#[test]
fn a_directory_is_published_under_a_prefix_of_its_own() {
    let options = parse(
        "publish:
  a: {directory: drop, prefix: \"hosts/{node}/\"}
  b: {directory: /srv/b, prefix: b/, on_conflict: key_wins, on_vanish: keep}
",
    )
    .unwrap();
    let [a, b] = ["publish.a", "publish.b"].map(|name| publish(&options, name));
    assert_eq!((a.directory.to_str(), &*a.prefix), (Some("/etc/quorumd/drop"), "hosts/{node}/"));
    assert_eq!((a.on_conflict, a.on_vanish), (OnConflict::FileWins, OnVanish::Delete));
    assert_eq!((b.on_conflict, b.on_vanish), (OnConflict::KeyWins, OnVanish::Keep));
    check(
        "publish:\n  a: {directory: /a, prefix: x/}\n  b: {directory: /b, prefix: x/y/}\n",
        "b: {dir",
        "`publish.b.prefix` and `publish.a.prefix` overlap",
    );
    check("publish:\n  a: {directory: /a}\n", "{directory", "`publish.a.prefix` is missing");
    check(
        "publish:\n  a: {directory: /a, prefix: _x/}\n",
        "_x/",
        "`publish.a.prefix` must be a prefix outside of the namespace \"_\", at most 512 bytes; \
         found \"_x/\"",
    );
}

#[test]
fn the_sample_file_is_valid_with_and_without_its_comments() {
    let sample = include_str!("../../../examples/files.yaml");
    assert_eq!(parse(sample).unwrap().entries.len(), 1);
    // A key after `##` is an example, a text after `# ` is an explanation.
    let options = parse(&sample.replace("##", "")).unwrap();
    assert_eq!(options.entries.len(), 4);
    for key in ["state_directory", "on_conflict", "on_vanish"] {
        assert!(sample.contains(&format!("{key}:")), "{key} is not explained");
    }
    // The error for an unknown key lists all known keys.
    let error =
        parse("files_directories: [/a]\nfiles: {a: {path: /a/b, key: k, x: y}}").unwrap_err();
    let known = error.rsplit(": ").next().unwrap();
    for key in known.split(", ") {
        assert!(sample.contains(&format!("{key}:")), "{key} is not explained");
    }
}

#[test]
fn the_nearest_key_is_named_before_anything_is_missing() {
    for (text, meant) in [
        ("files: {a: {key: k, pth: /a}}", "path"),
        ("publish: {b: {prefix: x/, directry: /a}}", "directory"),
    ] {
        let error = parse(text).unwrap_err();
        let first = error.lines().next().unwrap();
        assert!(first.contains(&format!("did you mean `{meant}`?")), "{error}");
    }
}
