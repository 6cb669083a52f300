//! Requests that are too large for `etcd_calls.txt`.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::grpc::Stream;
use super::{Server, on_both};
use crate::support::harness::{has, test_directory};
use crate::support::http::{read_answer, request};
use crate::support::started::{Dev, ask_until};

/// Writes the keys `k/00000`, `k/00001` and so on, a hundred in each revision.
pub fn fill(server: &mut Server, hundreds: usize, lease: &str) {
    for hundred in 0..hundreds {
        let key = |number| format!("k/{hundred:03}{number:02}");
        let put =
            |number| json!({"request_put": {"key": key(number), "value": "v", "lease": lease}});
        server.ok("kv/txn", json!({"success": (0..100).map(put).collect::<Value>()}));
    }
}

fn all_keys(mut request: Value) -> Value {
    (request["key"], request["range_end"]) = ("k/".into(), "k0".into());
    request
}

fn newest() -> Value {
    all_keys(json!({"limit": 1, "sort_target": "MOD", "sort_order": "DESCEND", "keys_only": true}))
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_many_keys_and_large_values_work_as_in_etcd() {
    on_both(|server| {
        server.ok("lease/grant", json!({"TTL": 600}));
        fill(server, 11, "$lease");
        let revoked = server.ok("lease/revoke", json!({"ID": "$lease"}));
        assert_eq!(revoked["header"]["revision"], "13", "all keys end in one revision");

        fill(server, 101, "0");
        server.ok("kv/put", json!({"key": "k/05000"}));
        let read = json!({"request_range": newest()});
        let delete = json!({"request_delete_range": {"key": "k/05000"}});
        let operations = json!([read, {"request_put": {"key": "k/new"}}, read, delete, read]);
        let answer = server.ok("kv/txn", json!({"success": operations}));
        for (at, key, count) in
            [(0, "k/05000", "10100"), (2, "k/new", "10101"), (4, "k/new", "10100")]
        {
            let range = &answer["responses"][at]["response_range"];
            assert_eq!(json!([range["kvs"][0]["key"], range["count"]]), json!([key, count]));
        }
        let deleted = server.ok("kv/deleterange", all_keys(json!({"prev_kv": true})));
        assert_eq!(deleted["prev_kvs"].as_array().unwrap().len(), 10_100);
        assert_eq!(server.ok("kv/range", newest())["count"], Value::Null);

        let value = "v".repeat(1_535 * 1_024);
        server.ok("kv/put", json!({"key": "large", "value": value}));
        assert!(server.ok("kv/range", json!({"key": "large"}))["kvs"][0]["value"] == value);
        let larger = json!({"key": "large", "value": "v".repeat(1_537 * 1_024)});
        assert!(server.call("kv/put", &larger.to_string()).contains("request is too large"));
    });
}

#[test]
fn only_the_answer_is_limited_and_not_the_range() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    for number in 0..65 {
        ask_until(&dev.socket(0), "PUT", &format!("/v1/kv/k/{number}"), &"v".repeat(1 << 20));
    }
    let mut server = Server::new(dev.etcd(0));
    let range = server.ok("kv/range", newest());
    assert_eq!(json!([range["kvs"][0]["key"], range["count"]]), json!(["k/64", "65"]));
    let txn = server.ok("kv/txn", json!({"success": [{"request_range": newest()}]}));
    assert_eq!(txn["responses"][0]["response_range"], range);
    assert!(server.call("kv/range", &all_keys(json!({})).to_string()).contains("use a limit"));
}

/// Starts a node with 32 MiB below `k/`.
fn with_large_keys(directory: &Path) -> Dev {
    let dev = Dev::start(&directory.join("c"), &["--voters", "1"]);
    for number in 0..32 {
        ask_until(&dev.socket(0), "PUT", &format!("/v1/kv/k/{number}"), &"v".repeat(1 << 20));
    }
    dev
}

/// Requests all these keys, and does not read them.
fn stall(url: &str) -> Stream {
    Stream::open(url, "/etcdserverpb.KV/Range", "identity").ask_and_stall(b"\x0a\x02k/\x12\x02k0")
}

/// Returns a command that reads the first `keys` of them.
fn read_keys(url: &str, keys: usize) -> Command {
    let request = json!({"key": "ay8=", "range_end": "azA=", "limit": keys});
    let mut curl = Command::new("curl");
    curl.args(["-s", "-d", &request.to_string(), &format!("{url}/v3/kv/range")]);
    curl
}

/// Checks that a response with three keys finds no room.
#[track_caller]
fn check_room_is_full(url: &str) {
    let refusal = read_keys(url, 3).args(["-H", "grpc-timeout: 500m"]).output().unwrap().stdout;
    assert!(String::from_utf8_lossy(&refusal).contains("timed out"), "{} bytes", refusal.len());
}

#[test]
#[ignore = "slow"]
fn large_answers_that_nobody_reads_make_others_wait() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = with_large_keys(directory.path());
    let url = dev.etcd(0);
    let mut stalled: Vec<_> = (0..8).map(|_| stall(&url)).collect();
    check_room_is_full(&url);
    assert_eq!(Server::new(url.clone()).ok("kv/range", newest())["count"], "32");
    let one_value = read_keys(&url, 1).output().unwrap().stdout;
    assert!(one_value.len() > 1 << 20, "{}", String::from_utf8_lossy(&one_value));

    // Both reading and leaving make room.
    assert!(stalled[0].receive().len() > 32 << 20);
    stalled.pop();
    stalled.extend((0..2).map(|_| stall(&url)));
}

#[test]
#[ignore = "slow"]
fn unread_answers_of_the_gateway_count_with_the_size_of_their_text() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = with_large_keys(directory.path());
    let url = dev.etcd(0);
    let stall_gateway = |_| {
        let mut gateway = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        let body = r#"{"key":"ay8=","range_end":"azA="}"#;
        let head = format!("POST /v3/kv/range HTTP/1.1\r\nContent-Length: {}\r\n\r\n", body.len());
        gateway.write_all((head + body).as_bytes()).unwrap();
        let mut status = [0; 12];
        gateway.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        gateway
    };
    // In base64, three responses are as large as four.
    let _texts: Vec<_> = (0..3).map(stall_gateway).collect();
    let _stalled: Vec<_> = (0..4).map(|_| stall(&url)).collect();
    check_room_is_full(&url);
}

/// The HTTP/2 window of such a client is full long before its socket is.
#[test]
#[ignore = "slow"]
fn a_caller_without_a_deadline_outlasts_clients_that_do_not_read() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = with_large_keys(directory.path());
    let url = dev.etcd(0);
    let _stalled: Vec<_> = (0..8).map(|_| stall(&url)).collect();
    let answer = read_keys(&url, 3).output().unwrap().stdout;
    assert!(answer.len() > 3 << 20, "{}", String::from_utf8_lossy(&answer));
}

#[test]
fn headers_above_the_limit_get_431() {
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let status = |bytes: usize| {
        let mut stream = TcpStream::connect(dev.etcd(0).trim_start_matches("http://")).unwrap();
        let filler = "a".repeat(bytes);
        stream.write_all(&request("GET /version", &[("X-Filler", &filler)], b"")).unwrap();
        read_answer(&mut BufReader::new(stream), false).unwrap().status
    };
    assert_eq!([60_000, 66_000, 100_000].map(status), [200, 431, 431]);
}
