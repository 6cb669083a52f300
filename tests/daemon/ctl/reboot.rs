//! Tests reboot slots and FleetLock. Nothing reboots: `echo` stands in for that command.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::ctl::cli::{expect_failure, expect_success, run};
use crate::support::harness::{Cluster, Options, Process, has, is_root, quorumctl, signal};
use crate::support::started::until;

const BEGIN_NOW: [&str; 3] = ["reboot", "begin", "--wait=0s"];

fn until_status_says(socket: &Path, text: &str) {
    until(text, || expect_success(socket, &["status"]).contains(text));
}

/// Makes the slots look as they do after a boot, which has another id.
fn pretend_boot(socket: &Path) {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let value = expect_success(socket, &["get", "quorumd-reboot"]).replace(boot.trim(), "earlier");
    expect_success(socket, &["put", "quorumd-reboot", &value]);
}

#[test]
fn a_slot_outlasts_its_host_until_that_is_healthy() {
    let mut cluster = Cluster::start();
    let [one, two, three] = &cluster.sockets()[..] else { unreachable!() };
    expect_failure(one, &["reboot", "begin", "--", "/nowhere"], 127);
    assert_eq!(expect_success(one, &["reboot", "list"]), "no host reboots\n");
    assert!(expect_success(one, &["reboot", "begin", "--", "echo", "down"]).ends_with("down\n"));
    assert!(expect_failure(one, &["reboot", "finish"], 4).contains("has not rebooted"));
    pretend_boot(one);

    let begin = |socket| Process::spawn(quorumctl(socket).args(["reboot", "begin"]));
    let mut second = begin(two);
    until_status_says(two, "note: rebooting: n1\nnote: waiting to reboot: n2\n");
    let third = begin(three);
    until_status_says(two, "waiting to reboot: n2, n3\n");
    signal(third.0.id(), Signal::TERM);
    until_status_says(two, "waiting to reboot: n2\n");

    cluster.nodes[0].kill();
    cluster.restart_node(0);
    expect_failure(one, &["reboot", "finish", "--wait=0s", "--", "false"], 4);
    let hangs = ["reboot", "finish", "--wait=0s", "--check-timeout=50ms", "--", "sleep", "600"];
    expect_failure(one, &hangs, 4);
    assert_eq!(expect_success(three, &["reboot", "finish"]), "this host has no slot\n");
    assert!(expect_failure(three, &BEGIN_NOW, 4).contains("taken, by n1"));
    expect_success(one, &["reboot", "finish", "--", "true"]);
    assert!(second.until_ended().success());
    expect_success(two, &["reboot", "finish", "--same-boot"]);
    expect_success(one, &["reboot", "slots", "0"]);
    assert!(expect_failure(one, &BEGIN_NOW, 4).contains("has no slots"));
}

#[test]
fn a_host_that_does_not_return_is_reported_and_keeps_the_other_voters_up() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [lost, _] = cluster.others(leader);
    expect_success(cluster.socket(lost), &["reboot", "begin", "--alert-after=1ms"]);
    cluster.nodes[lost].kill();
    let (socket, name) = (cluster.socket(leader), &cluster.nodes[lost].name);
    let problem = format!("not back and healthy in time after a reboot: {name}");
    until_status_says(socket, &format!("reboot_overdue: {problem}"));
    until_status_says(socket, &format!("not connected to {name}"));
    let (_, findings, _) = run(quorumctl(socket).arg("doctor"));
    assert!(findings.contains(&problem) && findings.contains("reboot list"), "{findings}");
    assert!(expect_success(socket, &["reboot", "list"]).contains("overdue"));

    expect_success(socket, &["reboot", "release", name]);
    expect_failure(socket, &["reboot", "release", name], 3);
    assert!(expect_failure(socket, &BEGIN_NOW, 4).contains("majority"));
    assert!(!expect_success(socket, &["status"]).contains("reboot"));
}

#[test]
#[ignore = "slow"]
fn a_voter_that_hangs_keeps_the_other_voters_up() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    cluster.nodes[cluster.others(leader)[0]].signal(Signal::STOP);
    assert!(expect_failure(cluster.socket(leader), &BEGIN_NOW, 4).contains("majority"));
}

#[test]
fn a_restored_backup_neither_takes_nor_returns_a_slot() {
    let single = || Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (old, new, directory) = (single(), single(), tempfile::tempdir().unwrap());
    let [idle, busy] = ["idle", "busy"].map(|it| directory.path().join(it).display().to_string());
    let list_after = |socket, backup: &str| {
        expect_success(socket, &["backup", "restore", "--yes", backup]);
        expect_success(socket, &["reboot", "list"])
    };
    let socket = old.socket(0);
    expect_success(socket, &["backup", "save", &idle]);
    expect_success(socket, &BEGIN_NOW);
    expect_success(socket, &["reboot", "slots", "0"]);
    expect_success(socket, &["backup", "save", &busy]);
    assert!(list_after(socket, &idle).contains("rebooting"));
    expect_success(socket, &["reboot", "finish", "--same-boot"]);
    assert!(!list_after(socket, &busy).contains("rebooting"));
    assert!(!list_after(new.socket(0), &busy).contains("rebooting"));
    assert!(expect_failure(new.socket(0), &BEGIN_NOW, 4).contains("has no slots"));
}

#[test]
fn an_upgrade_keeps_the_majority_and_a_failed_one_stops_all_others() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [other, third] = cluster.others(leader);
    let [one, two, three] = [leader, other, third].map(|node| cluster.socket(node).to_owned());
    let upgrade = |wait, command| ["reboot", "upgrade", wait, "--", command, "restarted"];
    assert_eq!(expect_success(&one, &upgrade("--wait=1m", "echo")), "restarted\n");

    assert!(expect_failure(&one, &upgrade("--wait=0s", "false"), 1).contains("does not work"));
    assert!(
        expect_failure(&two, &upgrade("--wait=0s", "echo"), 4).contains("upgrade has failed on")
    );
    expect_success(&one, &upgrade("--wait=1m", "echo"));

    cluster.nodes[third].kill();
    until_status_says(&one, "not connected to");
    assert!(expect_failure(&one, &upgrade("--wait=0s", "echo"), 4).contains("majority"));
    assert_eq!(expect_success(&three, &upgrade("--wait=0s", "echo")), "restarted\n");
    assert_eq!(expect_success(&one, &["reboot", "list"]), "no host reboots\n");
}

#[test]
fn a_removed_host_loses_its_slot() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let [removed, _] = cluster.others(leader);
    expect_success(cluster.socket(removed), &BEGIN_NOW);
    let socket = cluster.socket(leader);
    expect_success(socket, &["members", "remove", &cluster.nodes[removed].name]);
    expect_success(socket, &["reboot", "begin", "--wait=1m"]);
}

struct FleetLock {
    base_url: String,
    _process: Process,
}

impl FleetLock {
    /// The host is healthy while the file `healthy` exists.
    fn start(cluster: &Cluster, node: usize) -> Self {
        let mut command = quorumctl(cluster.socket(node));
        command.args(["reboot", "fleetlock", "--port=0", "--", "test", "-e", "healthy"]);
        let mut process =
            Process::spawn(command.current_dir(&cluster.directory).stdout(Stdio::piped()));
        let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
        Self { base_url: lines.next().unwrap().unwrap(), _process: process }
    }

    fn curl(&self, endpoint: &str, header: &str, body: &str) -> Command {
        let mut command = Command::new("curl");
        command.args(["-sS", "--noproxy", "*", "-w", "%{http_code}", "-H", header, "-d", body]);
        // Flatcar's client doubles the slash.
        let slash = if endpoint == "pre-reboot" { "/" } else { "" };
        command.arg(format!("{}{slash}v1/{endpoint}", self.base_url));
        command
    }

    /// Returns the request in the form that the description of the protocol shows.
    fn request(&self, endpoint: &str, group: &str, id: &str) -> Command {
        let body = json!({ "client_params": { "group": group, "id": id } });
        self.curl(endpoint, "fleet-lock-protocol: true", &format!("{body:#}"))
    }

    fn ask(&self, endpoint: &str, id: &str) -> String {
        answer(&mut self.request(endpoint, "default", id))
    }
}

/// Returns the status, and the kind of an error.
fn answer(curl: &mut Command) -> String {
    let (_, output, _) = run(curl);
    let Some((body, status)) = output.split_once('\n') else { return output };
    let error: Value = serde_json::from_str(body).unwrap();
    assert!(!error["value"].as_str().unwrap().is_empty());
    format!("{status} {}", error["kind"].as_str().unwrap())
}

#[test]
fn fleetlock_slots_are_owned_recursive_and_shared_with_the_commands() {
    const FULL: &str = "423 failed_lock_semaphore_full";
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::start();
    let [one, two] = [0, 1].map(|node| FleetLock::start(&cluster, node));
    until("all are connected", || {
        cluster
            .sockets()
            .iter()
            .all(|it| !expect_success(it, &["status"]).contains("not connected"))
    });
    let id = "5f0c6e1ab2d94c7788e3a1b04d2f9c6e";
    for endpoint in ["steady-state", "pre-reboot", "pre-reboot"] {
        assert_eq!(one.ask(endpoint, id), "200");
    }
    // Hosts that were cloned from one image have the same id.
    assert_eq!(two.ask("steady-state", id), "200");
    assert_eq!(two.ask("pre-reboot", id), FULL);
    assert_eq!(answer(&mut two.request("pre-reboot", "other", id)), "423 failed_lock_voter_needed");
    expect_failure(cluster.socket(2), &BEGIN_NOW, 4);
    until_status_says(cluster.socket(2), "rebooting: n1\nnote: waiting to reboot: n2\n");

    drop(one);
    let one = FleetLock::start(&cluster, 0);
    assert_eq!(one.ask("steady-state", id), "503 not_healthy");
    assert_eq!(two.ask("pre-reboot", id), FULL);
    fs::write(cluster.directory.path().join("healthy"), "").unwrap();
    assert_eq!(one.ask("steady-state", id), "200");

    let mut answers = std::thread::scope(|scope| {
        let asking = [(&one, "a"), (&one, "A"), (&two, "\"\n🌙/.."), (&two, id)];
        asking.map(|(to, id)| scope.spawn(|| to.ask("pre-reboot", id))).map(|it| it.join().unwrap())
    });
    answers.sort();
    assert_eq!(answers, ["200", FULL, FULL, FULL]);

    for mut wrong in [
        one.curl("pre-reboot", "accept: */*", r#"{"client_params":{"group":"g","id":"a"}}"#),
        one.curl("pre-reboot", "fleet-lock-protocol: true", "{"),
        one.request("pre-reboot", "a b", id),
        one.request("pre-reboot", "default", ""),
        one.request("pre-reboot", "default", &"x".repeat(5_000)),
    ] {
        assert_eq!(answer(&mut wrong), "400 invalid_request", "{wrong:?}");
    }
}

#[test]
fn access_rules_decide_who_may_use_fleetlock() {
    if !has(&["curl"]) || !is_root() {
        return;
    }
    let more = "access: {updater: {uid: 4001, write: quorumd-reboot}}\n".to_owned();
    let cluster = Cluster::with(&Options { more, size: Some(1), ..Options::default() });
    let server = FleetLock::start(&cluster, 0);
    for (uid, expected) in [(4002, "403 forbidden"), (4001, "200")] {
        assert_eq!(answer(server.request("pre-reboot", "g", "a").uid(uid).gid(uid)), expected);
    }
}
