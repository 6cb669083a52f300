//! Tests voters that have one list and one secret: their first start, and the loss of their data.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use super::{Fleet, command_for, ctl, expect, lose_volume, members, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::harness::{Node, Port, quorumd, wait_until};
use crate::support::http::post;

const WAITING: &str = "waiting_to_be_added";

fn lock(node: &Node) -> u64 {
    post(&node.socket, "/v1/locks/x?for=1h", "").expect(200).json()["token"].as_u64().unwrap()
}

#[test]
#[ignore = "slow"]
fn each_voter_can_lose_its_volume_and_tokens_rise_even_if_all_do() {
    let mut fleet = Fleet::start(3);
    let token = lock(&fleet.voters[0]);
    post(&fleet.voters[0].socket, "/v1/lead/e?for=1h&id=a", "").expect(200);

    // As in a rollout, the next voter is lost as soon as the last one is ready.
    for voter in 0..3 {
        fleet.voters[voter].put(&format!("k{voter}"), "v").expect(201);
        lose_volume(&mut fleet.voters[voter]);
        fleet.run(voter);
        fleet.voters[voter].until_ready();
        assert_eq!(members(&fleet.voters[voter]), "q1 q2 q3");
    }
    for node in &fleet.voters {
        assert_eq!(node.get("/v1/kv?prefix=k").json()["count"], 3);
        post(&node.socket, "/v1/locks/x?for=1s", "").expect(409);
        post(&node.socket, "/v1/lead/e?for=1s&id=b", "").expect(409);
    }

    fleet.voters.iter_mut().for_each(lose_volume);
    fleet.run_all();
    assert!(lock(&fleet.voters[1]) > token);
    until_doctor_says(&fleet.voters[2], "no problems found");
}

#[test]
#[ignore = "slow"]
fn a_replacement_that_cannot_catch_up_is_given_up_and_the_old_volume_returns() {
    let mut fleet = Fleet::start(3);
    fleet.voters[2].kill();
    let (data, old_volume) = (fleet.voters[2].data.clone(), fleet.file("old"));
    fs::rename(&data, &old_volume).unwrap();

    // With this list the node responds to the leader, but cannot ask anybody for the cluster.
    let nowhere = Port::reserve();
    let list = format!("q1={},q3={}", nowhere.address, fleet.voters[2].port.address);
    fleet.run_with(2, &list, "secret");
    fleet.until_members("q1 q2 q3 q3");
    lose_volume(&mut fleet.voters[2]);
    fleet.until_members("q1 q2 q3");

    fleet.run(2);
    fleet.voters[2].until_ready();
    lose_volume(&mut fleet.voters[2]);
    fs::rename(&old_volume, &data).unwrap();
    fleet.run(2);
    fleet.voters[2].until_ready();
    until_doctor_says(&fleet.voters[0], "no problems found");
}

#[test]
#[ignore = "slow"]
fn without_a_majority_empty_voters_serve_nothing_until_a_recovery() {
    let mut fleet = Fleet::start(3);
    fleet.voters[2].put("k", "v").expect(201);
    fleet.voters[..2].iter_mut().for_each(lose_volume);
    for voter in 0..2 {
        fleet.run(voter);
        until_problem(&fleet.voters[voter], WAITING, "Quorum lost for good");
        fleet.voters[voter].get("/v1/kv/k").expect(503);
    }

    fleet.voters[2].stop();
    let recover = ["recover", "--force-new-cluster", "--yes", "--config"];
    expect(0, quorumd().args(recover).arg(&fleet.voters[2].config));
    fleet.run(2);
    fleet.voters[2].until_ready();

    // The list adds nobody: these two are no longer members.
    for voter in 0..2 {
        let advice = until_problem(&fleet.voters[voter], WAITING, "members add");
        ctl(&fleet.voters[2], advice.split_once("quorumctl ").unwrap().1);
        fleet.voters[voter].until_ready();
    }
    assert_eq!(fleet.voters[0].get("/v1/kv/k").text(), "v");
}

#[test]
#[ignore = "slow"]
fn a_wrong_secret_or_list_is_named_and_matters_only_without_data() {
    let mut fleet = Fleet::prepare(3);
    let list = fleet.list();
    let (without_first, without_last) =
        (list.split_once(',').unwrap().1, list.rsplit_once(',').unwrap().0);
    expect(0, quorumd().arg("secret").arg(fleet.file("other")));

    fleet.run(0);
    fleet.run_with(1, without_first, "secret");
    let waits = until_problem(&fleet.voters[0], "starting", "q2 (its list of voters differs");
    assert!(waits.contains("q3 (the peer cannot be reached"), "{waits}");
    fleet.run_with(2, &list, "other");
    until_problem(&fleet.voters[2], WAITING, "wrong secret: q1 has another one");

    fleet.voters.iter_mut().for_each(Node::kill);
    fleet.run_all();
    for (secret, words) in [("other", "is not the current secret"), ("missing", "cannot be read")] {
        fleet.voters[2].stop();
        let earlier = fleet.voters[2].log();
        fleet.run_with(2, without_last, secret);
        fleet.voters[2].until_ready();
        until_problem(&fleet.voters[2], "secret_outdated", words);
        fleet.voters[2].until_logged_after(&earlier, words);
        fleet.voters[2].until_logged_after(&earlier, "but `voters` lists q1, q2");
    }
}

#[test]
#[ignore = "slow"]
fn after_a_rotation_the_printed_secret_reaches_all_voters() {
    let mut fleet = Fleet::start(3);
    let print = |node: &Node| {
        let mut command = quorumd();
        command.args(["secret", "--current", "-", "--config"]).arg(&node.config);
        command
    };
    let old = fs::read_to_string(fleet.file("secret")).unwrap();
    assert_eq!(expect(0, &mut print(&fleet.voters[1])), old);

    ctl(&fleet.voters[0], "ca rotate");
    let ca = |fleet: &Fleet| fleet.voters[0].get("/v1/ca").json();
    wait_until("the rotation ends", || {
        let ca = ca(&fleet);
        assert!(ca["phase"] == "trust" || ca["signers"].get(1).is_none(), "{ca}");
        ca["phase"].is_null().then_some(())
    });
    until_problem(&fleet.voters[0], "secret_outdated", "quorumd secret --current");
    assert!(expect(1, &mut print(&fleet.voters[1])).contains("does not have the current secret"));

    let new = expect(0, &mut print(&fleet.voters[0]));
    assert_ne!(new, old);
    lose_volume(&mut fleet.voters[0]);
    fleet.run(0);
    until_problem(&fleet.voters[0], WAITING, "wrong secret");
    expect(1, &mut print(&fleet.voters[0]));

    fs::write(fleet.file("secret"), new).unwrap();
    fleet.voters[0].stop();
    fleet.run(0);
    fleet.voters[0].until_ready();
    wait_until("all voters sign", || ca(&fleet)["signers"].get(2).cloned());
    until_doctor_says(&fleet.voters[1], "no problems found");
}

#[test]
#[ignore = "slow"]
fn options_variables_and_a_file_describe_the_same_node() {
    let mut fleet = Fleet::start(1);
    let (list, secret) = (fleet.list(), fleet.file("secret"));
    let node = &mut fleet.voters[0];
    node.put("k", "v").expect(201);
    assert!(!fs::read_to_string(node.data.join("tls/ca.pem")).unwrap().contains("PRIVATE"));

    // A watch of the data directory would wake a thread for each write of the log.
    let is_watched = |path: &Path| {
        let inode = format!(" ino:{:x} ", path.metadata().unwrap().ino());
        let mut descriptors =
            fs::read_dir(format!("/proc/{}/fdinfo", node.pid())).unwrap().flatten();
        descriptors.any(|it| fs::read_to_string(it.path()).is_ok_and(|text| text.contains(&inode)))
    };
    wait_until("the certificate is watched", || is_watched(&node.data.join("tls")).then_some(()));
    assert!(!is_watched(&node.data));
    node.stop();

    // A container engine may open the volume and the secret, and name the host anew.
    expect(0, Command::new("chmod").args(["-R", "a+rwX"]).arg(&node.data));
    fs::set_permissions(&secret, Permissions::from_mode(0o440)).unwrap();
    let mut command = quorumd();
    command.arg("run").env("QUORUMD_VOTERS", &list).env("QUORUMD_SECRET_FILE", &secret);
    command.env("QUORUMD_DATA_DIR", &node.data).env("QUORUMD_SOCKET", &node.socket);
    command.env("QUORUMD_NAME", "a-lock").env("QUORUMD_TOKEN_FILE", "");
    node.spawn(command);
    node.until_ready();
    assert_eq!(problem(node, "key_exposed"), None);
    assert_eq!(node.data.join("ca/ca.key").metadata().unwrap().mode() & 0o777, 0o600);
    node.stop();

    node.config = node.home.join("quorumd.yaml");
    let text = format!("voters: ['{list}']\nsecret_file: ../secret\ndata_dir: data\n");
    fs::write(&node.config, text + "socket: {path: s}\n").unwrap();
    let checked = expect(0, quorumd().args(["check", "--config"]).arg(&node.config));
    assert!(checked.contains("chmod 600") && checked.contains("node q1 of"), "{checked}");
    let mut command = quorumd();
    command.env("QUORUMD_VOTERS", "other").env("QUORUMD_NODE_NAME", "other");
    node.run_as(command);
    node.until_ready();
    assert_eq!(node.get("/v1/kv/k").text(), "v");
}

#[test]
fn a_wrong_command_line_changes_nothing() {
    let fleet = Fleet::prepare(1);
    assert_eq!(fleet.file("secret").metadata().unwrap().mode() & 0o777, 0o600);
    assert!(expect(1, quorumd().arg("secret").arg(fleet.file("secret"))).contains("exists"));
    fs::write(fleet.file("password"), "correct horse\n").unwrap();

    for (options, words) in [
        ("--voters q1", "needs both --voters and --secret-file"),
        ("--voters q1 --secret-file secret --token-file password", "a learner only --token-file"),
        ("--voters q1 --secret-file password", "must be a file from `quorumd secret FILE`"),
        ("--voters q1 --secret-file missing", "No such file"),
        ("--voters q2,q3 --secret-file secret", "q1, which is not one of --voters (q2, q3)"),
        ("--voters q1,q1 --secret-file secret", "of q1 twice"),
        ("--voters q1:7400 --secret-file secret", "NAME=HOST:PORT"),
        ("--voters q1 --secret-file secret --advertise a:1", "--advertise needs --token-file"),
        ("--token-file secret", "must be a file from `quorumctl token create`"),
        ("--config quorumd.yaml", "cannot be used with"),
        ("", "need --voters"),
    ] {
        let mut command = command_for(&fleet.voters[0]);
        let error =
            expect(2, command.args(options.split_whitespace()).current_dir(&fleet.directory));
        assert!(error.contains(words), "{options}: {error}");
        assert!(!fleet.voters[0].data.exists());
    }
}
