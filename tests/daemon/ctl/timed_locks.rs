//! Tests that the API and the commands of every host show when a timed lock ends.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::harness::{Cluster, ctl, wait_until};
use crate::support::http::{self, post};
use crate::support::sidecar::differs;

const LOCK: &str = "/v1/locks/nightly";

#[test]
fn every_host_shows_when_a_timed_lock_ends() {
    let cluster = Cluster::start();
    let plain = post(cluster.socket(1), "/v1/leases", r#"{"ttl":"1h"}"#).json();
    let under_a_lease = json!({"lease": plain["lease"], "wait": "0s"}).to_string();
    post(cluster.socket(1), "/v1/locks/plain", &under_a_lease).expect(200);
    let token = &post(cluster.socket(1), &format!("{LOCK}?for=1h"), "").expect(200).json()["token"];
    post(cluster.socket(2), &format!("{LOCK}?for=12h&token={token}"), "").expect(200);
    let request = http::request(&format!("POST {LOCK}?for=1h&wait=5m"), &[], b"");
    let _waiter = http::send(cluster.socket(0), &request).unwrap();
    let lock = wait_until("a caller waits", || {
        Some(cluster.nodes[0].get(LOCK).json()).filter(|lock| lock["waiters"][0].is_object())
    });

    let holder = &lock["holders"][0];
    let (timed, lease) = (&holder["timed"], holder["lease"].as_str().unwrap());
    let since = holder["since_ms"].as_i64().unwrap();
    let [ends, expires] = ["ends_at_ms", "expires_at_ms"].map(|it| timed[it].as_i64().unwrap());
    let hours = [ends, expires].map(|at| (at - since + 60_000) / 3_600_000);
    assert_eq!(hours, [12, 14], "{holder}");
    assert_eq!(lock["waiters"][0]["timed"], json!({}));

    let run = |node, line: &str| {
        let (status, output, notes) = ctl(cluster.socket(node), &Vec::from_iter(line.split(' ')));
        assert_eq!(status, Some(0), "{line}: {notes}");
        output + &notes
    };
    for node in 0..3 {
        let json = |line: &str| serde_json::from_str::<Value>(&run(node, line)).unwrap();
        let get = format!("lease get {lease} -o json");
        assert_eq!(json(&get)["timed"], *timed);
        let locks = &json("lock --list -o json")["locks"];
        assert_eq!(locks[0]["holders"][0], *holder);
        assert_eq!(locks[1]["holders"][0].get("timed"), None);
        for (query, body) in [("?for=1s", ""), ("?for=1s&wait=1ms", ""), ("", &under_a_lease)] {
            let refusal = post(cluster.socket(node), &format!("{LOCK}{query}"), body).expect(409);
            assert_eq!(refusal.json()["holders"][0], *holder);
        }
    }

    let time = |at_ms| jiff::Timestamp::from_second(at_ms / 1_000).unwrap().to_string();
    let get = format!("lease get {lease}");
    let assert_shown = |line: &str| {
        let said = run(0, line);
        let is_shown = said.contains(&time(ends)) && said.contains(&time(expires));
        assert!(is_shown && said.contains("timed"), "{line}: {said}");
    };
    ["lock --list", "lock nightly --history", "lease list", &get]
        .into_iter()
        .for_each(assert_shown);

    if differs("administration") {
        return;
    }
    assert!(run(0, "top").contains("timed, ends in 1"));
    assert_shown("drain n2");
    assert!(run(0, "pause nightly --allow-unknown --wait 0s").contains("ignores the pause"));
    let (status, _, notes) = ctl(cluster.socket(0), &["pause", "nightly", "--allow-unknown"]);
    assert!(status == Some(4) && notes.contains("ignores the pause"), "{notes}");
}

#[test]
fn every_host_shows_when_the_lease_of_a_dead_host_expires() {
    let mut cluster = Cluster::start();
    let dead = (cluster.leader() + 1) % 3;
    post(cluster.socket(dead), "/v1/lead/e?for=1h&ttl=2h&id=a", "").expect(200);
    post(cluster.socket(dead), &format!("{LOCK}?for=1h"), "").expect(200);
    let plain = post(cluster.socket(dead), "/v1/leases", r#"{"ttl":"2h"}"#).expect(201).json();
    let leader = cluster.nodes[dead].get("/v1/elections/e").json()["leader"].take();
    let holder = cluster.nodes[dead].get(LOCK).json()["holders"][0].take();
    cluster.nodes[dead].kill();

    for lease in [&plain, &leader, &holder] {
        let lease = lease["lease"].as_str().unwrap();
        for node in cluster.others(dead) {
            let view = || cluster.nodes[node].get(&format!("/v1/leases/{lease}")).json();
            let first = wait_until("the time is known", || view()["remaining_ms"].as_u64());
            let ttl = view()["ttl_ms"].as_u64().unwrap();
            assert!((ttl - 600_000..=ttl + 1).contains(&first), "{first} of {ttl}");
            wait_until("it runs down", || view()["remaining_ms"].as_u64().filter(|it| *it < first));

            let (_, page, _) = ctl(cluster.socket(node), &["lease", "get", lease]);
            assert!(page.contains("unless it is renewed") && !page.contains("unknown"), "{page}");
        }
    }

    let node = &cluster.nodes[cluster.others(dead)[0]];
    let lease = leader["lease"].as_str().unwrap();
    post(&node.admin_socket(), &format!("/v1/takeover?lease={lease}"), "").expect(200);
    let (_, page, _) = ctl(&node.socket, &["lease", "get", lease]);
    assert!(page.contains("because it is being taken over"), "{page}");
}

#[test]
fn a_host_shows_the_renewals_through_other_hosts() {
    let cluster = Cluster::start();
    let lease = post(cluster.socket(0), "/v1/leases", r#"{"ttl":"1h"}"#).expect(201).json();
    let path = format!("/v1/leases/{}", lease["lease"].as_str().unwrap());
    let renew =
        |node: usize| post(&cluster.nodes[node].admin_socket(), &format!("{path}/keepalive"), "");
    let remaining = || cluster.nodes[0].admin_get(&path).json()["remaining_ms"].as_u64();
    renew(0).expect(200);
    let before = wait_until("a second has passed", || remaining().filter(|it| *it < 3_599_000));
    wait_until("the lease has more time", || {
        renew(1).expect(200);
        remaining().filter(|it| *it > before)
    });
}

#[test]
fn the_history_says_that_a_timed_lock_has_ended_on_time() {
    let cluster = Cluster::start();
    // On a starved machine, a lease can really expire before its daemon ends the lock.
    wait_until("a lock has ended on time", || {
        post(cluster.socket(0), &format!("{LOCK}?for=1s&wait=5s"), "");
        ctl(cluster.socket(1), &["lock", "nightly", "--history"]).1.find("  ended on time")
    });
}

/// With more time, a short lock would last until its lease expires, as if its sidecar had failed.
#[test]
fn a_waiter_is_granted_no_more_time_than_it_has_requested() {
    let cluster = Cluster::start();
    post(cluster.socket(0), &format!("{LOCK}?for=1s"), "").expect(200);

    let sent = Instant::now();
    let lock = post(cluster.socket(0), &format!("{LOCK}?for=5s&wait=20s"), "").expect(200).json();
    let until = Duration::from_millis(lock["until_ms"].as_u64().unwrap());
    assert!(until <= sent.elapsed() + Duration::from_secs(5), "{lock} after {:?}", sent.elapsed());
}
