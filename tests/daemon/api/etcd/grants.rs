//! Tests that etcd clients cannot rely on the lease of a step or a timed lock.

use serde_json::json;

use super::Server;
use crate::support::harness::{has, test_directory};
use crate::support::http::{get, post};
use crate::support::started::Dev;

#[test]
fn the_lease_of_a_grant_takes_no_key_or_lock() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let (socket, mut etcd) = (dev.socket(0), Server::new(dev.etcd(0)));
    post(&socket, "/v1/lead/e?for=1h", "").expect(200);
    post(&socket, "/v1/locks/t?for=1h", "").expect(200);
    let step = get(&socket, "/v1/elections/e").json()["leader"].take();
    let timed = get(&socket, "/v1/locks/t").json()["holders"][0].take();

    for (entry, is_renewed) in [(step, false), (timed, true)] {
        let lease = u64::from_str_radix(entry["lease"].as_str().unwrap(), 16).unwrap().to_string();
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

        // The gateway leaves out a TTL of zero.
        let renewal = etcd.ok("lease/keepalive", json!({"ID": lease}));
        assert_eq!(renewal["result"]["TTL"].is_string(), is_renewed, "{renewal}");
    }
}
