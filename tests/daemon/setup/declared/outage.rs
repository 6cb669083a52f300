//! Compares what users see after a short outage and after a long one, whose numbers jump.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::{ctl, expect, lose_volume};
use crate::ctl::files::{configure, once};
use crate::support::agents::{ALL, Agent};
use crate::support::clock;
use crate::support::harness::{
    Node, Port, Process, expect_ctl, has, quorumctl, quorumd, test_directory, wait_until,
};
use crate::support::http::{Answer, Stream, ask, post};

/// A declared voter that publishes its directory `drop`, and an agent.
struct Site {
    agent: Agent,
    node: Node,
    etcd: Port,
    _agents: Port,
    _directory: TempDir,
}

impl Site {
    fn start() -> Self {
        let directory = test_directory();
        let (home, agents, etcd) = (directory.path(), Port::reserve(), Port::reserve());
        let run = |line: &str| expect(0, quorumd().current_dir(home).args(line.split(' ')));
        run("secret secret");
        let key =
            run(&format!("agent-token token --members {} --secret-file secret", agents.address));

        let mut node = Node::new("q1", home);
        node.config = home.join("q.yaml");
        let config = format!(
            "name: q1\nvoters: ['q1={}']\nsecret_file: secret\ndata_dir: data\n\
             bootstrap: auto\n\
             socket: {{path: s}}\netcd: {{listen: '{}'}}\n\
             agents: {{listen: '{}', rules: {{shop: {{keys: ['{}'], {ALL}}}}}}}\n",
            node.port.address,
            etcd.address,
            agents.address,
            key.trim()
        );
        fs::write(&node.config, config).unwrap();
        node.run();
        node.until_ready();

        fs::create_dir(home.join("drop")).unwrap();
        configure(&node, "publish: {drop: {directory: drop, prefix: in/, on_conflict: key_wins}}");
        fs::create_dir(home.join("pod")).unwrap();
        let arguments = vec!["--name=pod".to_owned()];
        let mut agent = Agent {
            socket: home.join("pod/s"),
            token: home.join("token"),
            arguments,
            process: None,
        };
        agent.restart();
        Self { agent, node, etcd, _agents: agents, _directory: directory }
    }

    fn power_off(&mut self) {
        wait_until("the voter records its leader", || {
            fs::read(self.node.data.join("last_contact")).ok().filter(|it| !it.is_empty())
        });
        self.node.kill();
    }

    fn power_on(&mut self, offset: &str) {
        let mut command = quorumd();
        command.args(["run", "--config"]).arg(&self.node.config);
        clock::shift(&mut command, offset);
        self.node.spawn(command);
        self.node.until_ready();
        self.agent.until_ready();
    }

    /// Writes files, or removes those without content, and publishes the directory.
    fn publish(&self, files: &[(&str, &str)]) -> String {
        for (name, content) in files {
            let path = self.node.home.join("drop").join(name);
            if content.is_empty() {
                fs::remove_file(path).unwrap();
            } else {
                fs::write(path, content).unwrap();
            }
        }
        let (status, said) = once(&self.node);
        assert_eq!(status, 0, "{said}");

        let list = self.node.get("/v1/kv?prefix=in/").json();
        let keys = list["keys"].as_array().unwrap().iter();
        Vec::from_iter(keys.map(|it| format!("{}={}", it["key"], it["value"])))
            .join(" ")
            .replace('"', "")
    }

    fn revision(&self) -> u64 {
        self.node.get("/v1/kv?prefix=-").expect(200).number("quorumd-revision")
    }

    fn elections(&self) -> [(&Path, &str); 2] {
        [(&self.node.socket, "local"), (&self.agent.socket, "remote")]
    }
}

fn step((socket, name): (&Path, &str), id: &str) -> Answer {
    post(socket, &format!("/v1/lead/{name}?for=10m&id={id}&value={id}"), "")
}

/// Returns what users see after two outages, without numbers.
fn seen_after(offsets: [&str; 2]) -> Vec<String> {
    let mut site = Site::start();
    site.publish(&[("deleted", "a"), ("undone", "a"), ("removed", "a"), ("follows", "a")]);
    site.publish(&[("undone", "b"), ("removed", "")]);
    for line in
        ["del in/deleted", "undo in/undone", "undo in/removed", "put shop/a x", "put app/a good"]
    {
        ctl(&site.node, line);
    }
    let good = site.revision();
    for _ in 0..9 {
        site.node.put("app/a", "bad").expect(200);
    }
    site.node.put("app/new", "bad").expect(201);
    ctl(&site.node, "del --prefix shop/");
    for election in site.elections() {
        step(election, "leader").expect(200);
        step(election, "standby").expect(409);
    }
    for offset in offsets {
        site.power_off();
        site.power_on(offset);
    }

    let mut seen = vec![site.publish(&[("follows", "b")])];
    assert_eq!(seen[0], "in/follows=b in/removed=a in/undone=a");
    for election in site.elections() {
        step(election, "standby").expect(409);
        seen.push(step(election, "leader").expect(200).text());
        step(election, "standby").expect(409);
    }
    for service in site.node.get("/v1/services").json()["services"].as_array().unwrap() {
        seen.extend(
            ["name", "state", "hosts", "note", "history"].map(|it| service[it].to_string()),
        );
    }
    for target in [
        "/v1/log?prefix=app/",
        &format!("/v1/diff?prefix=app/&since={good}"),
        &format!("/v1/kv/shop/a?revision={good}"),
    ] {
        seen.push(site.node.get(target).expect(200).text());
    }
    for line in [
        "undo --prefix shop/",
        &format!("undo --prefix app/ --to {good}"),
        "undo app/a",
        "log --prefix app/",
        "log --prefix in/",
        "log shop/a",
    ] {
        seen.push(expect(0, quorumctl(&site.node.socket).args(line.split(' '))));
    }
    seen.iter().map(|text| text.replace(|it: char| it.is_ascii_digit() || it == ' ', "")).collect()
}

#[test]
#[ignore = "slow"]
fn a_long_outage_changes_only_numbers() {
    if has(&["faketime"]) {
        assert_eq!(seen_after(["+1m", "+2m"]), seen_after(["+8h", "+16h"]));
    }
}

#[test]
fn nothing_reads_or_watches_across_the_gap() {
    if !has(&["faketime", "etcdctl"]) {
        return;
    }
    let mut site = Site::start();
    site.node.put("k", "v").expect(201);
    site.node.put("other", "v").expect(201);
    let before = site.revision();
    site.power_off();
    site.power_on("+8h");

    let node = &site.node;
    let skipped = before + 1_000;
    for target in [
        "kv/k?revision",
        "kv?prefix=&revision",
        "log/k?revision",
        "log?prefix=&revision",
        "diff?prefix=&since",
    ] {
        node.get(&format!("/v1/{target}={before}")).expect(200);
        assert!(node.get(&format!("/v1/{target}={skipped}")).expect(410).text().contains("jumped"));
    }
    post(&node.socket, "/v1/compact", &format!(r#"{{"revision":{skipped}}}"#)).expect(410);
    assert!(expect_ctl(&node.socket, 1, &format!("undo k --to {skipped}")).contains("jumped"));

    for old in [before, skipped] {
        node.get(&format!("/v1/watch?key=k&from={old}")).expect(410);
        node.get(&format!("/v1/kv/k?wait_after={old}&timeout=5m")).expect(200);
        node.get(&format!("/v1/kv?prefix=k&wait_after={old}&timeout=5m")).expect(200);
        let id = [("Last-Event-ID", &*old.to_string())];
        let watch = Stream::open(&node.socket, "GET /v1/watch?key=k&initial=true", &id, b"");
        assert_eq!(watch.next()["type"], "resync");

        let line = format!("--endpoints={} watch other --rev={old}", site.etcd.address);
        let mut etcdctl = Process::spawn(Command::new("etcdctl").args(line.split(' ')));
        assert_eq!(etcdctl.until_ended().code(), Some(5), "the server cancels the watch");
    }
}

#[test]
#[ignore = "slow"]
fn others_wait_for_an_inherited_step_until_its_leader_calls() {
    if !has(&["faketime"]) {
        return;
    }
    let mut site = Site::start();
    for election in site.elections() {
        step(election, "leader").expect(200);
    }
    site.power_off();
    site.power_on("+8h");
    let node = &site.node;
    let list = node.get("/v1/services").json();
    for service in [&list["services"][0], &list["services"][1]] {
        assert_eq!(service["state"], "stopping");
        assert!(service["note"].to_string().contains("it led before the outage"), "{service}");
        assert!(service["note"].to_string().contains("unless its host has rebooted"), "{service}");
    }

    let file = node.home.join("its-token");
    let work = ["elect", "local", "--", "sh", "-c", "printf $QUORUMD_TOKEN >$0"];
    let _supervisor = Process::spawn(quorumctl(&node.socket).args(work).arg(&file));
    wait_until("it waits", || {
        node.get("/v1/elections/local").json()["candidates"][0]["token"].as_u64()
    });

    let jumped = site.revision();
    let tokens = site.elections().map(|it| step(it, "leader").expect(200).json()["token"].as_u64());
    assert!(tokens.iter().all(|token| *token > Some(jumped)));
    assert!(!ctl(node, "services").contains("outage") && !file.exists());

    ask(&node.socket, "DELETE /v1/lead/local?id=leader", &[], b"").expect(200);
    let next: u64 =
        wait_until("the supervisor leads", || fs::read_to_string(&file).ok()?.parse().ok());
    assert!(Some(next) > tokens[0]);
}

#[test]
#[ignore = "slow"]
fn a_publisher_repeats_only_the_writes_that_a_restored_volume_has_lost() {
    if !has(&["faketime"]) {
        return;
    }
    let mut site = Site::start();
    site.publish(&[("changed", "a"), ("removed", "a"), ("deleted", "a")]);
    ctl(&site.node, "del in/deleted");
    site.power_off();
    let snapshot = site.node.home.join("snapshot");
    expect(0, Command::new("cp").arg("-a").arg(&site.node.data).arg(&snapshot));

    site.power_on("+1m");
    let published = site.publish(&[("changed", "b"), ("removed", ""), ("new", "b")]);
    assert_eq!(published, "in/changed=b in/new=b");
    lose_volume(&mut site.node);
    fs::rename(snapshot, &site.node.data).unwrap();
    site.power_on("+8h");
    assert_eq!(site.publish(&[]), published);
}
