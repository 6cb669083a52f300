//! Tests a host that is not current: its streams say so, and its services stay under control.

use std::fs;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::disk_full::{use_up_the_spare_space, with_a_configured_full_follower};
use crate::api::access::{Caller, allow_all_users_to_connect, can_send_as_other_users};
use crate::ctl::files;
use crate::support::harness::{
    Cluster, Node, Port, Process, has, in_namespaces, quorumctl, wait_until,
};
use crate::support::http::{STREAM, Stream, post};

const REASON: &str = "the disk of this host is full";

fn open(node: &Node, target: &str) -> Stream {
    let stream = Stream::open(&node.socket, &format!("GET {target}"), &[], b"");
    stream.next();
    stream
}

#[track_caller]
fn run(command: &mut Command, arguments: &str) -> String {
    let output = command.args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until a service has these holders and standbys, and returns it.
#[track_caller]
fn until_placed(node: &Node, name: &str, hosts: &[&str], standbys: &[&str]) -> Value {
    wait_until(&format!("{name} is on {hosts:?}, with the standbys {standbys:?}"), || {
        let all = node.get("/v1/services").json();
        let service = all["services"].as_array()?.iter().find(|it| it["name"] == name)?;
        let is_placed = service["hosts"] == json!(hosts) && service["standbys"] == json!(standbys);
        (is_placed && service["state"] != "starting").then(|| service.clone())
    })
}

#[test]
fn the_stream_of_a_partitioned_observer_ends() {
    let cluster = Cluster::start();
    let observer = open(&cluster.nodes[0], "/v1/elections/db?watch=true");
    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));
    assert_eq!(observer.until("type", "error").1["code"], "no_leader");
}

#[test]
#[ignore = "slow"]
fn a_host_that_is_behind_says_so_everywhere() {
    if !has(&["curl"]) || !in_namespaces(&[]) {
        return;
    }
    let port = Port::reserve();
    let etcd = port.address;
    let (cluster, disk) = with_a_configured_full_follower(&format!("etcd: {{listen: '{etcd}'}}\n"));
    let (full, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    other.put("k", "v").expect(201);
    files::configure(full, "files_directories: [HOME]\nfiles:\n  one: {path: HOME/one, key: k}\n");
    let files = files::Service::start(full);
    wait_until("the file is rendered", || full.home.join("one").exists().then_some(()));
    let watch = open(full, "/v1/watch?key=k");
    let observer = open(full, "/v1/elections/db?watch=true");
    let arrival = br#"{"count": 2, "ttl": "1h"}"#;
    let barrier = Stream::open(&full.socket, "POST /v1/barriers/start", &[], arrival);
    barrier.until("state", "waiting");

    use_up_the_spare_space(full, other);
    assert_eq!(watch.until("type", "leader").1["present"], false);
    assert!(observer.until("type", "error").1["detail"].as_str().unwrap().contains(REASON));
    assert_eq!(barrier.until("state", "error").1["status"], 503);
    files.until_logged("one", REASON);
    full.get("/v1/watch?key=k&require_leader=true").expect(503);
    assert!(full.get("/metrics").text().contains("quorumd_behind 1"));
    let drain = quorumctl(&full.socket).args(["drain", "n1"]).output().unwrap();
    assert!(String::from_utf8_lossy(&drain.stderr).contains("use another host"), "{drain:?}");
    for request in [
        "health",
        "v3/maintenance/status -d {}",
        r#"v3/watch -d {"create_request":{"key":"aw=="}}"#,
        r#"v3/election/observe -d {"name":"aw=="}"#,
    ] {
        let response = run(&mut Command::new("curl"), &format!("-s -m 60 http://{etcd}/{request}"));
        assert!(response.contains(REASON), "{request}: {response}");
    }

    disk.free();
    while watch.until("type", "leader").1["present"] != true {}
    files.until_logged("one", "up to date again");
}

#[test]
#[ignore = "slow"]
fn a_holder_that_is_behind_yields_only_when_it_must() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    for change in ["set lo up", "add n1 type veth peer name n2", "set n1 up", "set n2 up"] {
        run(Command::new("ip").arg("link"), change);
    }
    let (cluster, disk) = with_a_configured_full_follower("");
    let (full, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let ctl = |arguments| run(&mut quorumctl(&other.socket), arguments);

    // The hosts share a kernel, so each has its own address. No lease expires during the test.
    let mut supervisors = Vec::new();
    let mut serve = |node: &Node, name: &str, more: &str| {
        let (path, number) = (node.home.join(name), supervisors.len() + 1);
        let text = format!("address: 192.0.2.{number}\ninterface: {}\nttl: 60s\n{more}", node.name);
        fs::write(&path, text).unwrap();
        let mut command = quorumctl(&node.socket);
        supervisors.push(Process::spawn(command.args(["service", name, "--config"]).arg(path)));
    };
    other.put("primary", "n1").expect(201);
    for (name, first, second, more) in [
        ("db", full, other, "follows: {key: primary}"),
        ("web", full, other, ""),
        ("elsewhere", other, full, ""),
    ] {
        serve(first, name, more);
        until_placed(other, name, &[&first.name], &[]);
        serve(second, name, more);
        until_placed(other, name, &[&first.name], &[&second.name]);
    }
    serve(full, "alone", "");
    until_placed(other, "alone", &["n1"], &[]);

    use_up_the_spare_space(full, other);
    other.put("primary", "n2").expect(200);
    until_placed(other, "db", &["n2"], &[]);
    until_placed(other, "elsewhere", &["n2"], &[]);
    until_placed(other, "web", &["n1"], &["n2"]);
    let alone = until_placed(other, "alone", &["n1"], &[]);
    assert!(alone["problem"]["detail"].as_str().unwrap().contains(REASON), "{alone:#}");

    ctl("pause alone");
    until_placed(other, "alone", &[], &[]);
    ctl("drain n1 --wait 30s");
    until_placed(other, "web", &["n2"], &[]);
    assert_eq!(run(&mut Command::new("ip"), "-4 address show dev n1"), "");

    disk.free();
    ctl("undrain n1");
    for name in ["db", "web", "elsewhere"] {
        until_placed(other, name, &["n2"], &["n1"]);
    }
}

#[test]
#[ignore = "slow"]
fn an_application_on_a_host_that_is_behind_obeys_a_pause() {
    if !in_namespaces(&[]) {
        return;
    }
    let (cluster, _disk) = with_a_configured_full_follower("");
    let (full, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let step = || post(&full.socket, "/v1/lead/billing?for=1m&id=a", "");
    step().expect(200);

    use_up_the_spare_space(full, other);
    step().expect(200);
    let _pause = Process::spawn(quorumctl(&other.socket).args(["pause", "billing"]));
    wait_until("steps are refused", || step().text().contains("paused").then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_user_under_access_rules_can_release_on_a_host_that_is_behind() {
    if !can_send_as_other_users() || !in_namespaces(&[]) {
        return;
    }
    let (cluster, _disk) = with_a_configured_full_follower("access: {a: {uid: 4100, lock: a}}\n");
    let (full, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    allow_all_users_to_connect(&cluster);
    let ask = |line: &str, body: &str| Caller::new(4_100, &[]).ask(&full.socket, line, body);
    let lease = ask("POST /v1/leases", r#"{"ttl":"1h"}"#).1["lease"].take();
    assert_eq!(ask("POST /v1/locks/a", &json!({"lease": lease}).to_string()).0, 200);
    let lease = lease.as_str().unwrap();
    let waiter = Stream::open(&other.socket, "POST /v1/locks/a", STREAM, b"");

    // The user has no right to this key, and the host never learns of it.
    use_up_the_spare_space(full, other);
    other.put(&format!("secret?lease={lease}"), "v").expect(201);
    wait_until("the release is sent", || {
        (ask(&format!("DELETE /v1/leases/{lease}?timeout=1s"), "").0 == 504).then_some(())
    });
    waiter.until("state", "held");
    other.get("/v1/kv/secret").expect(200);
}
