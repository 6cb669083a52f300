//! The notes of `quorumctl files` belong to one configuration, and follow the store's history.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use crate::ctl::files::{Service, out, start, until_file};
use crate::support::harness::{Node, ctl, expect_ctl, wait_until};
use crate::support::http::ask;

/// Writes the configuration `APP.yaml`. `HOME` in the text stands for the node's directory.
pub fn configure_app(node: &Node, app: &str, entries: &str) {
    let text = format!("state_directory: state\nfiles_directories: [HOME/out]\n{entries}");
    let text = text.replace("HOME", node.home.to_str().unwrap());
    fs::write(node.home.join(format!("{app}.yaml")), text).unwrap();
}

/// Runs `quorumctl files` with `APP.yaml` and an option. Returns the errors.
#[track_caller]
pub fn run_app(node: &Node, app: &str, option: &str, status: i32) -> String {
    let path = node.home.join(format!("{app}.yaml"));
    let arguments = ["files", option, "--config", path.to_str().unwrap()];
    let (code, _, errors) = ctl(&node.socket, &arguments);
    assert_eq!(code, Some(status), "{errors}");
    errors
}

#[test]
fn the_name_of_a_publisher_belongs_to_one_configuration() {
    let cluster = start(1, "");
    let node = &cluster.nodes[0];
    let keys = || expect_ctl(&node.socket, 0, "list in/").replace(['\t', '\n'], " ");
    let publish = |app: &str, name: &str, directory: &str| {
        let entry = format!("publish: {{{name}: {{directory: {directory}, prefix: in/}}}}");
        configure_app(node, app, &entry);
    };
    for app in ["web", "mail"] {
        fs::create_dir(node.home.join(app)).unwrap();
        fs::write(node.home.join(app).join(app), "1").unwrap();
        publish(app, "certs", app);
    }
    fs::write(node.home.join("web/gone"), "1").unwrap();
    run_app(node, "mail", "--check", 0);
    run_app(node, "web", "--once", 0);
    let errors = run_app(node, "mail", "--once", 1);
    assert!(errors.contains("belongs to") && errors.contains("web.yaml"), "{errors}");
    assert_eq!(keys().trim(), "in/gone 1 in/web 1");

    // An entry with the same target takes the note over, and so knows its keys.
    publish("next", "certs", "web");
    fs::remove_file(node.home.join("web/gone")).unwrap();
    run_app(node, "next", "--once", 0);
    assert_eq!(keys().trim(), "in/web 1");

    // A file that is being edited may still have the entry.
    configure_app(node, "next", "publish: {");
    assert!(run_app(node, "mail", "--once", 1).contains("next.yaml"));
    configure_app(node, "next", "");
    run_app(node, "mail", "--once", 0);
    assert_eq!(keys().trim(), "in/mail 1 in/web 1");

    // The same configuration may change its target.
    fs::write(node.home.join("web/web"), "2").unwrap();
    publish("mail", "certs", "web");
    run_app(node, "mail", "--once", 0);
    assert_eq!(keys().trim(), "in/web 2");
}

#[test]
fn a_renamed_publisher_finds_its_note_even_after_another_has_taken_the_name() {
    let cluster = start(1, "");
    let node = &cluster.nodes[0];
    let own = format!("{}/", node.get("/v1/status").json()["node"].as_str().unwrap());
    let keys = || expect_ctl(&node.socket, 0, &format!("list {own}")).replace(&own, "");
    let publish = |app: &str, name: &str, prefix: &str| {
        let entry = format!("publish: {{{name}: {{directory: {app}, prefix: '{prefix}'}}}}");
        configure_app(node, app, &entry);
    };
    for (app, file) in [("web", "a"), ("web", "b"), ("web", "c"), ("mail", "d")] {
        fs::create_dir_all(node.home.join(app)).unwrap();
        fs::write(node.home.join(app).join(file), "1").unwrap();
    }
    publish("web", "certs", &own);
    run_app(node, "web", "--once", 0);

    publish("web", "second", &own);
    fs::remove_file(node.home.join("web/a")).unwrap();
    run_app(node, "web", "--once", 0);
    assert_eq!(keys(), "b\t1\nc\t1\n");

    publish("web", "third", &own);
    publish("mail", "second", "mail/");
    run_app(node, "mail", "--once", 0);
    fs::remove_file(node.home.join("web/b")).unwrap();
    run_app(node, "web", "--once", 0);
    assert_eq!(keys(), "c\t1\n");

    // Another spelling of the prefix is no reason to accept a mount point.
    publish("web", "third", "{node}/");
    fs::rename(node.home.join("web"), node.home.join("volume")).unwrap();
    fs::create_dir(node.home.join("web")).unwrap();
    fs::write(node.home.join("web/NOT_MOUNTED"), "").unwrap();
    assert!(run_app(node, "web", "--once", 1).contains("none of the published files"));
    assert_eq!(keys(), "c\t1\n");
}

#[test]
fn a_new_publisher_takes_no_note_of_another_directory_and_overwrites_none() {
    let cluster = start(1, "");
    let node = &cluster.nodes[0];
    for file in ["a/ca", "a/one", "a/two", "b/ca", "b/three"] {
        fs::create_dir_all(node.home.join(file).parent().unwrap()).unwrap();
        fs::write(node.home.join(file), "1").unwrap();
    }
    let publish = |entries: &str| {
        configure_app(node, "app", &format!("publish: {{{entries}}}"));
        run_app(node, "app", "--once", 0);
        expect_ctl(&node.socket, 0, "list in/").replace("\t1\n", " ")
    };
    publish("a: {directory: a, prefix: in/}");
    assert_eq!(publish("b: {directory: b, prefix: in/}"), "in/ca in/one in/three in/two ");

    fs::remove_file(node.home.join("a/one")).unwrap();
    let both = "a: {directory: b, prefix: out/}, renamed: {directory: a, prefix: in/}";
    assert_eq!(publish(both), "in/ca in/three in/two ");
}

#[test]
fn another_configuration_cannot_make_a_file_forget_its_failed_reload() {
    let cluster = start(1, "");
    let node = &cluster.nodes[0];
    node.put("app/one", "1").expect(201);
    let reload = "reload: [/usr/bin/touch, HOME/server/reloaded]";
    let web = format!("files: {{one: {{path: HOME/out/web, key: app/one, {reload}}}}}");
    configure_app(node, "web", &web);
    let mail = "files:
  one: {path: HOME/out/mail, key: app/one}
  two: {path: HOME/out/two, key: app/one}";
    configure_app(node, "mail", mail);

    assert!(run_app(node, "web", "--once", 1).contains("the reload command failed"));
    let errors = run_app(node, "mail", "--once", 1);
    assert!(errors.contains("1 up to date; 1 failed: files.one: the name belongs"), "{errors}");
    assert!(out(node, "two").exists() && !out(node, "mail").exists());

    // The reload stays due in another configuration, and under another name.
    configure_app(node, "next", &web);
    run_app(node, "next", "--once", 1);
    fs::create_dir(node.home.join("server")).unwrap();
    configure_app(node, "next", &web.replace("{one:", "{renamed:"));
    run_app(node, "next", "--once", 0);
    assert!(node.home.join("server/reloaded").exists());

    fs::remove_file(node.home.join("next.yaml")).unwrap();
    run_app(node, "mail", "--once", 0);
    let mode = |name: &str| node.home.join(name).metadata().unwrap().mode() & 0o777;
    assert_eq!([mode("state"), mode("state/files.one.json")], [0o700, 0o600]);
}

#[test]
fn files_and_published_keys_follow_a_rollback_that_undoes_a_restore() {
    let text = "files_directories: [HOME/out]
files: {one: {path: HOME/out/one, key: app/one}}
publish: {drop: {directory: drop, prefix: in/, on_conflict: key_wins}}";
    let mut cluster = start(1, text);
    let node = &mut cluster.nodes[0];
    let (drop, snapshot) = (node.home.join("drop"), node.home.join("snapshot"));
    let until_keys = |node: &Node, keys: &str| {
        wait_until(&format!("the keys are {keys:?}"), || {
            (ctl(&node.socket, &["list", "in/"]).1 == keys).then_some(())
        });
    };
    fs::create_dir(&drop).unwrap();
    node.put("app/one", "old").expect(201);
    let backup = node.admin_get("/v1/backup").expect(200).body;
    node.put("app/one", "good").expect(200);
    for name in ["changed", "removed"] {
        fs::write(drop.join(name), "1").unwrap();
    }
    let _service = Service::start(node);
    until_keys(node, "in/changed\t1\nin/removed\t1\n");
    node.stop();
    assert!(Command::new("cp").arg("-a").args([&node.data, &snapshot]).status().unwrap().success());

    cluster.restart_node(0);
    let node = &mut cluster.nodes[0];
    ask(&node.admin_socket(), "PUT /v1/backup", &[], &backup).expect(200);
    until_file(node, "one", "old");
    fs::remove_file(drop.join("removed")).unwrap();
    for name in ["changed", "created"] {
        fs::write(drop.join(name), "2").unwrap();
    }
    until_keys(node, "in/changed\t2\nin/created\t2\n");
    node.stop();
    fs::remove_dir_all(&node.data).unwrap();
    fs::rename(&snapshot, &node.data).unwrap();

    cluster.restart_node(0);
    let node = &cluster.nodes[0];
    until_file(node, "one", "good");
    until_keys(node, "in/changed\t2\nin/created\t2\n");
    node.put("app/one", "new").expect(200);
    fs::write(drop.join("changed"), "3").unwrap();
    until_file(node, "one", "new");
    until_keys(node, "in/changed\t3\nin/created\t2\n");
}
