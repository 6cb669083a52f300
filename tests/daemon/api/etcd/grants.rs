//! Tests that etcd clients cannot rely on the lease of a step or a timed lock.

use serde_json::{Value, json};

use super::Server;
use crate::support::harness::{has, test_directory};
use crate::support::http::{get, post};
use crate::support::started::Dev;

fn lease_of(entry: &Value) -> String {
    u64::from_str_radix(entry["lease"].as_str().unwrap(), 16).unwrap().to_string()
}

#[test]
fn the_lease_of_a_grant_takes_no_key_or_lock() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let (socket, mut etcd) = (dev.socket(0), Server::new(dev.etcd(0)));
    post(&socket, "/v1/lead/e?for=1h&id=a", "").expect(200);
    post(&socket, "/v1/locks/t?for=1h", "").expect(200);
    let step = get(&socket, "/v1/elections/e").json()["leader"].take();
    let timed = get(&socket, "/v1/locks/t").json()["holders"][0].take();

    for lease in [&step, &timed].map(lease_of) {
        let put = json!({"key": "k", "lease": lease});
        for (path, request) in [
            ("kv/txn", json!({"success": [{"request_put": put}]})),
            ("kv/put", put),
            ("lock/lock", json!({"name": "bA==", "lease": lease})),
            ("election/campaign", json!({"name": "bA==", "lease": lease})),
        ] {
            let response = etcd.call(path, &request.to_string());
            assert!(response.contains("belongs to a step or a timed lock"), "{path}: {response}");
        }
    }

    let renewal = etcd.ok("lease/keepalive", json!({"ID": lease_of(&timed)}));
    assert!(renewal["result"]["TTL"].is_string(), "{renewal}");

    // The keepalive of a step renews nothing, and gets its response when the lease has expired. The
    // gateway leaves out a TTL of zero.
    post(&socket, "/v1/lead/short?for=1s&id=a&ttl=2s", "").expect(200);
    let leases = get(&socket, "/v1/kv?prefix=_elections/short/").json();
    for entry in leases["keys"].as_array().unwrap() {
        let renewal = etcd.ok("lease/keepalive", json!({"ID": lease_of(entry)}));
        assert!(renewal["result"]["TTL"].is_null(), "{renewal}");
    }
    assert!(get(&socket, "/v1/elections/short").json()["leader"].is_null());
}
