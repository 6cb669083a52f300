//! Tests what hosts report about their service files and their timings.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::services::Site;
use crate::support::harness::{signal, wait_until};
use crate::support::http::{get, post, put};

#[track_caller]
fn until_doctor_notes(site: &Site, text: &str) {
    wait_until(text, || String::from_utf8(site.run(2, "doctor").stderr).unwrap().find(text));
}

#[test]
fn a_file_without_work_is_refused_and_its_host_is_no_candidate() {
    let site = Site::start();
    for text in ["", "# units: [a]", "{}", "CHECK\nttl: 1m"] {
        let start = site.configure(2, text);
        for line in [format!("{start} --check"), start] {
            let said = site.expect(2, &line);
            assert!(said.contains("neither `units` nor `addresses`"), "{text:?}: {said}");
        }
    }

    let _supervisor = site.serve(0, "units: [a]");
    site.until("db", "running [n1] []");
    site.configure(0, "");
    until_doctor_notes(&site, "n1.yaml is missing or invalid");
}

#[test]
fn a_rollout_is_reported_and_costs_one_move() {
    let site = Site::start();
    let mut first = site.serve(0, "units: [a]");
    site.until("db", "running [n1] []");
    site.configure(0, "units: [b]");
    until_doctor_notes(&site, "n1: n1.yaml was edited");

    let _second = site.serve(1, "units: [b]");
    until_doctor_notes(&site, "differ in `units`: [a.service] on n1, but [b.service] on n2");
    site.until("db", "running [n1] [n2]");

    signal(first.0.id(), Signal::TERM);
    first.until_ended();
    let _first = site.serve(0, "units: [b]");
    assert_eq!(site.until("db", "running [n2] [n1]")["note"], Value::Null);
    assert_eq!(site.log(), "n1 +a, n1 -a, n2 +b, ");
}

#[test]
fn a_supervisor_that_has_crashed_does_not_begin_a_new_rollout() {
    let site = Site::start();
    let send =
        |body: Value| put(site.cluster.socket(0), "/v1/reports/service/db", &body.to_string());
    let is_written = |units: &str, since_ms: u64| {
        let file = json!({"settings": {"units": units}, "since_ms": since_ms, "has_work": true});
        send(json!({"state": "standby", "since_ms": 1, "file": file})).json()["hosts"][0] == "n1"
    };

    assert!(is_written("[a]", 1));
    assert!(!is_written("[a]", 2));
    assert!(is_written("[b]", 2));
    send(json!({"state": "standby", "since_ms": 1, "fiel": {}})).expect(400);
}

/// Such an entry is that of a supervisor of 0.7.0, which a newer one may adopt after a maintenance.
#[test]
fn a_leader_that_claims_nothing_has_the_addresses_of_its_report() {
    let site = Site::start();
    let socket = site.cluster.socket(0);
    let lease = post(socket, "/v1/leases", r#"{"ttl":"1h"}"#).json();
    let campaign = json!({"lease": lease["lease"], "value": "host", "wait": "0s"});
    post(socket, "/v1/elections/service/web", &campaign.to_string()).expect(200);

    let ips = "[10.0.0.8, 10.0.0.9]";
    let found = json!([{"address": "10.0.0.9", "service": "web", "node": "n1"}]);
    for (settings, own, other) in [
        (json!({"addresses": ips}), "", "dmz"),
        (json!({"addresses": ips, "segment": "none"}), "", "none"),
        (json!({"addresses": ips, "segment": "\"dmz\""}), "dmz", ""),
    ] {
        let mut file = json!({"settings": settings, "since_ms": 1, "has_work": true});
        if settings.get("segment").is_some() {
            file["address"] = json!("10.0.0.8/32 dev eth0");
        }
        let report = json!({"state": "running", "since_ms": 1, "file": file});
        put(socket, "/v1/reports/service/web", &report.to_string()).expect(200);

        let holders = |name: &str, segment: &str| {
            let path = format!("/v1/addresses/service/{name}?ips=10.0.0.9&segment={segment}");
            get(socket, &path).expect(200).json()["holders"].take()
        };
        assert_eq!(holders("www", own), found);
        assert_eq!([holders("www", other), holders("web", own)], [json!([]), json!([])]);
    }
    get(socket, "/v1/addresses/service/www?ips=db").expect(400);
}

#[test]
fn the_report_of_an_address_file_is_listed_and_can_be_removed() {
    let site = Site::start();
    let file = json!({"settings": {"addresses": "[10.0.0.9]"}, "since_ms": 1, "has_work": true});
    let report = json!({"state": "running", "since_ms": 1, "file": file});
    put(site.cluster.socket(2), "/v1/reports/address/web", &report.to_string()).expect(200);

    let entry = site.until("web", "down [] [] down");
    assert_eq!((&entry["kind"], &entry["address"]), (&json!("address"), &json!("10.0.0.9")));
    assert!(site.expect(0, "status").contains("web      no host"));
    site.expect(0, "services remove address/web");
    site.expect(3, "services web");
}

#[test]
#[ignore = "slow"]
fn doctor_says_which_ttl_outlasts_an_election() {
    let mut site = Site::start();
    let node = &mut site.cluster.nodes[0];
    node.stop();
    let config = fs::read_to_string(&node.config).unwrap();
    let mut config: serde_yaml::Value = serde_yaml::from_str(&config).unwrap();
    config["raft"]["election_timeout"] = "5s".into();
    fs::write(&node.config, serde_yaml::to_string(&config).unwrap()).unwrap();
    site.cluster.restart_node(0);

    let _supervisor = site.serve(0, "units: [a]\nttl: 5s");
    until_doctor_notes(&site, "service/db: it needs `ttl: ");
}

#[test]
fn doctor_mentions_a_service_that_keeps_moving() {
    let site = Site::start();
    for _ in 0..4 {
        site.expect(1, "elect web -- false");
    }
    let _running = site.spawn(0, "elect web -- sleep 1d");
    until_doctor_notes(&site, "election/web: it has failed over ");
}
