//! Sends the same random requests to etcd and to quorumd, and demands the same responses.
//!
//! Whatever this file or `generated.rs` leaves out is a difference in `docs/reference/etcd.md`, or
//! depends on the time. `PROPTEST_RNG_SEED` chooses the requests.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorumd_base::Rng;
use quorumd_support::os::random_u64;
use serde_json::{Value, json};

use super::generated::{Generator, KEYS, LEASES};
use super::{convert, start_etcd};
use crate::support::harness::{has, test_directory};
use crate::support::started::{DEADLINE, Dev};

const REQUESTS: usize = 1_000;

/// The response to a request to the JSON gateway.
struct Response(BufReader<TcpStream>);

impl Response {
    /// Sends a request. In HTTP/1.0, the messages of a stream are plain lines.
    fn to(url: &str, path: &str, body: &Value) -> Self {
        let mut socket = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let body = convert(body.clone(), &|text| STANDARD.encode(text)).to_string();
        let head = format!("POST /v3/{path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
        socket.write_all((head + &body).as_bytes()).unwrap();
        Self(BufReader::new(socket))
    }

    fn next_message(&mut self) -> Value {
        let mut lines = (&mut self.0).lines().map(|line| line.expect("a message arrives"));
        let line = lines.find(|line| line.starts_with('{')).expect("the response has a message");
        let mut message = readable(serde_json::from_str(&line).unwrap());
        message.get_mut("result").map(Value::take).unwrap_or(message)
    }

    /// Returns the only message, without what may differ.
    fn comparable(mut self, path: &str) -> Value {
        let mut response = self.next_message();
        // Only older gateways repeat the field `message` there.
        response.as_object_mut().unwrap().remove("error");
        if path == "lease/timetolive" && number(&response["TTL"]) > 0 {
            response["TTL"] = "some".into();
        }
        // Difference "order" in etcd.md.
        for name in ["keys", "leases"] {
            if let Some(Value::Array(list)) = response.get_mut(name) {
                list.sort_by_key(Value::to_string);
            }
        }
        if path == "lease/leases" {
            let all = response["leases"].as_array().into_iter().flatten();
            let lasting = all.filter(|lease| LEASES.contains(&number(&lease["ID"])));
            response["leases"] = lasting.cloned().collect();
        }
        clear_nested_headers(&mut response);
        response
    }

    /// Returns the events up to a revision, however they are divided into messages.
    fn events_until(&mut self, last: i64) -> Vec<Value> {
        let mut events = Vec::new();
        while events.last().is_none_or(|event| revision_of(event) < last) {
            let message = self.next_message();
            let more = message["events"].as_array().unwrap_or_else(|| panic!("{message}"));
            events.extend(more.iter().cloned());
        }
        events
    }
}

fn readable(response: Value) -> Value {
    convert(response, &|text| String::from_utf8(STANDARD.decode(text).unwrap()).unwrap())
}

/// Reads a number of a response, which is a text and is left out if it is zero.
fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

fn revision_of(event: &Value) -> i64 {
    number(&event["kv"]["mod_revision"])
}

/// Difference "headers" in etcd.md.
fn clear_nested_headers(response: &mut Value) {
    let Some(Value::Array(responses)) = response.get_mut("responses") else { return };
    for nested in responses.iter_mut().filter_map(|it| it.get_mut("response_txn")) {
        nested["header"] = json!({});
        clear_nested_headers(nested);
    }
}

/// Returns true if a list has a deletion without an end, or one in a nested transaction. etcd does
/// not always notice that a put has the same key: difference "duplicate keys" in etcd.md.
fn has_unchecked_deletion(txn: &Value, depth: usize) -> bool {
    let lists = ["success", "failure"].map(|name| txn[name].as_array());
    lists.into_iter().flatten().flatten().any(|operation| {
        let deletion = operation.get("request_delete_range");
        deletion.is_some_and(|it| depth > 0 || it["range_end"] == "\0")
            || operation.get("request_txn").is_some_and(|it| has_unchecked_deletion(it, depth + 1))
    })
}

/// A watch that both servers have accepted.
struct OpenWatch {
    request: Value,
    streams: [Response; 2],
}

/// Each pair has etcd first, and quorumd second.
struct Comparison {
    seed: u64,
    urls: [String; 2],
    generator: Generator,
    watches: Vec<OpenWatch>,
}

impl Comparison {
    fn step(&mut self) {
        let (path, request) = self.generator.request();
        match path {
            "watch" => self.open_watch(request),
            "kv/compaction" => {
                // A compaction ends a watch or not, depending on how far the watch has come.
                self.close_watches();
                if self.call(path, &request)["message"].is_null() {
                    self.generator.compacted = request["revision"].as_i64().unwrap();
                }
            }
            _ => drop(self.call(path, &request)),
        }
    }

    fn call(&mut self, path: &str, request: &Value) -> Value {
        let ours = Response::to(&self.urls[1], path, request).comparable(path);
        let is_duplicate = ours["message"] == "etcdserver: duplicate key given in txn request";
        if is_duplicate && has_unchecked_deletion(request, 0) {
            return ours;
        }

        let theirs = Response::to(&self.urls[0], path, request).comparable(path);
        assert_same(&format!("{path} {request}"), [&theirs, &ours]);
        let revision = number(&ours["header"]["revision"]);
        self.generator.revision = self.generator.revision.max(revision);
        ours
    }

    fn open_watch(&mut self, request: Value) {
        let what = format!("watch {request}");
        let mut streams = self.urls.each_ref().map(|url| Response::to(url, "watch", &request));
        let [theirs, ours] = streams.each_mut().map(Response::next_message);
        assert_same(&what, [&theirs, &ours]);
        if ours["canceled"] == true {
            return;
        }

        let request = request["create_request"].clone();
        let start = request["start_revision"].as_i64().unwrap();
        if start != 0 && start < self.generator.compacted {
            // Difference "headers" in etcd.md.
            let [mut theirs, mut ours] = streams.each_mut().map(Response::next_message);
            (theirs["header"], ours["header"]) = (Value::Null, Value::Null);
            assert_same(&what, [&theirs, &ours]);
        } else {
            self.watches.push(OpenWatch { request, streams });
        }
    }

    /// Writes and deletes all keys, so that each watch has a last event, and compares the events.
    fn close_watches(&mut self) {
        let puts = KEYS.map(|key| json!({"request_put": {"key": key}}));
        self.call("kv/txn", &json!({"success": puts}));
        self.call("kv/deleterange", &json!({"key": "\0", "range_end": "\0"}));

        for OpenWatch { request, mut streams } in self.watches.drain(..) {
            let last = self.generator.revision - i64::from(request["filters"][0] == "NODELETE");
            if request["start_revision"].as_i64().unwrap() > last {
                continue;
            }
            let [theirs, ours] = streams.each_mut().map(|stream| {
                // Difference "watches" in etcd.md.
                let events = stream.events_until(last).into_iter();
                events.filter(|event| revision_of(event) != self.generator.compacted).collect()
            });
            assert_same(&format!("the events of {request}"), [&theirs, &ours]);
        }
    }
}

impl Drop for Comparison {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = "cargo test --test daemon etcd::differential -- --include-ignored";
            eprintln!("To repeat this failure, run\n    PROPTEST_RNG_SEED={} {test}", self.seed);
        }
    }
}

#[track_caller]
fn assert_same(what: &str, [theirs, ours]: [&Value; 2]) {
    assert!(theirs == ours, "{what}\n   etcd: {theirs}\nquorumd: {ours}");
}

#[test]
#[ignore = "slow"]
fn random_requests_get_the_responses_of_etcd() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let Some((_process, etcd)) = start_etcd(directory.path()) else { return };
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);

    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(random_u64(), |it| it.parse().unwrap());
    let mut comparison = Comparison {
        seed,
        urls: [etcd.url, dev.etcd(0)],
        generator: Generator { rng: Rng::new(seed), revision: 1, compacted: 0, short_leases: 0 },
        watches: Vec::new(),
    };
    for _ in 0..REQUESTS {
        comparison.step();
    }
    comparison.close_watches();
}
