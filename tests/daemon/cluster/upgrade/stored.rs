//! Tests that what earlier versions have stored opens whole, when all members start together.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::archive::{check_responses, in_own_network, start_cluster};
use super::archive::{unpack, unpack_cluster, until_upgraded};
use crate::ctl::files_notes::{configure_app, run_app};
use crate::ctl::{files, key_log};
use crate::locks::fenced;
use crate::support::agents::Agent;
use crate::support::clock;
use crate::support::harness::{Cluster, Node, Options, expect_ctl, has, is_root};
use crate::support::harness::{quorumctl, quorumd, wait_until};
use crate::support::http::{ask, get, post};

/// The archive has the data directory and a backup of a single node, written in format 1. Its saved
/// state has a row of each kind, and its log a restore and a write after that.
#[test]
fn files_of_format_1_open_whole() {
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let data = cluster.nodes[0].data.clone();
    fs::rename(unpack("format_1").keep(), &data).unwrap();
    cluster.run(0);
    until_upgraded(&mut cluster.nodes[0]);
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
    open_released_cluster("format_1_cluster");
}

#[test]
fn a_cluster_of_format_2_opens_whole() {
    open_released_cluster("format_2_cluster");
}

#[test]
fn a_cluster_of_format_3_opens_whole() {
    open_released_cluster("format_3_cluster");
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_4_opens_whole() {
    open_released_cluster("format_4_cluster");
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_5_opens_whole() {
    open_released_cluster("format_5_cluster");
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_6_opens_whole() {
    open_released_cluster("format_6_cluster");
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_7_opens_whole() {
    open_released_cluster("format_7_cluster");
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_format_8_opens_whole() {
    open_released_cluster("format_8_cluster");
}

#[test]
fn a_cluster_of_format_9_opens_whole() {
    open_released_cluster("format_9_cluster");
}

/// The archive has the volumes of three voters that have jumped after an outage of eight hours, and
/// their secret. Only `third` was written after the jump.
#[test]
#[ignore = "slow"]
fn a_cluster_of_format_7_keeps_the_history_from_both_sides_of_a_jump() {
    if !in_own_network() {
        return;
    }
    let directory = unpack("format_7_jumped");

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

#[test]
fn a_declared_cluster_of_format_5_opens_and_its_token_admits_a_new_learner() {
    open_declared_cluster("format_5_declared");
}

#[test]
#[ignore = "slow"]
fn a_declared_cluster_of_format_8_opens_and_its_token_admits_a_new_learner() {
    open_declared_cluster("format_8_declared");
}

#[test]
#[ignore = "slow"]
fn a_declared_cluster_of_format_9_opens_and_its_token_admits_a_new_learner() {
    open_declared_cluster("format_9_declared");
}

/// The archive has the volumes of three voters and an ephemeral learner, their secret and join
/// token, and the last fencing token. Its certificates may have expired.
fn open_declared_cluster(archive: &str) {
    const VOTERS: [&str; 3] = [
        "--voters=q1=127.0.0.1:7401,q2=127.0.0.1:7402,q3=127.0.0.1:7403",
        "--secret-file",
        "secret",
    ];
    if !in_own_network() {
        return;
    }
    let directory = unpack(archive);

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
        until_upgraded(node);
        assert_eq!(node.get("/v1/kv/of-learner").expect(200).text(), "v");
    }

    let last = fs::read_to_string(directory.path().join("fencing-token")).unwrap();
    let lock = post(&nodes[4].socket, "/v1/locks/x?for=1s", "").expect(200).json();
    assert!(lock["token"].as_u64().unwrap() > last.parse().unwrap());
}

#[test]
fn an_agent_of_format_6_keeps_its_rights_and_its_candidates() {
    open_agent("format_6_agent");
}

/// The lock is from an earlier boot of the agent's host. Otherwise its stored deadline would be
/// compared with the uptime of the machine that runs the test.
#[test]
#[ignore = "slow"]
fn an_agent_of_format_8_keeps_its_rights_and_its_candidates() {
    open_agent("format_8_agent");
}

/// As for format 8. The step files have bounds, and the numbers have risen since the lock's grant.
#[test]
#[ignore = "slow"]
fn an_agent_of_format_9_keeps_its_rights_and_its_candidates() {
    open_agent("format_9_agent");
}

/// The archive has three voters and an agent, with their secret and its token. The agent had
/// granted a lock and two steps for 12 hours. One candidate left while the voters were down, and
/// the agent was killed before it could send the release.
fn open_agent(archive: &str) {
    if !in_own_network() {
        return;
    }
    let directory = unpack(archive);
    let file = |name: &str| directory.path().join(name);
    adopt_boot_id(directory.path());
    adopt_step_files(&file("web/s.candidates"));

    let mut voters = ["q1", "q2", "q3"].map(|name| Node::new(name, &file(name)));
    for voter in &mut voters {
        // The age of the archive would count as an outage, after which the leader's token changes.
        let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
        fs::write(voter.data.join("last_contact"), format!("{now:020}")).unwrap();
        voter.run();
    }
    voters.iter_mut().for_each(until_upgraded);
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
    // Format 6 has no records of the elections behind agents, so a step must write one.
    wait_until("the leader's election is listed", || {
        assert_eq!(token("/v1/lead/shop/kept?for=1h&id=a"), step);
        voters[0].get("/v1/kv?prefix=_services/@").text().contains("kept").then_some(())
    });
    post(socket, "/v1/locks/shop/lock?for=1s", "").expect(409);
    assert_eq!(token(&format!("/v1/locks/shop/lock?for=1h&token={lock}")), lock);
    post(socket, "/v1/lead/shop/left?for=1h&id=b&wait=30s", "").expect(200);
}

/// Gives the mount namespace the boot id in an unpacked archive. A candidate's identity and an
/// agent's step files are valid only during one boot.
fn adopt_boot_id(directory: &Path) {
    let mut mount = Command::new("mount");
    mount.arg("--bind").arg(directory.join("boot_id")).arg("/proc/sys/kernel/random/boot_id");
    assert!(mount.status().unwrap().success());
}

/// An agent ignores the step files of another directory. This gives the files the device and inode
/// of the unpacked directory.
fn adopt_step_files(directory: &Path) {
    let metadata = directory.metadata().unwrap();
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    for file in files.filter(|file| !file.ends_with("used") && !file.ends_with("series")) {
        let mut content: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let (kernel, _) = content["place"].as_str().unwrap().split_once(' ').unwrap();
        content["place"] = format!("{kernel} {} {}", metadata.dev(), metadata.ino()).into();
        fs::write(file, content.to_string()).unwrap();
    }
}

/// The archive has a node, and the state directory that `quorumctl files` of 0.8.0 has used with
/// the two configurations below. Since the keys were published, another client has deleted
/// `in/deleted` and set `in/edited`.
#[test]
fn the_notes_of_rendered_files_and_publishers_of_format_9_still_count() {
    if !in_own_network() {
        return;
    }
    let cluster = start_cluster("format_9_files");
    let node = &cluster.nodes[0];
    let once = |configuration: &str| {
        files::configure(node, configuration);
        let (status, output) = files::once(node);
        assert_eq!(status, 0, "{output}");
    };
    let keys = |prefix: &str| expect_ctl(&node.socket, 0, &format!("list {prefix}"));
    for directory in ["drop", "second"] {
        fs::write(node.home.join(directory).join("changed"), "3").unwrap();
        fs::remove_file(node.home.join(directory).join("removed")).unwrap();
    }

    let first = "\
files_directories: [HOME/out]
files:
  one: {path: HOME/out/one, key: app/one, reload: [/usr/bin/touch, HOME/reloaded]}
publish:
  drop: {directory: drop, prefix: in/, on_conflict: key_wins}
";
    once(first);
    assert_eq!(keys("in/"), "in/changed\t3\nin/edited\ttheirs\n");
    assert!(!node.home.join("reloaded").exists(), "the reload was repeated");
    node.put("app/one", "new").expect(200);
    once(first);
    assert!(node.home.join("reloaded").exists());

    once("publish: {drop: {directory: second, prefix: second/, on_conflict: key_wins}}");
    assert_eq!(keys("second/"), "second/changed\t3\n");
}

/// The two publishers of that archive have one name, which only the first to start can keep.
#[test]
fn a_publisher_of_format_9_that_loses_its_name_keeps_its_note() {
    if !in_own_network() {
        return;
    }
    let publishers = [("drop", "in/"), ("second", "second/")];
    for [first, second] in [publishers, [publishers[1], publishers[0]]] {
        let cluster = start_cluster("format_9_files");
        let node = &cluster.nodes[0];
        let publish = |(directory, prefix): (&str, &str), name: &str, status: i32| {
            let entry = format!("directory: {directory}, prefix: {prefix}, on_conflict: key_wins");
            configure_app(node, directory, &format!("publish: {{{name}: {{{entry}}}}}"));
            run_app(node, directory, "--once", status)
        };
        for (directory, _) in publishers {
            fs::write(node.home.join(directory).join("changed"), "3").unwrap();
            fs::remove_file(node.home.join(directory).join("removed")).unwrap();
        }

        publish(first, "drop", 0);
        assert!(publish(second, "drop", 1).contains("the name belongs to"));
        publish(second, "renamed", 0);
        let keys = |prefix: &str| expect_ctl(&node.socket, 0, &format!("list {prefix}"));
        assert_eq!(keys("in/"), "in/changed\t3\nin/edited\ttheirs\n");
        assert_eq!(keys("second/"), "second/changed\t3\n");
        let notes =
            fs::read_dir(node.home.join("state")).unwrap().map(|it| it.unwrap().file_name());
        let mut notes = Vec::from_iter(notes);
        notes.sort();
        assert_eq!(notes, ["files.one.json", "publish.drop.json", "publish.renamed.json"]);
    }
}

/// The key `k` was set to 1 and 2, the last change was undone, the history was compacted, and the
/// key was set to 3. Format 1 stores no authors, and retains no compacted versions.
#[test]
fn versions_of_format_1_have_no_author_and_can_be_undone_and_forgotten() {
    if !in_own_network() {
        return;
    }
    let cluster = start_cluster("format_1_key_log");
    let socket = cluster.socket(0);
    let versions = key_log::log(socket, "k", &["value", "uid", "time_ms"]);
    assert_eq!(versions, json!([["3", null, null], ["1", null, null]]));

    expect_ctl(socket, 0, "undo k");
    let versions = key_log::log(socket, "k", &["value", "uid"]);
    assert_eq!(versions, json!([["1", 0], ["3", null], ["1", null]]));
    expect_ctl(socket, 0, "forget k");
    assert_eq!(key_log::log(socket, "k", &["value"]), json!([["1"]]));
}

/// The archive has a node with the key `k` and the timed lock `l`, and the lock's token. Format 6
/// has no fenced writes.
#[test]
fn a_lock_of_format_6_fences_writes() {
    if !in_own_network() {
        return;
    }
    let cluster = start_cluster("format_6_lock");
    let (node, token) = (&cluster.nodes[0], stored_number(cluster.directory.path(), "token"));
    let fence = format!("lock=l&token={token}");
    assert_eq!(fenced::statuses(node, &fence), fenced::WRITTEN);

    ask(&node.socket, &format!("DELETE /v1/locks/l?token={token}"), &[], b"").expect(200);
    assert_eq!(fenced::statuses(node, &fence), fenced::REFUSED);
}

/// The archive has a node at which the candidate `a` leads, its token, and its host's boot id. In
/// format 7, a candidate cannot choose its TTL.
#[test]
fn a_leader_of_format_7_keeps_its_token_when_it_chooses_a_ttl() {
    if !in_own_network() {
        return;
    }
    let mut cluster = unpack_cluster("format_7_candidate");
    adopt_boot_id(cluster.directory.path());
    cluster.run(0);
    until_upgraded(&mut cluster.nodes[0]);
    let node = &cluster.nodes[0];
    let step = post(&node.socket, "/v1/lead/billing?for=1h&ttl=2h&id=a", "").expect(200).json();
    assert_eq!(step["token"], stored_number(cluster.directory.path(), "token"));

    let leader = node.get("/v1/elections/billing").json()["leader"].take();
    let lease = node.get(&format!("/v1/leases/{}", leader["lease"].as_str().unwrap()));
    assert_eq!(lease.json()["ttl_ms"], 7_200_000);
}

/// The archive has the files of `web1` from `quorumd init`, of its learner `web2`, and of `web3`,
/// which has run `quorumd join` but never started. A pending join expires within a day, so the
/// clocks are set back to the second in the file `time`.
#[test]
#[ignore = "slow"]
fn certificates_and_pending_joins_of_format_3_survive_the_upgrade() {
    if !has(&["faketime"]) || !in_own_network() {
        return;
    }
    let directory = unpack("format_3_joining");
    let age = UNIX_EPOCH.elapsed().unwrap().as_secs() - stored_number(directory.path(), "time");
    let run = |name: &str| {
        let (mut node, mut command) = (Node::new(name, &directory.path().join(name)), quorumd());
        clock::shift(&mut command, &format!("-{age}"));
        node.run_as(command);
        node
    };
    let mut members = ["web1", "web2"].map(run);
    members.iter_mut().for_each(until_upgraded);
    let mut pending = run("web3");
    pending.until_ready();

    // A rotation ends only when every member has renewed its certificate.
    expect_ctl(&members[0].socket, 0, "ca rotate");
    members[0].until_rotated();
}

fn stored_number(directory: &Path, file: &str) -> u64 {
    fs::read_to_string(directory.join(file)).unwrap().parse().unwrap()
}

/// The archive has the configurations and data directories of three nodes of a released version, a
/// backup, and the responses of that version by their targets.
fn open_released_cluster(archive: &str) {
    if !in_own_network() {
        return;
    }
    let cluster = start_cluster(archive);
    let responses = check_responses(&cluster);

    let (node, all_keys) = (&cluster.nodes[0], "/v1/kv?prefix=&limit=10000");
    let revision = |key: &str| node.get(key).expect(200).number("quorumd-mod-revision");
    let past = node.get(&format!("/v1/kv/h/changed?revision={}", revision("/v1/kv/h/mark")));
    assert_eq!(past.expect(200).text(), responses["past revision"][1]);

    node.put("h/changed", "after the backup").expect(200);
    let backup = fs::read(cluster.directory.path().join("backup")).unwrap();
    ask(&node.socket, "PUT /v1/backup", &[], &backup).expect(200);
    let values = |list: &Value| -> Vec<[Value; 3]> {
        let keys = list["keys"].as_array().unwrap().iter();
        keys.map(|key| ["key", "value", "value_base64"].map(|field| key[field].clone())).collect()
    };
    assert!(values(&node.get(all_keys).expect(200).json()) == values(&responses[all_keys]));
    cluster.until_states_agree();
}
