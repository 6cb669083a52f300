//! Tests a rolling upgrade to a version with a new format, and the way back.
//!
//! A debug build reads from `QUORUMD_FORMAT` which formats it can read. So one program plays both
//! versions.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use quorumd::engine::wire::FORMAT;
use quorumd::server::pki::Authority;
use serde_json::Value;

use crate::support::agents::Agent;
use crate::support::harness::{Cluster, Node, Options, Process, is_root, quorumctl, wait_until};
use crate::support::harness::{certify, has, in_namespaces, quorumd, test_directory};
use crate::support::http::{ask, get, post};
use crate::support::workload::Load;

/// Restarts a node with a version that can read this format, while clients write through the other
/// nodes. No write may fail.
fn install(cluster: &mut Cluster, node: usize, format: u32) {
    let sockets = cluster.others(node).map(|node| cluster.socket(node).to_owned());
    let load = Load::start(sockets.to_vec(), 2);
    load.until_more(50);
    assert_eq!(cluster.nodes[node].stop().code(), Some(0));
    load.until_more(50);
    cluster.nodes[node].format = format;
    cluster.restart_node(node);
    load.until_more(50);
    let results = load.end();
    assert_eq!((results.unavailable, results.unknown), (0, 0), "a write failed");
}

fn formats(cluster: &Cluster) -> Vec<Value> {
    cluster.nodes.iter().map(|node| node.status().unwrap()["format"].clone()).collect()
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_from_format_1_fails_no_write_and_loses_no_lease() {
    upgrade_from(1);
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_from_format_2_fails_no_write_and_loses_no_lease() {
    upgrade_from(2);
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_from_format_3_fails_no_write_and_loses_no_lease() {
    upgrade_from(3);
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_from_format_4_fails_no_write_and_loses_no_lease() {
    upgrade_from(4);
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_from_format_5_fails_no_write_and_loses_no_lease() {
    upgrade_from(5);
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_from_format_6_fails_no_write_and_loses_no_lease() {
    upgrade_from(6);
}

#[test]
fn rolling_upgrade_from_format_7_fails_no_write_and_loses_no_lease() {
    upgrade_from(7);
}

fn upgrade_from(old: u32) {
    let mut cluster = Cluster::prepare(&Options::default());
    for node in 0..3 {
        cluster.nodes[node].format = old;
        cluster.run(node);
    }
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    let mut command = quorumctl(cluster.socket(0));
    let _holder = Process::spawn(command.args(["lock", "nightly", "--", "sleep", "600"]));
    let token = |cluster: &Cluster| {
        let lock = get(cluster.socket(2), "/v1/locks/nightly").expect(200).json();
        lock["holders"][0]["token"].as_u64()
    };
    let held = wait_until("the lock is held", || token(&cluster));

    // One host returns to the old version, and is upgraded again.
    for (node, format) in [(0, FORMAT), (1, FORMAT), (0, old), (0, FORMAT)] {
        install(&mut cluster, node, format);
        assert_eq!(formats(&cluster), [old; 3], "written before all members can read it");
    }
    install(&mut cluster, 2, FORMAT);
    wait_until("the members write in the new format", || {
        (formats(&cluster) == [FORMAT; 3]).then_some(())
    });
    assert_eq!(token(&cluster), Some(held), "the upgrade has ended a lease");

    assert_eq!(cluster.nodes[1].stop().code(), Some(0));
    cluster.nodes[1].format = old;
    // A host can return to the old version unless the upgrade has raised the format.
    if old < FORMAT {
        let (_, log) = cluster.run_until_refused(1);
        assert!(log.contains("install the version of the other members"), "{log}");
        cluster.nodes[1].format = FORMAT;
    }
    cluster.restart_node(1);
    cluster.until_states_agree();
}

fn unpack(archive: &[u8], directory: &Path) {
    fs::write(directory.join("archive"), archive).unwrap();
    let status = Command::new("tar").args(["xzf", "archive"]).current_dir(directory).status();
    assert!(status.unwrap().success());
}

/// The archive has the data directory and a backup of a single node, written in format 1. Its saved
/// state has a row of each kind, and its log a restore and a write after that.
#[test]
fn files_of_format_1_open_whole() {
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let data = cluster.nodes[0].data.clone();
    fs::create_dir_all(&data).unwrap();
    unpack(include_bytes!("format_1.tar.gz"), &data);
    cluster.restart_node(0);
    wait_until("the format rises", || (formats(&cluster) == [FORMAT]).then_some(()));
    let node = &cluster.nodes[0];
    for (target, file) in [("/v1/kv?prefix=", "keys.json"), ("/v1/locks/stock", "lock.json")] {
        let mut before: Value =
            serde_json::from_slice(&fs::read(data.join(file)).unwrap()).unwrap();
        let answer = node.get(target).expect(200);
        // The node has a new certificate, which it records in a reserved key.
        assert!(answer.json()["revision"].as_u64() >= before["revision"].as_u64());
        before["revision"] = answer.json()["revision"].clone();
        assert_eq!((answer.json(), answer.number("quorumd-epoch")), (before, 2));
    }
    // Each user has its own idempotency keys, and root has written the files.
    if is_root() {
        let retry = ask(&node.socket, "PUT /v1/kv/color", &[("Idempotency-Key", "first")], b"blue");
        assert_eq!(retry.expect(201).number("quorumd-revision"), 4, "the stored answer");
    }
    ask(&node.socket, "PUT /v1/backup", &[], &fs::read(data.join("backup")).unwrap()).expect(200);
    assert_eq!(node.get("/v1/kv/color").expect(200).text(), "blue");
}

#[test]
fn a_cluster_of_format_1_opens_whole() {
    open_released_cluster(include_bytes!("format_1_cluster.tar.gz"));
}

#[test]
fn a_cluster_of_format_2_opens_whole() {
    open_released_cluster(include_bytes!("format_2_cluster.tar.gz"));
}

#[test]
fn a_cluster_of_format_3_opens_whole() {
    open_released_cluster(include_bytes!("format_3_cluster.tar.gz"));
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_4_opens_whole() {
    open_released_cluster(include_bytes!("format_4_cluster.tar.gz"));
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_5_opens_whole() {
    open_released_cluster(include_bytes!("format_5_cluster.tar.gz"));
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_6_opens_whole() {
    open_released_cluster(include_bytes!("format_6_cluster.tar.gz"));
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_7_opens_whole() {
    open_released_cluster(include_bytes!("format_7_cluster.tar.gz"));
}

/// The archive has the volumes of three voters that have jumped after an outage of eight hours, and
/// their secret, which protects nothing. Only `third` was written after the jump.
#[test]
#[ignore = "slow"]
fn a_cluster_of_format_7_keeps_the_history_from_both_sides_of_a_jump() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let directory = test_directory();
    unpack(include_bytes!("format_7_jumped.tar.gz"), directory.path());

    let mut voters = [1, 2, 3].map(|number| {
        let name = format!("n{number}");
        let mut node = Node::new(&name, &directory.path().join(&name));
        let mut command = quorumd();
        command.args(["run", "--name", &name, "--listen", &format!("127.79.0.{number}:7400")]);
        command.arg("--voters=n1=127.79.0.1:7400,n2=127.79.0.2:7400,n3=127.79.0.3:7400");
        command.args(["--secret-file", "secret"]).current_dir(&directory);
        command.arg("--data-dir").arg(node.home.join("lib")).arg("--socket").arg(&node.socket);
        node.spawn(command);
        node
    });
    voters.iter_mut().for_each(Node::until_ready);

    let log = voters[0].get("/v1/log/shop/a").expect(200).json();
    let values = Vec::from_iter(log["changes"].as_array().unwrap().iter().map(|it| &it["value"]));
    assert_eq!(values, ["third", "second", "first"]);
    assert!(quorumctl(&voters[0].socket).args(["undo", "shop/b"]).status().unwrap().success());
    assert_eq!(voters[1].get("/v1/kv/shop/b").expect(200).text(), "deleted");
}

/// The archive has the volumes of three voters and an ephemeral learner, their secret and join
/// token, which protect nothing, and the last fencing token. Its certificates may have expired.
#[test]
fn a_declared_cluster_of_format_5_opens_and_its_token_admits_a_new_learner() {
    const VOTERS: [&str; 3] = [
        "--voters=q1=127.0.0.1:7401,q2=127.0.0.1:7402,q3=127.0.0.1:7403",
        "--secret-file",
        "secret",
    ];
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let directory = test_directory();
    unpack(include_bytes!("format_5_declared.tar.gz"), directory.path());

    let run = |(port, name): (u16, &str)| {
        let mut node = Node::new(name, &directory.path().join(name));
        fs::create_dir_all(&node.home).unwrap();
        let mut command = quorumd();
        command.args(["run", "--name", name, "--listen", &format!("127.0.0.1:{port}")]);
        command.arg("--data-dir").arg(&node.data).arg("--socket").arg(&node.socket);
        command.args(if name.starts_with('q') { &VOTERS[..] } else { &["--token-file", "token"] });
        command.current_dir(&directory);
        node.spawn(command);
        node
    };
    let mut nodes = Vec::from_iter((7401..).zip(["q1", "q2", "q3", "app", "new"]).map(run));
    for node in &mut nodes {
        node.until_ready();
        assert_eq!(node.get("/v1/kv/of-learner").expect(200).text(), "v");
        wait_until("the format rises", || (node.status()?["format"] == FORMAT).then_some(()));
    }

    let last = fs::read_to_string(directory.path().join("fencing-token")).unwrap();
    let lock = post(&nodes[4].socket, "/v1/locks/x?for=1s", "").expect(200).json();
    assert!(lock["token"].as_u64().unwrap() > last.parse().unwrap());
}

/// The archive has three voters and an agent of release 0.5.0, with a secret and a token that
/// protect nothing. The agent had granted a lock and two steps for 12 hours. One candidate left
/// while the voters were down, and the agent was killed before it could send the release.
#[test]
fn an_agent_of_format_6_keeps_its_rights_and_its_candidates() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let directory = test_directory();
    let file = |name: &str| directory.path().join(name);
    unpack(include_bytes!("format_6_agent.tar.gz"), directory.path());
    adopt_step_files(&file("web/s.candidates"), &file("boot_id"));

    let mut voters = ["q1", "q2", "q3"].map(|name| Node::new(name, &file(name)));
    for voter in &mut voters {
        // The age of the archive would count as an outage, after which the leader's token changes.
        let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
        fs::write(voter.data.join("last_contact"), format!("{now:020}")).unwrap();
        voter.run();
    }
    for voter in &mut voters {
        voter.until_ready();
        wait_until("the format rises", || (voter.status()?["format"] == FORMAT).then_some(()));
    }
    post(&voters[0].socket, "/v1/lead/shop/left?for=1s&id=b", "").expect(409);
    ask(&voters[0].socket, "DELETE /v1/lead/shop/left?id=b", &[], b"").expect(200);

    let (socket, arguments) = (&file("web/s"), vec!["--name=web".to_owned()]);
    let mut agent =
        Agent { socket: socket.clone(), token: file("shop.token"), arguments, process: None };
    agent.restart();
    let change = get(socket, "/v1/log/shop/kept").expect(200).json()["changes"][0].take();
    assert_eq!([&change["value"], &change["node"]], ["v", "web@shop"]);
    post(socket, "/v1/locks/other?for=1s", "").expect(403);

    let token = |target: &str| post(socket, target, "").expect(200).json()["token"].to_string();
    let [step, lock] = ["step-token", "lock-token"].map(|it| fs::read_to_string(file(it)).unwrap());
    post(socket, "/v1/lead/shop/kept?for=1s&id=b", "").expect(409);
    assert_eq!(token("/v1/lead/shop/kept?for=1h&id=a"), step);
    post(socket, "/v1/locks/shop/lock?for=1s", "").expect(409);
    assert_eq!(token(&format!("/v1/locks/shop/lock?for=1h&token={lock}")), lock);
    post(socket, "/v1/lead/shop/left?for=1h&id=b&wait=30s", "").expect(200);
}

/// An agent ignores the step files of another boot or directory. This gives the mount namespace
/// their boot id, and gives the files the device and inode of the unpacked directory.
fn adopt_step_files(directory: &Path, boot_id: &Path) {
    let mut mount = Command::new("mount");
    mount.arg("--bind").arg(boot_id).arg("/proc/sys/kernel/random/boot_id");
    assert!(mount.status().unwrap().success());

    let metadata = directory.metadata().unwrap();
    for file in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let mut content: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let (kernel, _) = content["place"].as_str().unwrap().split_once(' ').unwrap();
        content["place"] = format!("{kernel} {} {}", metadata.dev(), metadata.ino()).into();
        fs::write(file, content.to_string()).unwrap();
    }
}

/// The archive has the configurations and data directories of three nodes of a released version, a
/// backup, and the responses of that version by their targets. The logs name the ports of the
/// members, so the nodes run in a network namespace.
fn open_released_cluster(archive: &[u8]) {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let (directory, authority) = (test_directory(), Authority::create("dev").unwrap());
    unpack(archive, directory.path());
    let nodes = ["n1", "n2", "n3"].map(|name| {
        let mut node = Node::new(name, &directory.path().join(name));
        (node.config, node.socket) =
            (node.home.join("quorumd.yaml"), node.home.join("quorumd.sock"));
        fs::create_dir(node.home.join("tls")).unwrap();
        certify(&authority, name, &node.home.join("tls"), "");
        node.run();
        node
    });
    let mut cluster = Cluster { nodes: nodes.into(), authority, network: None, directory };
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    wait_until("the format rises", || (formats(&cluster) == [FORMAT; 3]).then_some(()));
    // The files may contain the host lease of a node's last boot, which its next boot revokes.
    wait_until("the host leases of the last boot have ended", || {
        let leases = cluster.nodes[0].get("/v1/leases").expect(200).json();
        leases["leases"].as_array()?.iter().all(|lease| lease["bind"] != "node").then_some(())
    });

    let read = |file: &str| fs::read(cluster.directory.path().join(file)).unwrap();
    let responses: Value = serde_json::from_slice(&read("answers.json")).unwrap();
    let targets = responses.as_object().unwrap().iter().filter(|(name, _)| name.starts_with('/'));
    for (target, before) in targets {
        for node in &cluster.nodes {
            assert_contains(&node.get(target).expect(200).json(), before, target);
        }
    }
    let (node, all_keys) = (&cluster.nodes[0], "/v1/kv?prefix=&limit=10000");
    let revision = |key: &str| node.get(key).expect(200).number("quorumd-mod-revision");
    let past = node.get(&format!("/v1/kv/h/changed?revision={}", revision("/v1/kv/h/mark")));
    assert_eq!(past.expect(200).text(), responses["past revision"][1]);

    node.put("h/changed", "after the backup").expect(200);
    ask(&node.socket, "PUT /v1/backup", &[], &read("backup")).expect(200);
    let values = |list: &Value| -> Vec<[Value; 3]> {
        let keys = list["keys"].as_array().unwrap().iter();
        keys.map(|key| ["key", "value", "value_base64"].map(|field| key[field].clone())).collect()
    };
    assert!(values(&node.get(all_keys).expect(200).json()) == values(&responses[all_keys]));
    cluster.until_states_agree();
}

/// Checks that `now` equals `before`, except that its objects may have more fields.
fn assert_contains(now: &Value, before: &Value, path: &str) {
    match (now, before) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, before) in fields {
                assert_contains(&now[name], before, &format!("{path} {name}"));
            }
        }
        (Value::Array(now), Value::Array(before)) => {
            assert_eq!(now.len(), before.len(), "{path}");
            now.iter().zip(before).for_each(|(now, before)| assert_contains(now, before, path));
        }
        _ => assert_eq!(now, before, "{path}"),
    }
}
