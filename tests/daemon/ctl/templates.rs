//! The process that parses and renders templates: its limits, its lifetime, and `files --check`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::files::{Service, once, start};
use crate::support::harness::{Node, Process, ctl, program, signal, test_directory, wait_until};

const ENTRIES: &str = "files_directories: [HOME/out]\nfiles:
  a: {path: HOME/out/a, template: a.j2, keys: [k]}
  b: {path: HOME/out/b, template: b.j2, keys: [k]}";

fn write_templates(home: &Path, first: &str) {
    fs::write(home.join("a.j2"), first).unwrap();
    fs::write(home.join("b.j2"), "<{{ key('k') }}>").unwrap();
}

fn has_rendered(node: &Node, value: &str) -> bool {
    fs::read_to_string(node.home.join("out/b")).is_ok_and(|it| it == format!("<{value}>"))
}

fn put(node: &Node, value: &str) {
    assert_eq!(ctl(&node.socket, &["put", "k", value]).0, Some(0));
}

fn change(node: &Node, value: &str) {
    put(node, value);
    wait_until("the file is rendered", || has_rendered(node, value).then_some(()));
}

fn only_child(parent: &Process) -> u32 {
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.0.id()));
    children.unwrap().trim().parse().unwrap()
}

#[test]
fn a_template_that_crashes_its_process_fails_alone() {
    let cluster = start(1, ENTRIES);
    let node = &cluster.nodes[0];
    for (value, template) in [
        ("cycle", "{% set a = namespace() %}{% set a.x = a %}{{ a }}"),
        ("memory", "{{ 'a\\nb' | indent(3000000000) }}"),
    ] {
        write_templates(&node.home, template);
        put(node, value);
        let (status, text) = once(node);
        assert!(status == 1 && text.contains("crashed the process for templates"), "{text}");
        assert!(has_rendered(node, value));
    }
}

#[test]
#[ignore = "slow"]
fn a_process_that_does_not_respond_is_replaced() {
    let cluster = start(1, ENTRIES);
    let node = &cluster.nodes[0];
    write_templates(&node.home, "");
    let service = Service::start(node);
    change(node, "1");
    let stopped = only_child(&service.process);
    signal(stopped, Signal::STOP);
    change(node, "2");
    assert_ne!(only_child(&service.process), stopped);
}

#[test]
#[ignore = "slow"]
fn a_template_that_keeps_the_processor_busy_fails_alone() {
    let cluster = start(1, ENTRIES);
    let node = &cluster.nodes[0];
    let doubling = "{% set a = [a, a] %}".repeat(50);
    write_templates(&node.home, &format!("{{% set a = 1 %}}{doubling}{{{{ a }}}}"));
    put(node, "1");
    let (status, text) = once(node);
    assert!(status == 1 && text.contains("more than 10s of processor time"), "{text}");
    assert!(has_rendered(node, "1"));
}

#[test]
fn the_stack_takes_nothing_from_the_memory_of_a_template() {
    let cluster = start(1, ENTRIES);
    let node = &cluster.nodes[0];
    // This needs four copies of 105 MiB at once.
    write_templates(&node.home, "{% set a = 'a' | indent(105 * 1024 * 1024, true) %}");
    put(node, "1");
    let (status, text) = once(node);
    assert_eq!(status, 0, "{text}");
}

#[test]
fn one_process_renders_all_returns_after_an_upgrade_and_ends_with_its_parent() {
    let cluster = start(1, ENTRIES);
    let node = &cluster.nodes[0];
    write_templates(&node.home, "");
    put(node, "0");
    // No thread of the tests may have the copy open for writing when it is started.
    let installed = node.home.join("quorumctl");
    let copied = Command::new("cp").arg(program("quorumctl")).arg(&installed).status();
    assert!(copied.unwrap().success());
    let mut command = Command::new(&installed);
    command.args(["files", "--config"]).arg(node.home.join("files.yaml"));
    let log = node.home.join("files.log");
    command.env("QUORUMD_SOCKET", &node.socket).stderr(fs::File::create(&log).unwrap());
    let parent = Process::spawn(command.env_remove("NOTIFY_SOCKET").env_remove("QUORUMD_LOG"));

    change(node, "1");
    let first = only_child(&parent);
    change(node, "2");
    assert_eq!(only_child(&parent), first);

    fs::remove_file(&installed).unwrap();
    fs::write(&installed, "another version").unwrap();
    signal(first, Signal::KILL);
    change(node, "3");
    let log = fs::read_to_string(log).unwrap();
    assert!(!log.contains("cannot render"), "{log}");

    // Like a busy process, a stopped one does not notice that its socket is closed.
    let second = only_child(&parent);
    signal(second, Signal::STOP);
    drop(parent);
    let executable = PathBuf::from(format!("/proc/{second}/exe"));
    wait_until("the child ends", || executable.read_link().is_err().then_some(()));
}

#[test]
fn a_check_lists_all_errors_without_a_daemon() {
    let directory = test_directory();
    let home = directory.path();
    let config = home.join("files.yaml");
    fs::write(&config, ENTRIES.replace("HOME", home.to_str().unwrap())).unwrap();
    let check = |template: &str| {
        write_templates(home, template);
        ctl(&home.join("no.sock"), &["files", "--check", "--config", config.to_str().unwrap()])
    };

    let (status, _, errors) = check("{% if 0 %}\n{{ key('k') | lowr }}\n{{ key('x') }}{% endif %}");
    assert_eq!(status, Some(2), "{errors}");
    for part in ["a.j2: line 2: ", "no filter `lowr`", "a.j2: line 3: ", "neither in `keys`"] {
        assert!(errors.contains(part), "{errors}");
    }

    // This is the longest chain of branches that a template has room for.
    let branches = "{%elif a%}".repeat(26_000);
    let (status, _, errors) = check(&format!("{{%if a%}}{branches}{{%endif%}}"));
    assert_eq!(status, Some(0), "{errors}");
}
