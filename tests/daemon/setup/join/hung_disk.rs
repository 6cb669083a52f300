//! Tests a host whose disk hangs while the daemon writes or reads certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use crate::setup::join::hosts::{Hosts, until_problem};
use crate::support::harness::{Node, has, program, quorumctl, wait_until};

/// Restarts the daemon with `hung_disk.c`, and on one processor, where one thread serves callers.
fn restart_with_hung_disk(node: &mut Node) {
    let (source, library) = (node.home.join("hung_disk.c"), node.home.join("hung_disk.so"));
    fs::write(&source, include_str!("hung_disk.c")).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).args([&library, &source]);
    assert!(compiler.status().unwrap().success());
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let allowed = status.lines().find(|line| line.starts_with("Cpus_allowed_list")).unwrap();
    let processor = allowed.rsplit(['\t', ',', '-']).next().unwrap();
    let mut command = Command::new("taskset");
    command.args(["--cpu-list", processor]).arg(program("quorumd")).env("LD_PRELOAD", library);
    command.env("HUNG_BELOW", node.home.join("etc").canonicalize().unwrap());
    command.env("HUNG_SIGN", node.home.join("hung"));
    node.stop();
    node.run_as(command);
    node.until_ready();
}

#[test]
fn callers_are_served_during_each_sync_of_a_rotation() {
    if !has(&["cc", "taskset"]) {
        return;
    }
    let mut hosts = Hosts::init(&[]);
    let node = &mut hosts.nodes[0];
    restart_with_hung_disk(node);
    let (old, sign) = (node.get("/v1/ca").json()["pin"].take(), node.home.join("hung"));
    let mut rotate =
        quorumctl(&node.socket).args(["ca", "rotate"]).stdout(Stdio::null()).spawn().unwrap();
    let mut syncs = 0;
    wait_until("the rotation ends", || {
        if sign.exists() {
            syncs += 1;
            node.put(&format!("during/{syncs}"), "v").expect(201);
            fs::remove_file(&sign).unwrap();
        }
        let now = node.get("/v1/ca").json();
        (now["phase"].is_null() && now["pin"] != old).then_some(())
    });
    assert!(rotate.wait().unwrap().success());
    assert!(syncs > 0);
}

#[test]
#[ignore = "slow"]
fn the_status_and_the_metrics_outlast_a_read_that_hangs() {
    if !has(&["mkfifo"]) {
        return;
    }
    let mut hosts = Hosts::init(&[]);
    let other = hosts.join_new_host("web2", false);
    let node = &hosts.nodes[0];
    let (key, pipe) = (node.home.join("etc/ca/ca.key"), node.home.join("pipe"));
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    until_problem(node, "key_exposed", "ca.key");

    // Opening a pipe waits for a writer.
    assert!(Command::new("mkfifo").args(["-m", "644"]).arg(&pipe).status().unwrap().success());
    fs::rename(&pipe, &key).unwrap();
    for target in ["/metrics", "/v1/status"] {
        assert!(node.get(target).expect(200).text().contains("key_exposed"), "{target}");
    }

    let cluster = hosts.nodes[other].get("/v1/cluster").expect(200).json();
    assert!(cluster.to_string().contains("key_exposed"), "{cluster}");
}
