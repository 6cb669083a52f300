//! Tests the commands that look at all members at once.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::Value;

use crate::support::harness::{self, Cluster, Options, quorumctl, wait_until};
use crate::support::started::Dev;

/// Runs `quorumctl`. Returns its exit status and its output.
fn ctl(socket: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let (code, out, err) = harness::ctl(socket, arguments);
    (code, out + &err)
}

/// A running member responds with its own status, and a killed one is listed with the reason.
#[test]
fn cluster_status_lists_living_and_killed_members() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let answer = cluster.nodes[0].get("/v1/cluster").expect(200).json();
    assert_eq!(answer["node"], "n1");
    for (node, member) in cluster.nodes.iter().zip(answer["members"].as_array().unwrap()) {
        let status = &member["status"];
        assert_eq!(
            (&member["name"], &status["node"]),
            (&Value::from(&*node.name), &member["name"])
        );
        assert_eq!((&member["error"], &member["clock_difference_ms"]), (&Value::Null, &0.into()));
        assert_eq!(status["storage"]["data_dir"], node.data.to_str().unwrap());
        assert_eq!(status["certificates"][0]["own"], true);
    }

    let [gone, left] = cluster.others(leader);
    cluster.nodes[gone].kill();
    let (code, page) = ctl(cluster.socket(left), &["status", "--cluster"]);
    assert_eq!(code, Some(0), "{page}");
    let reason =
        format!("{} does not answer: the peer cannot be reached", cluster.nodes[gone].name);
    assert!(page.contains(&reason), "{page}");
    assert!(page.contains(" leader ") && page.contains(" follower "), "{page}");
}

/// The certificate of a removed member is still valid, but gives no access to the status of others.
#[test]
fn removed_member_gets_no_status() {
    let cluster = Cluster::start();
    let [removed, left] = cluster.others(cluster.leader());
    let name = cluster.nodes[removed].name.clone();
    let (code, said) = ctl(cluster.socket(left), &["members", "remove", &name]);
    assert_eq!(code, Some(0), "{said}");
    wait_until("no member answers the removed node", || {
        let answer = cluster.nodes[removed].get("/v1/cluster").expect(200).json();
        let members = answer["members"].as_array().unwrap();
        let refused = |member: &&Value| {
            let error = member["error"].as_str().unwrap_or_default();
            error.contains("does not know this node as a member")
        };
        (members.iter().filter(refused).count() == 2).then_some(())
    });
}

#[test]
fn doctor_finds_nothing_in_a_healthy_dev_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&directory.path().join("c"), &["--learners", "1"]);
    for node in [0, 3] {
        // The disk may have been busy during the last write, so there is a new write each time.
        let (mut code, mut said) = (None, String::new());
        wait_until("no problem is left", || {
            ctl(&dev.socket(0), &["put", "a", "b"]);
            (code, said) = ctl(&dev.socket(node), &["doctor"]);
            (code == Some(0)).then_some(())
        });
        assert_eq!(said, "no problems found\n");
    }
}

/// The doctor also works while the daemon is down. Then it finds the errors that prevent a start.
#[test]
fn doctor_names_a_killed_member_and_a_wrong_configuration() {
    let mut cluster = Cluster::start();
    let [gone, left] = cluster.others(cluster.leader());
    cluster.nodes[gone].kill();
    let (name, asker) = (cluster.nodes[gone].name.clone(), cluster.nodes[left].name.clone());
    let (code, said) = ctl(cluster.socket(left), &["doctor"]);
    assert_eq!(code, Some(4), "{said}");
    assert!(
        said.contains(&format!("{name} does not answer {asker}: the peer cannot be")),
        "{said}"
    );
    assert!(said.contains("if one more voter fails, nobody can write"), "{said}");
    assert!(said.contains(&format!("run (on {name}): systemctl status quorumd")), "{said}");

    let node = &cluster.nodes[gone];
    let doctor = || ctl(&node.socket, &["doctor", "--config", node.config.to_str().unwrap()]);
    let (code, said) = doctor();
    assert_eq!(code, Some(4), "{said}");
    assert!(said.starts_with("the daemon of this host does not answer"), "{said}");
    assert!(!said.contains("cannot start"), "{said}");
    let key = node.home.join("node.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    let (_, said) = doctor();
    assert!(said.contains("can be read or changed by other users (mode 0644)"), "{said}");
    fs::write(&node.config, fs::read_to_string(&node.config).unwrap() + "nonsense: 1\n").unwrap();
    let (_, said) = doctor();
    assert!(said.contains("nonsense") && said.contains("the daemon cannot start"), "{said}");
}

#[test]
fn doctor_checks_the_options_of_a_daemon_without_a_configuration_file() {
    if Path::new("/etc/quorumd/quorumd.yaml").exists() {
        return;
    }
    let data = harness::test_directory();
    fs::write(data.path().join("command-line.yaml"), "nonsense: 1\n").unwrap();
    let mut command = quorumctl(&data.path().join("socket"));
    let output = command.arg("doctor").env("QUORUMD_DATA_DIR", data.path()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("nonsense"), "{output:?}");
}

#[test]
fn the_list_of_elections_mentions_a_pause() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let run = |line: &str| ctl(cluster.socket(0), &Vec::from_iter(line.split(' '))).1;
    run("pause web --allow-unknown --reason upgrade");
    for line in ["elect --list", "elect web --list", "elect service/web --list"] {
        assert!(run(line).contains("upgrade"), "{line}");
    }
    assert!(!run("elect db --list").contains("upgrade"));
}

/// The names of keys are in the log at the level `debug`, and in the access rules.
#[test]
fn debug_archive_contains_no_keys_values_and_secrets() {
    let access = "access:\n  web: {uid: 5, read: [\"hidden-rule/*\"]}\n".to_owned();
    let cluster = Cluster::with(&Options { more: access, ..Options::default() });
    let node = &cluster.nodes[0];
    node.put("hidden-key", "hidden-value").expect(201);
    let (_, lease) = ctl(&node.socket, &["lease", "grant", "--info", "hidden-info"]);
    assert!(!lease.is_empty());

    // A journal that contains everything.
    let journal = cluster.directory.path().join("journalctl");
    let script = "#!/bin/sh\ncase \"$*\" in *--priority=notice*) ;; *) echo hidden-message;; esac\n\
                  echo '{\"MESSAGE\":\"a peer is down\",\"F_PEER\":\"n2\"}'\n";
    fs::write(&journal, script).unwrap();
    fs::set_permissions(&journal, fs::Permissions::from_mode(0o755)).unwrap();
    let path = std::env::var("PATH").unwrap();
    let programs = format!("{}:{path}", cluster.directory.path().display());

    let file = cluster.directory.path().join("debug.tar");
    let mut command = quorumctl(&node.socket);
    command.env("PATH", programs).arg("debug").arg(&file).arg("--config").arg(&node.config);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let archive = String::from_utf8(fs::read(&file).unwrap()).unwrap();
    for wanted in ["a peer is down peer=\"n2\"", "cluster: blue", "quorumd_storage", "\"n3\""] {
        assert!(archive.contains(wanted), "{wanted} is missing:\n{archive}");
    }
    let key = fs::read_to_string(node.home.join("node.key")).unwrap();
    for secret in ["hidden", "PRIVATE KEY", key.lines().nth(1).unwrap()] {
        assert!(!archive.contains(secret), "the archive contains {secret}:\n{archive}");
    }
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
}

/// The image has no `tar`, so a file can leave a pod only through standard output.
#[test]
fn debug_archive_goes_to_standard_output() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (node, directory) = (&cluster.nodes[0], cluster.directory.path());
    let mut command = quorumctl(&node.socket);
    command.current_dir(directory).args(["debug", "-", "--config"]).arg(&node.config);
    let output = command.output().unwrap();

    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.starts_with(b"quorumd-debug/problems.txt\0"), "{output:?}");
    assert!(output.stdout.ends_with(&[0; 1024]), "text follows the end of the archive");
    assert!(String::from_utf8_lossy(&output.stderr).contains("before you publish it"));
    assert!(!directory.join("-").exists());
}
