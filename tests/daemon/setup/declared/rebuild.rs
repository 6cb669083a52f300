//! Tests clusters that are rebuilt with `bootstrap: restore`.

use std::fs;
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use super::{Fleet, command_for, ctl, expect, lose_volume, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::agents::{ALL, Agent};
use crate::support::harness::{Node, Port, Process, expect_ctl, quorumctl, quorumd, wait_until};
use crate::support::http::{Answer, ask, get, read_answer};

const REASON: &str = "waits for its backup";

impl Fleet {
    fn run_to(&mut self, voter: usize, bootstrap: &str) {
        let mut command = command_for(&self.voters[voter]);
        command.args(["--voters", &self.list(), "--bootstrap", bootstrap]);
        command.arg("--secret-file").arg(self.file("secret"));
        self.voters[voter].spawn(command);
    }

    /// Starts the only voter from a file with these further settings.
    fn run_from_file(&mut self, settings: &str) {
        let (list, secret) = (self.list(), self.file("secret"));
        let node = &mut self.voters[0];
        let text = format!(
            "name: q1\nvoters: ['{list}']\nlisten: '{}'\nsecret_file: {}\ndata_dir: {}\n\
             socket: {{path: {}}}\n{settings}\n",
            node.port.address,
            secret.display(),
            node.data.display(),
            node.socket.display(),
        );
        node.config = node.home.join("quorumd.yaml");
        fs::write(&node.config, text).unwrap();
        node.run_as(quorumd());
    }

    /// Returns a backup with the key `k`, and loses all volumes.
    fn save_and_lose_all(&mut self) -> Vec<u8> {
        self.voters[0].put("k", "v").expect(201);
        let backup = self.voters[0].get("/v1/backup").expect(200).body;
        self.voters.iter_mut().for_each(lose_volume);
        backup
    }
}

fn restore(node: &Node, backup: &[u8]) -> Answer {
    ask(&node.socket, "PUT /v1/backup", &[], backup)
}

/// Waits until the member knows of the wait, and checks that it refuses even an administrator.
#[track_caller]
fn expect_wait(node: &Node) {
    until_problem(node, "awaits_restore", REASON);
    assert_eq!(node.status().unwrap()["ready"], false);
    for (line, body) in [
        ("GET /readyz", ""),
        ("GET /v1/kv/k", ""),
        ("GET /v1/kv/k?consistency=local", ""),
        ("GET /v1/kv/quorumd-once/job", ""),
        ("GET /v1/kv?prefix=&wait_after=0&epoch=0", ""),
        ("PUT /v1/kv/k", "early"),
        ("DELETE /v1/kv?prefix=k", ""),
        ("POST /v1/txn", r#"{"then": [{"get": {"key": "k"}}]}"#),
        ("GET /v1/log/k", ""),
        ("GET /v1/watch?prefix=", ""),
        ("POST /v1/leases", r#"{"ttl": "10s"}"#),
        ("POST /v1/locks/l", "{}"),
        ("POST /v1/locks/l?for=1s", ""),
        ("POST /v1/lead/e?for=1s&id=a", ""),
        ("POST /v1/elections/e", "{}"),
        ("GET /v1/elections/e", ""),
        ("GET /v1/barriers/b", ""),
        ("GET /v1/backup", ""),
        ("GET /v1/backup?consistency=local", ""),
    ] {
        let response = ask(&node.socket, line, &[], body.as_bytes());
        assert_eq!(response.status, 503, "{line} on {}: {}", node.name, response.text());
    }
}

#[test]
#[ignore = "slow"]
fn one_voter_makes_all_members_wait_for_the_backup_across_restarts() {
    let mut fleet = Fleet::start(3);
    let backup = fleet.save_and_lose_all();

    // q1 creates the cluster.
    for (voter, bootstrap) in ["auto", "auto", "restore"].into_iter().enumerate() {
        fleet.run_to(voter, bootstrap);
    }
    fleet.voters.iter().for_each(expect_wait);
    until_doctor_says(&fleet.voters[0], "run: quorumctl backup restore FILE");
    for line in [
        "status --cluster",
        "services",
        "drain q2",
        "undrain q2",
        "pause web --allow-unknown",
        "members transfer-leader q2",
    ] {
        ctl(&fleet.voters[0], line);
    }
    let mut learner = fleet.host("early");
    fleet.run_learner(&mut learner, "--ephemeral=1h");
    expect_wait(&learner);

    // Neither half a restore, nor restarts without the setting, nor a new voter end the wait.
    restore(&fleet.voters[0], &backup[..backup.len() - 1]).expect(400);
    fleet.voters[0].stop();
    fleet.voters[1].kill();
    lose_volume(&mut fleet.voters[2]);
    (0..3).for_each(|voter| fleet.run(voter));
    fleet.voters.iter().chain([&learner]).for_each(expect_wait);

    restore(&fleet.voters[1], &backup).expect(200);
    for node in fleet.voters.iter().chain([&learner]) {
        assert_eq!(node.get("/v1/kv/k").text(), "v");
        assert_eq!(problem(node, "awaits_restore"), None);
    }
    ctl(&fleet.voters[0], "resume web");
    let late = fleet.learner("late", "--ephemeral=1h");
    assert_eq!(late.get("/v1/kv/k?consistency=local").text(), "v");

    // The setting means nothing to voters with data, or to one that joins them.
    fleet.until_members("early late q1 q2 q3");
    fleet.voters.iter_mut().for_each(Node::kill);
    fs::remove_dir_all(&fleet.voters[0].data).unwrap();
    (0..3).for_each(|voter| fleet.run_to(voter, "restore"));
    for node in &mut fleet.voters {
        node.until_ready();
        assert_eq!(node.get("/v1/kv/k").text(), "v");
    }
}

#[test]
fn a_rebuilt_cluster_obeys_the_pauses_and_drains_of_its_backup_and_a_running_one_keeps_its_own() {
    let mut fleet = Fleet::start(1);
    let file = fleet.file("backup").display().to_string();
    let restore = format!("backup restore --yes {file}");
    for line in ["pause both --allow-unknown --reason old", "pause web --allow-unknown", "drain q1"]
    {
        ctl(&fleet.voters[0], line);
    }
    ctl(&fleet.voters[0], &format!("backup save {file}"));
    let shown = ctl(&fleet.voters[0], &format!("backup inspect {file}"));
    assert!(shown.contains("\npaused: both\npaused: web\ndrained: q1\n"), "{shown}");

    lose_volume(&mut fleet.voters[0]);
    fleet.run_to(0, "restore");
    let node = &fleet.voters[0];
    expect_wait(node);
    let whole = fs::read(&file).unwrap();
    self::restore(node, &whole[..whole.len() - 1]).expect(400);
    node.get("/v1/kv/_paused/web").expect(404);

    ctl(node, "pause both --allow-unknown --reason new");
    ctl(node, "pause early --allow-unknown");
    let said = ctl(node, &restore);
    assert!(said.ends_with("\npaused: both\npaused: early\npaused: web\ndrained: q1\n"), "{said}");
    assert!(node.get("/v1/kv/_paused/both").text().ends_with(": new"));
    let listed = ctl(node, "services");
    assert!(listed.contains("paused, until `quorumctl resume`: both, early, web\n"), "{listed}");
    ctl(node, "undrain q1");
    ask(&node.socket, "POST /v1/lead/web?for=1s&id=a", &[], b"").expect(409);

    ctl(node, "resume web");
    let said = ctl(node, &restore);
    assert!(said.contains("\npaused: both\npaused: early\nquorumctl: "), "{said}");
    assert!(said.contains("\"web\" is paused in the backup, but not"), "{said}");
    assert!(said.contains("q1 is drained in the backup, but not"), "{said}");
}

/// Stores the record with which 0.8.0 blocks a second cluster, and a drain of another host.
fn block(node: &Node) {
    let record = r#"{"hosts": {"q1": 1, "other": 2}, "split": "run `quorumctl undrain q1`"}"#;
    node.put("_drained/hosts", record).expect(201);
}

#[test]
fn a_backup_has_no_block_and_the_end_of_a_block_lifts_no_drain_of_the_backup() {
    let mut fleet = Fleet::start(1);
    let [blocked, drained] = ["blocked", "drained"].map(|it| fleet.file(it).display().to_string());
    block(&fleet.voters[0]);
    ctl(&fleet.voters[0], &format!("backup save --local {blocked}"));

    lose_volume(&mut fleet.voters[0]);
    fleet.run_to(0, "restore");
    expect_wait(&fleet.voters[0]);
    ctl(&fleet.voters[0], &format!("backup restore --yes {blocked}"));
    assert_eq!(fleet.voters[0].get("/v1/kv/_drained/hosts").text(), r#"{"hosts":{"other":2}}"#);
    ctl(&fleet.voters[0], "drain q1");
    ctl(&fleet.voters[0], &format!("backup save {drained}"));

    lose_volume(&mut fleet.voters[0]);
    fleet.run_to(0, "restore");
    expect_wait(&fleet.voters[0]);
    block(&fleet.voters[0]);
    ctl(&fleet.voters[0], &format!("backup restore --yes {drained}"));
    let record = fleet.voters[0].get("/v1/kv/_drained/hosts").text();
    assert_eq!(record, r#"{"hosts":{"other":2,"q1":1}}"#);
}

#[test]
fn a_blocked_cluster_grants_nothing_but_lets_holders_release() {
    let fleet = Fleet::start(1);
    let node = &fleet.voters[0];
    let send = |line: &str| ask(&node.socket, line, &[], b"");
    let token = send("POST /v1/locks/held?for=1h").expect(200).json()["token"].clone();
    node.put("_drained/hosts", r#"{"hosts": {}, "split": "why"}"#).expect(201);

    for line in ["POST /v1/locks/free?for=1s", "POST /v1/lead/web?for=1s&id=a", "GET /v1/kv/a"] {
        send(line).expect(503);
    }
    send(&format!("DELETE /v1/locks/held?token={token}")).expect(200);

    ctl(node, "drain q1");
    assert!(ctl(node, "undrain q1").contains("still blocked"));
    send("POST /v1/locks/held?for=1s").expect(503);
    ctl(node, "undrain q1");
    send("POST /v1/locks/held?for=1s").expect(200);
}

#[test]
fn a_blocked_cluster_starts_from_the_backup_that_ends_its_block() {
    let mut fleet = Fleet::start(1);
    ctl(&fleet.voters[0], "pause web --allow-unknown");
    let backup = fleet.save_and_lose_all();
    fleet.run_all();
    block(&fleet.voters[0]);

    restore(&fleet.voters[0], &backup).expect(200);
    fleet.voters[0].get("/v1/kv/_paused/web").expect(200);
}

#[test]
fn a_rebuild_says_that_an_older_backup_has_no_pauses() {
    let mut fleet = Fleet::prepare(1);
    fleet.voters[0].format = 9;
    fleet.run_all();
    let file = fleet.file("backup");
    fs::write(&file, fleet.save_and_lose_all()).unwrap();
    fleet.run_to(0, "restore");
    expect_wait(&fleet.voters[0]);

    let restore = format!("backup restore --yes {}", file.display());
    assert!(ctl(&fleet.voters[0], &restore).contains("has no pauses and drains: set them again"));
}

fn ask_etcd(port: &Port, line: &str, body: &str) -> Answer {
    let mut stream = TcpStream::connect(port.address).unwrap();
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    read_answer(&mut BufReader::new(stream), false).unwrap()
}

#[test]
#[ignore = "slow"]
fn agents_and_etcd_clients_never_see_the_empty_store() {
    let mut fleet = Fleet::prepare(1);
    let (agents, etcd, token) = (Port::reserve(), Port::reserve(), fleet.file("token"));
    let mut create = quorumd();
    create.arg("agent-token").arg(&token).args(["--members", &agents.address.to_string()]);
    let key = create.arg("--secret-file").arg(fleet.file("secret")).output().unwrap().stdout;
    let key = String::from_utf8(key).unwrap();
    let settings = format!(
        "etcd: {{listen: '{}'}}\nagents: {{listen: '{}', rules: {{all: {{keys: ['{}'], {ALL}}}}}}}",
        etcd.address,
        agents.address,
        key.trim()
    );
    fleet.run_from_file(&format!("{settings}\nbootstrap: auto"));
    let arguments = vec!["--name=pod".to_owned()];
    let mut agent = Agent { socket: fleet.file("agent"), token, arguments, process: None };
    agent.restart();

    let backup = fleet.save_and_lose_all();
    fleet.run_from_file(&format!("{settings}\nbootstrap: restore"));
    wait_until("the agent names the reason", || {
        get(&agent.socket, "/v1/kv/k?timeout=200ms").expect(503).text().find(REASON)
    });
    get(&agent.socket, "/readyz").expect(503);
    let requests = [
        ("POST /v3/kv/range", r#"{"key": "aw==", "serializable": true}"#),
        ("POST /v3/kv/put", r#"{"key": "YQ=="}"#),
        ("POST /v3/lease/grant", r#"{"TTL": 10}"#),
        ("GET /health", ""),
        ("GET /readyz", ""),
    ];
    for (line, body) in requests.into_iter().chain([("POST /v3/watch", "{}")]) {
        assert!(ask_etcd(&etcd, line, body).expect(503).text().contains(REASON), "{line}");
    }
    ask_etcd(&etcd, "POST /v3/cluster/member/list", "{}").expect(200);

    restore(&fleet.voters[0], &backup).expect(200);
    agent.until_ready();
    assert_eq!(get(&agent.socket, "/v1/kv/k").text(), "v");
    for (line, body) in requests {
        ask_etcd(&etcd, line, body).expect(200);
    }
}

fn run_job(socket: &Path, trace: &Path) -> Process {
    Process::spawn(
        quorumctl(socket)
            .args(["once", "job", "--calendar", "0 0 1 1 *", "--", "touch"])
            .arg(trace),
    )
}

#[test]
#[ignore = "slow"]
fn a_recovery_keeps_the_wait_and_a_finished_job_does_not_run_again() {
    let mut fleet = Fleet::start(2);
    let trace = fleet.file("ran");
    crate::locks::once::introduce(&fleet.voters[0].socket, "job");
    run_job(&fleet.voters[0].socket, &trace).until_ended();
    fs::remove_file(&trace).unwrap();
    let backup = fleet.save_and_lose_all();
    (0..2).for_each(|voter| fleet.run_to(voter, "restore"));
    expect_wait(&fleet.voters[0]);

    fleet.voters.iter_mut().for_each(Node::kill);
    let recover = ["recover", "--force-new-cluster", "--yes", "--config"];
    expect(0, quorumd().args(recover).arg(&fleet.voters[0].config));
    fleet.run(0);
    let node = &fleet.voters[0];
    expect_wait(node);

    let mut job = run_job(&node.socket, &trace);
    assert!(expect_ctl(&node.socket, 5, "status --wait 1s").contains(REASON));
    restore(node, &backup).expect(200);
    job.until_ended();
    assert!(!trace.exists());
}

#[test]
#[ignore = "slow"]
fn without_a_backup_empty_voters_begin_again_with_auto() {
    let mut fleet = Fleet::prepare(1);
    fleet.run_to(0, "restore");
    expect_wait(&fleet.voters[0]);
    let advice = until_doctor_says(&fleet.voters[0], "Without a backup");
    assert!(advice.contains("first check that the voters' volumes are mounted"), "{advice}");

    lose_volume(&mut fleet.voters[0]);
    fleet.run_all();
    fleet.voters[0].get("/v1/kv/k").expect(404);
}
