//! Tests a `put`, a `delete --prefix` and a `txn` whose first response is lost.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::thread;

use serde_json::{Value, json};

use crate::support::harness::{Cluster, Options, expect_ctl};
use crate::support::http::{get, put};

/// Reads a request, and adds a header that ends its connection.
fn read_request(stream: &UnixStream) -> Option<String> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    head.first()?;
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = String::new();
    reader.take(length.map_or(0, |it| it.parse().unwrap())).read_to_string(&mut body).ok()?;
    Some(format!("{}\r\nconnection: close\r\n\r\n{body}", head.join("\r\n")))
}

/// Starts a node, and a socket in front of it that loses the response to the first transaction.
/// `retried` turns the responses to later ones into the status and the body that the caller gets.
fn lossy_node(retried: impl Fn(Value) -> (u16, Value) + Send + 'static) -> (Cluster, PathBuf) {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (daemon, socket) = (cluster.socket(0).to_owned(), cluster.nodes[0].home.join("lossy"));
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        let mut is_first = true;
        for mut caller in listener.incoming().map_while(Result::ok) {
            let Some(request) = read_request(&caller) else { continue };
            let mut upstream = UnixStream::connect(&daemon).unwrap();
            upstream.write_all(request.as_bytes()).unwrap();
            let mut response = String::new();
            upstream.read_to_string(&mut response).unwrap();
            if request.starts_with("POST /v1/txn") {
                if std::mem::take(&mut is_first) {
                    continue;
                }
                let body = response.split_once("\r\n\r\n").unwrap().1;
                let (status, body) = retried(serde_json::from_str(body).unwrap());
                let body = body.to_string();
                let head = format!("content-length: {}\r\nconnection: close", body.len());
                response = format!("HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}");
            }
            // The caller may have given up on its check of a right.
            let _ = caller.write_all(response.as_bytes());
        }
    });
    (cluster, socket)
}

fn without_results(mut response: Value) -> (u16, Value) {
    response["results"] = json!([]);
    (200, response)
}

#[test]
fn a_put_succeeds_if_its_results_are_not_remembered() {
    let (cluster, socket) = lossy_node(without_results);
    let printed = expect_ctl(&socket, 0, "put k v --retry-for 1m");
    let stored = get(cluster.socket(0), "/v1/kv/k");
    assert_eq!(printed, format!("revision {}\n", stored.number("quorumd-mod-revision")));
    assert_eq!(stored.number("quorumd-version"), 1);
}

#[test]
fn a_deletion_gives_no_count_if_its_results_are_not_remembered() {
    let (cluster, socket) = lossy_node(without_results);
    for key in ["app-1", "apple"] {
        put(cluster.socket(0), &format!("/v1/kv/{key}"), "").expect(201);
    }
    let printed = expect_ctl(&socket, 0, "delete --prefix app --retry-for 1m");
    assert!(printed.starts_with("deleted an unknown number of keys, revision "), "{printed}");
    get(cluster.socket(0), "/v1/kv/apple").expect(404);
}

#[test]
fn a_put_whose_retry_is_refused_is_not_written_twice() {
    for (status, code) in [(403, "forbidden"), (413, "too_large")] {
        let problem = json!({"type": format!("/problems/{code}"), "title": code, "status": status,
            "detail": "the retry is refused", "code": code, "applied": "no"});
        let (cluster, socket) = lossy_node(move |_| (status, problem.clone()));
        let said = expect_ctl(&socket, 6, "put k v --retry-for 1m");
        assert!(said.contains("the retry is refused"), "{said}");
        assert_eq!(get(cluster.socket(0), "/v1/kv/k").number("quorumd-version"), 1);
    }
}

#[test]
fn a_refused_retry_does_not_hide_that_a_transaction_may_have_been_applied() {
    let problem = json!({"type": "/problems/forbidden", "title": "Forbidden", "status": 403,
        "detail": "the retry is refused", "code": "forbidden", "applied": "no"});
    let (cluster, socket) = lossy_node(move |_| (403, problem.clone()));
    let file = cluster.directory.path().join("txn");
    std::fs::write(&file, r#"{"then":[{"put":{"key":"k","value":"v"}}]}"#).unwrap();
    let said = expect_ctl(&socket, 6, &format!("txn {} --retry-for 1m", file.display()));
    assert!(said.contains("an earlier attempt may have been applied"), "{said}");
    get(cluster.socket(0), "/v1/kv/k").expect(200);
}
