//! Compares the API of etcd with etcd itself, and tries etcd's own client while nodes are killed.
//!
//! `etcd_calls.txt` has calls of the JSON gateway, each with the response of etcd 3.5:
//!
//! ```text
//! kv/range {"key":"a"}
//! 200 {"count":"1",...}
//! 3.4 200 {...}            only if etcd 3.4 responds differently
//! quorumd 200 {...}        only if quorumd responds differently: docs/reference/etcd.md says why
//! ```
//!
//! If `etcd` is installed, the test also checks that etcd still gives these responses.
//! `UPDATE_GOLDENFILES=1 cargo test --test daemon etcd::` writes all responses again.

mod bursts;
mod concurrency;
mod differential;
mod gateway;
mod generated;
mod grants;
pub mod grpc;
mod members;
mod operators;
mod sizes;
mod streams;
mod takeover;

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustix::process::Signal;
use serde_json::{Map, Value};

use crate::support::harness::{Port, has, repository, test_directory};
use crate::support::started::{Dev, Started, ask_until, runs, signal_process, start, until};

const CALLS: &str = "tests/daemon/api/etcd_calls.txt";

/// Fields with bytes. They are text in the file of calls.
const BYTES: [&str; 4] = ["key", "keys", "range_end", "value"];
/// Fields that differ in each run.
const VOLATILE: [&str; 3] = ["cluster_id", "member_id", "raft_term"];

/// A server with the JSON gateway of etcd.
struct Server {
    url: String,
    /// The id of the lease that was granted last: `$lease` in the file.
    lease: String,
}

impl Server {
    fn new(url: String) -> Self {
        Self { url, lease: String::new() }
    }

    /// Sends a call, and returns the status and the response as the file shows them.
    fn call(&mut self, path: &str, body: &str) -> String {
        let body = body.replace("$lease", &self.lease);
        let body = convert(serde_json::from_str(&body).unwrap(), &|text| STANDARD.encode(text));
        let mut command = Command::new("curl");
        command.args(["-sS", "--max-time", "60", "-w", "\n%{http_code}", "-d", "@-"]);
        command.arg(format!("{}/v3/{path}", self.url)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut curl = command.spawn().unwrap();
        curl.stdin.take().unwrap().write_all(body.to_string().as_bytes()).unwrap();
        let output = curl.wait_with_output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let (answer, status) = text.rsplit_once('\n').unwrap();
        let Ok(mut answer) = serde_json::from_str::<Value>(answer) else {
            return format!("{status} {}", answer.trim());
        };
        if path == "lease/grant" && status == "200" {
            self.lease = answer["ID"].as_str().unwrap().to_owned();
        }
        if path.ends_with("timetolive") && answer["TTL"] != "-1" {
            // The time that is left depends on how fast the test runs.
            answer["TTL"] = Value::from("left");
        }
        let plain = |text: &str| String::from_utf8(STANDARD.decode(text).unwrap()).unwrap();
        let mut answer = convert(answer, &plain).to_string();
        if !self.lease.is_empty() {
            let hex = format!("{:x}", self.lease.parse::<i64>().unwrap());
            answer = answer.replace(&self.lease, "$lease").replace(&hex, "$hex");
        }
        format!("{status} {answer}")
    }

    /// Sends a call that must succeed.
    fn ok(&mut self, path: &str, body: Value) -> Value {
        let answer = self.call(path, &body.to_string());
        let json = answer.strip_prefix("200 ").unwrap_or_else(|| panic!("{path}: {answer}"));
        serde_json::from_str(json).unwrap()
    }
}

/// Converts the fields with bytes, and removes the volatile ones.
fn convert(value: Value, bytes: &dyn Fn(&str) -> String) -> Value {
    let is_bytes = |name: &str| BYTES.contains(&name.to_lowercase().as_str());
    match value {
        Value::Array(list) => list.into_iter().map(|value| convert(value, bytes)).collect(),
        Value::Object(map) => {
            let kept = map.into_iter().filter(|(name, _)| !VOLATILE.contains(&name.as_str()));
            let field = |(name, value): (String, Value)| {
                let value = match value {
                    Value::String(text) if is_bytes(&name) => Value::from(bytes(&text)),
                    Value::Array(list) if name == "keys" => {
                        list.iter().map(|key| Value::from(bytes(key.as_str().unwrap()))).collect()
                    }
                    value => convert(value, bytes),
                };
                (name, value)
            };
            Value::Object(kept.map(field).collect::<Map<_, _>>())
        }
        value => value,
    }
}

/// Starts etcd, if it is installed.
fn start_etcd(directory: &std::path::Path) -> Option<(Started, Server)> {
    if !has(&["etcd"]) {
        return None;
    }
    let (client, peer) = (Port::reserve(), Port::reserve());
    let (client, peer) = (format!("http://{}", client.address), format!("http://{}", peer.address));
    let output = directory.join("etcd.out");
    let log = fs::File::create(&output).unwrap();
    let child = Command::new("etcd")
        .arg("--data-dir")
        .arg(directory.join("etcd"))
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &format!("default={peer}"), "--log-level", "error"])
        .arg("--unsafe-no-fsync")
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    let started = Started::of(child, &output);
    let health = format!("{client}/health");
    until("etcd is ready", || {
        let output = Command::new("curl").args(["-sS", &health]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("true")
    });
    Some((started, Server::new(client)))
}

/// Runs a test on etcd, if it is installed, and then on quorumd.
fn on_both(test: impl Fn(&mut Server)) {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    if let Some((_process, mut etcd)) = start_etcd(directory.path()) {
        test(&mut etcd);
        eprintln!("etcd has passed");
    }
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    test(&mut Server::new(dev.etcd(0)));
}

#[test]
#[ignore = "slow"]
fn answers_are_those_of_etcd() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let mut ours = Server::new(dev.etcd(0));
    let mut etcd = start_etcd(directory.path());
    let file = repository(CALLS);
    let text = fs::read_to_string(&file).unwrap();
    let update = std::env::var_os("UPDATE_GOLDENFILES").is_some();
    let mut written = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let Some((path, body)) = line.split_once(' ').filter(|_| !line.starts_with('#')) else {
            writeln!(written, "{line}").unwrap();
            continue;
        };
        let expected = lines.next_if(|line| !line.is_empty()).unwrap_or_default();
        let older = lines.next_if(|line| line.starts_with("3.4 "));
        let known = lines.next_if(|line| line.starts_with("quorumd "));
        let answer = ours.call(path, body);
        let theirs = etcd.as_mut().map(|(_, etcd)| etcd.call(path, body)).map(|theirs| {
            let is_older = older.is_some_and(|older| older.trim_start_matches("3.4 ") == theirs);
            if is_older { expected.to_owned() } else { theirs }
        });
        if !update {
            assert_eq!(theirs.as_deref().unwrap_or(expected), expected, "etcd: {line}");
            let known = known.map_or(expected, |known| known.trim_start_matches("quorumd "));
            assert_eq!(answer, known, "quorumd: {line}");
            continue;
        }
        let theirs = theirs.expect("the answers of etcd are needed to write the file");
        writeln!(written, "{line}\n{theirs}").unwrap();
        if let Some(older) = older {
            writeln!(written, "{older}").unwrap();
        }
        if answer != theirs {
            writeln!(written, "quorumd {answer}").unwrap();
        }
    }
    if update {
        fs::write(file, written).unwrap();
    }
}

/// Starts etcd's client, with its output in a file.
fn etcdctl(endpoint: &str, arguments: &[&str], output: &std::path::Path) -> Started {
    let file = fs::File::create(output).unwrap();
    let child = Command::new("etcdctl")
        .args(["--endpoints", endpoint])
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(file)
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    Started::of(child, output)
}

/// A client holds a lock and watches keys through one daemon. The other nodes are killed in turn,
/// and then this daemon is stopped. The client keeps its lock, and misses no event.
#[test]
fn a_client_of_etcd_notices_no_killed_node() {
    if !has(&["etcdctl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &[]);
    let path = |name: &str| directory.path().join(name);
    let endpoint = dev.etcd(0);
    let watch = etcdctl(&endpoint, &["watch", "--prefix", "w/"], &path("watch"));
    let held = etcdctl(&endpoint, &["lock", "busy", "--ttl", "60", "sleep", "1000"], &path("lock"));
    let mut again = Vec::new();
    let mut expected = String::new();
    let mut write = |writer: usize, text: &str| {
        ask_until(&dev.socket(writer), "PUT", &format!("/v1/kv/w/{text}"), text);
        write!(expected, "PUT\nw/{text}\n{text}\n").unwrap();
        expected.clone()
    };
    // The watch may begin after the first writes.
    until("the watch has begun", || {
        ask_until(&dev.socket(0), "PUT", "/v1/kv/w/begin", "begin");
        watch.said().contains("begin")
    });
    let begun = watch.said();
    for victim in [1, 2, 0] {
        let signal = if victim == 0 { Signal::TERM } else { Signal::KILL };
        signal_process(dev.pid(victim), signal);
        until("the node has ended", || !runs(dev.pid(victim)));
        let all = write((victim + 1) % 3, &format!("without-{victim}"));
        let output = path(&format!("again-{victim}"));
        again.push(start(&["run", "--config", &dev.config(victim)], &output));
        ask_until(&dev.socket(victim), "GET", "/readyz", "");
        until("the watch has the write", || watch.said().ends_with(&all));
    }
    let events = watch.said();
    let count = |text: &str| events.matches(text).count();
    assert_eq!((count("PUT\nw/without"), events.starts_with(&begun)), (3, true), "{events}");
    let list = ask_until(&dev.socket(1), "GET", "/v1/kv?prefix=busy/", "");
    assert!(list.body.contains("\"count\":1"), "the lock was lost: {}", list.body);
    drop(held);
}
