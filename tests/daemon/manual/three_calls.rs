//! Runs the four programs with which docs/guides/applications.md begins.

mod program;

use std::fs;
use std::process::Command;

use crate::api::{node, python};
use crate::manual::applications::{PAGE, blocks, on_host, start_host};
use crate::manual::group::{Group, run};
use crate::support::harness::{Cluster, has, repository};
use crate::support::started::until;

/// Checks that one of two copies reports with the live setting, and hands over on SIGTERM.
fn check(cluster: &Cluster, command: &mut Command) {
    let host = &cluster.nodes[0];
    let election = || host.get("/v1/elections/report").json();
    command.env("QUORUMD_SOCKET", cluster.socket(0)).env("PYTHONUNBUFFERED", "1");
    host.put("shop/greeting", "hello");

    let mut leader = Group::start(command);
    until("the first copy reports", || leader.said().contains("hello with token "));
    until("its fenced write is applied", || host.get("/v1/kv/jobs/status").text() == "done");
    let mut standby = Group::start(command);
    until("the second copy stands by", || election()["candidates"][0]["token"].is_u64());

    host.put("shop/greeting", "welcome");
    until("the setting arrives", || leader.said().contains("welcome with token "));
    assert!(!standby.said().contains(" with token "));

    assert!(leader.terminate().success());
    until("the second copy reports", || standby.said().contains("welcome with token "));
    assert_eq!(election()["history"][0]["end"], "released");
    assert!(standby.terminate().success());
    assert!(election()["leader"].is_null());
}

#[test]
fn go_leads_locks_and_mirrors() {
    if !has(&["go"]) {
        return;
    }
    let cluster = start_host();
    let module = cluster.directory.path();
    let [program] = blocks(PAGE, "go").try_into().unwrap();
    fs::write(module.join("main.go"), program).unwrap();
    fs::write(module.join("go.mod"), "module report\n\ngo 1.19\n").unwrap();

    let go = |arguments: &[&str]| {
        let mut go = Command::new("go");
        run(go.args(arguments).env("GOCACHE", module.join("cache")).current_dir(module));
    };
    let replacement = format!("quorumd={}", repository("clients/go").display());
    go(&["mod", "edit", "-require", "quorumd@v0.0.0", "-replace", &replacement]);
    go(&["build", "-ldflags=-s -w", "-o", "report", "main.go"]);
    check(&cluster, &mut Command::new(module.join("report")));
}

#[test]
fn node_leads_locks_and_mirrors() {
    let cluster = start_host();
    let [program] = blocks(PAGE, "js").try_into().unwrap();
    if let Some(mut node) = node::script(cluster.directory.path(), "main.mjs", &program) {
        check(&cluster, &mut node);
    }
}

#[test]
fn python_leads_locks_and_mirrors() {
    if python::is_installed() {
        let cluster = start_host();
        check(&cluster, on_host(&cluster, "python3").arg("main.py"));
    }
}

#[test]
fn rust_leads_locks_and_mirrors() {
    const IN_CHILD: &str = "QUORUMD_TEST_IN_CHILD";
    if std::env::var_os(IN_CHILD).is_some() {
        return program::main().unwrap();
    }
    let tested = include_str!("three_calls/program.rs").split_once("\n\n").unwrap().1;
    assert_eq!(blocks(PAGE, "rust"), [format!("// main.rs\n{}", tested.replace("pub ", ""))]);

    let mut this_test = Command::new(std::env::current_exe().unwrap());
    this_test.args(["--nocapture", "--exact", std::thread::current().name().unwrap()]);
    check(&start_host(), this_test.env(IN_CHILD, "1"));
}
