//! Tests that careless requests give no lock a second holder.

use std::io::BufReader;
use std::thread::scope;

use serde_json::{Value, json};

use crate::support::harness::{Cluster, Node, Options, wait_until};
use crate::support::http::{self, Answer, Stream, ask, post, read_answer};
use crate::support::sidecar::differs;

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

#[track_caller]
fn assert_refused(answer: Answer) {
    let problem = answer.expect(409).json();
    assert!(problem["detail"].as_str().unwrap().contains("POST /v1/leases"), "{problem}");
}

fn until_first(node: &Node, path: &str, list: &str) -> Value {
    wait_until("the request waits", || node.get(path).json()[list].get(0).cloned())
}

#[test]
fn the_lease_of_a_step_or_a_timed_lock_takes_nothing_else() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let socket = &node.socket;
    post(socket, "/v1/lead/e?for=1h&id=a", "").expect(200);
    post(socket, "/v1/locks/t?for=1h", "").expect(200);
    let _waiting = ["/v1/lead/e?for=1h&id=b&wait=5m", "/v1/locks/t?for=1h&wait=5m"]
        .map(|target| http::send(socket, &http::request(&format!("POST {target}"), &[], b"")));

    for (entry, keepalive) in [
        (node.get("/v1/elections/e").json()["leader"].take(), 409),
        (until_first(node, "/v1/elections/e", "candidates"), 409),
        (until_first(node, "/v1/locks/t", "holders"), 200),
        (until_first(node, "/v1/locks/t", "waiters"), 409),
    ] {
        let lease = entry["lease"].as_str().unwrap();
        let body = json!({"lease": lease}).to_string();
        for target in ["locks/further", "locks/further?detach=true", "locks/t", "elections/e"] {
            assert_refused(post(socket, &format!("/v1/{target}"), &body));
        }
        let arrival = json!({"lease": lease, "count": 1});
        assert_refused(post(socket, "/v1/barriers/b", &arrival.to_string()));
        assert_refused(node.put(&format!("k?lease={lease}"), ""));
        let txn = json!({"then": [{"put": {"key": "k", "value": "", "lease": lease}}]});
        assert_refused(post(socket, "/v1/txn", &txn.to_string()));

        let path = format!("/v1/leases/{lease}");
        post(socket, &format!("{path}/keepalive"), "").expect(keepalive);
        assert_eq!(node.get(&path).json()["keys"].as_array().unwrap().len(), 1);
        if keepalive == 409 {
            let events = Stream::open(socket, &format!("GET {path}/events"), &[], b"");
            assert_eq!(events.next()["valid_for_ms"], 0);
        }
    }
}

#[test]
fn a_caller_that_names_no_stream_gets_status_200_only_with_the_grant() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    let socket = &node.socket;
    for (path, waiters, state) in
        [("/v1/locks/l", "waiters", "held"), ("/v1/elections/e", "candidates", "leader")]
    {
        let lease = || post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"].take();
        let holder = post(socket, path, &json!({"lease": lease()}).to_string()).expect(200).json();
        let is_leased = differs("bound leases");
        let mut body = if is_leased { json!({"lease": lease()}) } else { json!({}) };
        let (line, patient) = (format!("POST {path}"), body.to_string());

        body["wait"] = "50ms".into();
        for accept in [&[][..], &[("Accept", "*/*")], &[("Accept", "application/json")]] {
            let refusal = ask(socket, &line, accept, body.to_string().as_bytes()).expect(409);
            assert_eq!(refusal.code(), "lock_held");
        }

        let request = http::request(&line, &[], patient.as_bytes());
        let gone = http::send(socket, &request).unwrap();
        until_first(node, path, waiters);
        drop(gone);
        wait_until("it has left", || (node.get(path).json()[waiters] == json!([])).then_some(()));

        scope(|scope| {
            let granted = scope.spawn(|| {
                if is_leased {
                    let mut response = BufReader::new(http::send(socket, &request).unwrap());
                    return read_answer(&mut response, false).unwrap().expect(200).json();
                }
                let first = Stream::open(socket, &line, &[], patient.as_bytes()).next();
                assert_eq!(first["state"], state);
                first
            });
            let waiter = until_first(node, path, waiters);
            ask(socket, &format!("DELETE {path}?token={}", holder["token"]), &[], b"").expect(200);
            assert_eq!(granted.join().unwrap()["token"], waiter["token"]);
        });
    }
}
