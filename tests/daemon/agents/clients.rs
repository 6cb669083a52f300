//! Tests what the libraries and `quorumctl` do only behind an agent.

use std::fs;
use std::process::Command;
use std::time::Duration;

use quorumd::client::{
    AcquireOptions, BarrierOptions, Bind, CampaignOptions, Client, Code, GrantLeaseRequest, HexId,
    ReadOptions, WriteOptions,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::api::python;
use crate::manual::group::{Group, run};
use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::{Options, expect_ctl, has, quorumctl, repository, wait_until};
use crate::support::http::{get, post};
use crate::support::started::{ask_until, until};

/// The least rights for names below `shop/`.
const SHOP: &str = "read: 'shop/*', write: 'shop/*', lock: 'shop/*', campaign: 'shop/*'";
/// A command that reports its start and its end.
const WORK: [&str; 4] =
    ["--", "sh", "-c", "trap 'echo stopped; exit' TERM; echo started; sleep 600 & wait"];

fn one_member(rights: &str) -> (AgentCluster, Agent) {
    let options = Options { size: Some(1), ..Options::default() };
    let members = AgentCluster::with(&options, &[("shop", rights)]);
    let agent = members.agent("shop", "pod");
    (members, agent)
}

fn start(agent: &Agent, line: &str, more: &[&str]) -> Group {
    Group::start(quorumctl(&agent.socket).args(line.split(' ')).args(more))
}

fn python_with(agent: &Agent, script: &str) -> Command {
    let mut python = python::interpreter();
    python.args(["-uc", script]).env("QUORUMD_SOCKET", &agent.socket);
    python
}

#[track_caller]
fn until_said(group: &Group, text: &str) {
    wait_until(&format!("the program says {text:?}"), || group.said().find(text));
}

/// Returns the command line of `files` that renders `shop/color` beside the agent's socket.
fn files_line(agent: &Agent, more: &str) -> String {
    let home = agent.socket.parent().unwrap().display();
    let config = format!(
        "state_directory: {home}/state\nfiles_directories: [{home}/out]\nfiles:\n  \
         color: {{path: {home}/out/color, key: shop/color}}\n  \
         all: {{path: {home}/out/all, prefix: shop/, format: json}}\n{more}"
    );
    for folder in ["state", "out"] {
        fs::create_dir_all(format!("{home}/{folder}")).unwrap();
    }
    fs::write(format!("{home}/files.yaml"), config).unwrap();
    format!("files --config {home}/files.yaml")
}

fn rendered_color(agent: &Agent) -> String {
    fs::read_to_string(agent.socket.with_file_name("out/color")).unwrap_or_default()
}

#[test]
fn rust_client_renews_what_it_would_bind() {
    let (_members, agent) = one_member(ALL);
    let runtime = Runtime::new().unwrap();
    // Each new client finds the agent by another request.
    let client = || Client::new(&agent.socket);

    let options = AcquireOptions { ttl: Some(Duration::from_secs(15)), ..Default::default() };
    let hold = runtime.block_on(client().lock("l", &options)).unwrap();
    let mut waiter = runtime.block_on(client().acquire("l", &options)).unwrap();

    // Nothing polls the waiter meanwhile.
    let deadline = |lease: HexId| {
        runtime.block_on(client().lease(lease, &ReadOptions::default())).unwrap().valid_until
    };
    let leases = [hold.lease(), runtime.block_on(waiter.lease()).unwrap()];
    for (lease, first) in leases.map(|lease| (lease, deadline(lease))) {
        let later = first + Duration::from_secs(1);
        until("the lease is renewed", || deadline(lease) > later);
    }

    runtime.block_on(async {
        assert_eq!(client().first_locks(9).await.unwrap().locks.len(), 1);
        drop(hold);
        waiter.held().await.unwrap().release().await.unwrap();
        client().wait_at_barrier("b", 1, &BarrierOptions::default()).await.unwrap();

        let bound = GrantLeaseRequest { bind: Some(Bind::Process), ..Default::default() };
        let error = client().grant_lease(&bound, &WriteOptions::default()).await.unwrap_err();
        assert_eq!(error.code(), Some(Code::InvalidRequest), "{error}");
    });

    // A lost leadership takes its lease along, although the guard is kept.
    let options = CampaignOptions { ttl: Some(Duration::from_secs(300)), ..Default::default() };
    let leader = runtime.block_on(client().lead("e", &options)).unwrap();
    runtime.block_on(client().resign("e", leader.token(), &WriteOptions::default())).unwrap();
    until("no lease is left", || runtime.block_on(client().leases()).unwrap().leases.is_empty());
}

#[test]
#[ignore = "slow"]
fn python_client_renews_what_it_would_bind() {
    const SCRIPT: &str = r#"
import os, time, unittest
from quorumd import Client, Invalid, Problem
raises = unittest.TestCase().assertRaisesRegex
hold, waiter = Client().lock("l", ttl=15), Client().acquire("l", ttl=15)
with Client().register("k", "v", ttl=15), Client().enter_barrier("b", 2, ttl=15):
    client = Client()
    first = [client.lease(it.lease) for it in Client().first_leases(9).leases]
    assert len(first) == 4, first
    while any(client.lease(it.lease).valid_until < it.valid_until + 1 for it in first):
        time.sleep(0.05)
    Client().wait_at_barrier("b", 2)
raises(Invalid, "outlives_process", hold.run, ["true"])
raises(Problem, "agent", client.grant_lease, bind="process")
raises(Problem, "agent", client.get, "k", consistency="local")
hold.release()
waiter.held().release()
while len(os.listdir("/proc/self/task")) > 1:
    time.sleep(0.05)
client.lead("e", ttl=300)
os.execlp("echo", "echo", "done")
"#;
    if python::is_installed() {
        let (_members, agent) = one_member(ALL);
        let program = Group::start(&mut python_with(&agent, SCRIPT));
        until_said(&program, "done");
        until("no lease is left", || {
            get(&agent.socket, "/v1/leases").json()["leases"] == json!([])
        });
    }
}

#[test]
#[ignore = "slow"]
fn commands_need_only_the_rights_for_their_names() {
    let (members, agent) = one_member(SHOP);
    let ctl = |line: &str| expect_ctl(&agent.socket, 0, line);

    ctl("put shop/color blue");
    for line in ["get shop/color", "list --prefix shop/", "log shop/color"] {
        assert!(ctl(line).contains("blue"), "{line}");
    }
    assert!(ctl("status --wait").contains("pod@shop, agent, ready"));
    assert_eq!(ctl("lock shop/l -- echo works"), "works\n");
    assert_eq!(ctl("elect shop/e -- echo works"), "works\n");
    assert!(ctl("barrier shop/b --count 1").contains("ready"));

    let published = agent.socket.with_file_name("in");
    fs::create_dir(&published).unwrap();
    fs::write(published.join("port"), "80").unwrap();
    let publish = "publish:\n  own: {directory: in, prefix: 'shop/{node}/'}\n";
    ctl(&(files_line(&agent, publish) + " --once"));
    assert_eq!(ctl("get shop/pod@shop/port").trim(), "80");

    if has(&["bash", "curl", "jq", "setpriv"]) {
        let mut shell = Command::new("bash");
        shell.arg(repository("examples/lock_with_curl.sh")).args(["shop/l", "echo", "works"]);
        assert_eq!(run(shell.env("QUORUMD_SOCKET", &agent.socket)), "works\n");
    }

    let metrics = members.cluster.nodes[0].get("/metrics").text();
    assert_eq!(metrics.lines().find(|line| line.contains("\"403\"")), None);
}

#[test]
fn files_are_rendered_with_the_right_to_read_alone() {
    let (members, agent) = one_member("read: shop/color");
    members.cluster.nodes[0].put("shop/color", "blue");

    // Only the file of the whole prefix fails.
    let said = expect_ctl(&agent.socket, 1, &(files_line(&agent, "") + " --once"));
    assert_eq!(rendered_color(&agent), "blue", "{said}");
}

#[test]
fn the_file_of_a_hundred_keys_needs_no_scan() {
    let (members, agent) = one_member(SHOP);
    let member = &members.cluster.nodes[0];
    let put = |key| json!({"put": {"key": format!("shop/{key}"), "value": ""}});
    let txn = json!({"then": Vec::from_iter((0..100).map(put))});
    post(&member.socket, "/v1/txn", &txn.to_string()).expect(200);

    let _files = start(&agent, &files_line(&agent, ""), &[]);
    let path = agent.socket.with_file_name("out/all");
    for value in ["first", "second"] {
        member.put("shop/7", value);
        wait_until(value, || fs::read_to_string(&path).ok()?.find(value));
    }
    let metrics = member.get("/metrics").text();
    assert_eq!(metrics.lines().find(|line| line.contains("/v1/diff")), None);
}

#[test]
fn commands_for_members_name_the_alternative() {
    let (_members, agent) = one_member(ALL);
    let file = agent.socket.with_file_name("db.yaml");
    fs::write(&file, "units: [db]\n").unwrap();
    let service = format!("service db --config {}", file.display());
    let backup = format!("backup save {}", file.with_file_name("backup").display());

    // A service that is not refused would never exit.
    until_said(&start(&agent, &service, &[]), "quorumctl elect");
    for line in [
        &*service,
        &*backup,
        "reboot begin -- echo rebooted",
        "status --cluster",
        "members",
        "services",
        "agents",
        "doctor",
        "top",
        "drain n1",
        "move db",
        "pause db",
        "resume db",
        "unmanage db",
        "reload",
        "token list",
    ] {
        let said = expect_ctl(&agent.socket, 2, line);
        assert!(said.contains("on a member") && said.lines().count() == 1, "{line}: {said}");
    }
    expect_ctl(&agent.socket, 0, &format!("{service} --check"));
}

#[test]
#[ignore = "slow"]
fn a_pause_stops_what_only_agents_run() {
    let (members, agent) = one_member(SHOP);
    let operator = |line: String| expect_ctl(members.cluster.socket(0), 0, &line);

    for (line, name) in [
        ("elect shop/a --ttl 1m", "shop/a"),
        ("elect shop/b --ttl 1m", "election/shop/b"),
        ("lock shop/c --ttl 1m --restart", "shop/c"),
    ] {
        let supervisor = start(&agent, line, &WORK);
        until_said(&supervisor, "started");
        assert!(operator(format!("pause {name}")).contains("runs on no host"));
        assert!(supervisor.said().contains("stopped"));
        until_said(&supervisor, "waiting; ");

        operator(format!("resume {name}"));
        until("the work starts again", || supervisor.said().matches("started").count() == 2);
    }

    let step = || post(&agent.socket, "/v1/lead/shop/d?for=1s&id=1", "");
    step().expect(200);
    operator("pause shop/d".to_owned());
    step().expect(409);
    operator("resume shop/d".to_owned());
    step().expect(200);
}

const PYTHON_HOLDER: &str = r#"
import quorumd
client = quorumd.Client(retry_for=60)
with client.lock("shop/python", ttl=60) as hold, client.watch("shop/color") as watch:
    print("started")
    for message in watch:
        hold.check()
        for event in getattr(message, "events", []):
            print(event.value.decode())
"#;

/// Each member fails in turn, so the agent's member is among them whichever it chooses.
fn callers_outlast(fault: Signal) {
    let mut members = AgentCluster::start(&[("shop", SHOP)]);
    let agent = members.agent("shop", "pod");
    let put = |color: &str| {
        expect_ctl(&agent.socket, 0, &format!("put shop/color {color} --retry-for 1m"));
    };
    put("started");

    let mut holder = start(&agent, "lock shop/l --ttl 1m", &WORK);
    until_said(&holder, "started");
    let waiter = start(&agent, "lock shop/l --ttl 1m", &WORK);
    until_said(&waiter, "waiting");
    let leader = start(&agent, "elect shop/e --ttl 1m", &WORK);
    let _files = start(&agent, &files_line(&agent, ""), &[]);
    let mut watchers = vec![start(&agent, "watch shop/color --initial", &[])];
    if python::is_installed() {
        watchers.push(Group::start(&mut python_with(&agent, PYTHON_HOLDER)));
    }
    watchers.iter().chain([&leader]).for_each(|it| until_said(it, "started"));

    let tokens = || {
        let view = |path: &str| -> Value {
            serde_json::from_str(&ask_until(&agent.socket, "GET", path, "").body).unwrap()
        };
        let lock = |name| view(&format!("/v1/locks/shop/{name}"))["holders"][0]["token"].clone();
        [lock("l"), lock("python"), view("/v1/elections/shop/e")["leader"]["token"].clone()]
    };
    let before = tokens();

    for node in 0..3 {
        members.cluster.nodes[node].signal(fault);
        put(&format!("first-{node}"));
        let last = format!("second-{node}");
        put(&last);
        watchers.iter().for_each(|it| until_said(it, &last));
        until("the file is rendered", || rendered_color(&agent) == last);

        if fault == Signal::STOP {
            members.cluster.nodes[node].signal(Signal::CONT);
        } else {
            members.cluster.nodes[node].until_ended();
            members.cluster.restart_node(node);
        }
        members.cluster.nodes[node].until_readable();
    }

    assert_eq!(tokens(), before);
    for said in watchers.iter().map(Group::said) {
        assert_eq!(["first-", "second-"].map(|it| said.matches(it).count()), [3, 3], "{said}");
    }
    assert!(!leader.said().contains("stopped") && !waiter.said().contains("started"));

    // Nothing waits on a connection to a former member.
    holder.terminate();
    until_said(&waiter, "started");
    expect_ctl(members.cluster.socket(0), 0, "pause shop/e");
    until_said(&leader, "stopped");
}

#[test]
#[ignore = "slow"]
fn callers_keep_tokens_and_miss_no_change_when_members_are_killed() {
    callers_outlast(Signal::KILL);
}

#[test]
#[ignore = "slow"]
fn callers_keep_tokens_and_miss_no_change_when_members_hang() {
    callers_outlast(Signal::STOP);
}

#[test]
#[ignore = "slow"]
fn a_former_member_does_not_judge_a_holder_by_its_old_deadline() {
    let members = AgentCluster::start(&[("shop", ALL)]);
    let [former, current] = [0, 1].map(|node| members.connect(node, "shop"));
    let lease = former.ask("POST /v1/leases", &[], r#"{"ttl":"6s"}"#).json()["lease"].clone();
    let path = format!("/v1/leases/{}", lease.as_str().unwrap());
    until("the former member misses the renewals", || {
        current.ask(&format!("POST {path}/keepalive"), &[], "").expect(200);
        former.get(&path).json()["valid_for_ms"].as_u64().unwrap() < 2_500
    });

    let accept = [("accept", "application/x-ndjson")];
    let body = json!({ "lease": lease }).to_string();
    let mut stream = former.send("POST /v1/locks/l", &accept, &body).unwrap();
    let first: Value = serde_json::from_slice(&former.next(&mut stream).unwrap()).unwrap();
    assert_eq!(first["state"], "held", "{first}");
}

/// The caller may have seen newer values through another member.
#[test]
fn a_watch_does_not_begin_with_a_snapshot_that_may_be_old() {
    let mut members = AgentCluster::start(&[("shop", ALL)]);
    let direct = members.connect(0, "shop");
    members.cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    let watch = direct.send("GET /v1/watch?key=k&initial=true&timeout=100ms", &[], "").unwrap();
    assert!(watch.status().is_server_error(), "{}", watch.status());
}

#[test]
fn a_caller_with_narrow_rights_undoes_no_part_of_a_deletion_that_it_cannot_see() {
    let (members, agent) = one_member(SHOP);
    let member = members.cluster.socket(0);
    for (folder, count) in [("all", 999), ("shop", 2)] {
        let put = |key| json!({"put": {"key": format!("{folder}/{key}"), "value": ""}});
        let txn = json!({"then": Value::from_iter((0..count).map(put))});
        post(member, "/v1/txn", &txn.to_string()).expect(200);
    }
    expect_ctl(member, 0, "delete --prefix= --all");
    assert!(expect_ctl(&agent.socket, 4, "undo --prefix shop/").contains("--to"));

    // The caller's own commands cannot be that wide, and parts are in the order of their keys.
    for (socket, keys) in [(&*agent.socket, ["a", "b"]), (member, ["d", "c"])] {
        keys.iter().for_each(|key| drop(expect_ctl(socket, 0, &format!("put shop/{key} 1"))));
        let report = expect_ctl(&agent.socket, 0, "undo --prefix shop/");
        assert!(report.starts_with(&format!("delete shop/{}\n", keys[1])), "{report}");
    }
    assert!(!members.cluster.nodes[0].log().contains("refused a request"));
}

#[test]
fn a_caller_who_may_only_write_puts_a_key_without_a_warning() {
    let (members, agent) = one_member("write: 'shop/*'");
    expect_ctl(&agent.socket, 0, "put shop/a 1");
    assert_eq!(get(members.cluster.socket(0), "/v1/kv/shop/a").text(), "1");
    assert!(!members.cluster.nodes[0].log().contains("refused a request"));
    expect_ctl(&agent.socket, 1, "put other 1");
    members.cluster.nodes[0].until_logged("refused a request");
}
