//! Tests that the reports of one user or kind neither crowd out nor overwrite those of another.

use quorumd::base::limits::SERVICES_OF_HOST_MAX;

use super::access::{Caller, can_send_as_other_users, open_cluster};
use crate::support::harness::quorumctl;
use crate::support::http::{get, put};

const RULES: &str = "access: {team: {uid: 4100, read: \"*\", lock: \"*\"}}\n";
const TEAM: Caller = Caller::new(4_100, &[]);
const FINE: &str = r#"{"state": "standby", "since_ms": 1}"#;
const FAILED: &str = r#"{"state": "unfit", "since_ms": 1}"#;

#[test]
#[ignore = "slow"]
fn job_names_crowd_out_only_further_jobs_of_the_same_user() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster(RULES);
    let socket = cluster.socket(0);
    for number in 0..SERVICES_OF_HOST_MAX {
        put(socket, &format!("/v1/reports/job/{number}"), FINE).expect(200);
    }

    put(socket, "/v1/reports/service/db", FINE).expect(200);
    put(socket, "/v1/reports/job/0", FAILED).expect(200);
    assert_eq!(TEAM.ask(socket, "PUT /v1/reports/job/team", FINE).0, 200);

    // One job too many still runs, and says that it is not listed.
    let job = quorumctl(socket).args(["once", "more", "--every=1d", "--", "true"]).output();
    let job = job.unwrap();
    let warning = String::from_utf8_lossy(&job.stderr);
    assert!(job.status.success() && warning.contains("user 0 has 500 reports"), "{warning}");
}

#[test]
fn two_users_have_file_sets_of_the_same_name() {
    if !can_send_as_other_users() {
        return;
    }
    let mut cluster = open_cluster(RULES);
    let socket = cluster.socket(0).to_owned();
    let listed = || -> Vec<String> {
        let all = get(&socket, "/v1/services").expect(200).json();
        let entries = all["services"].as_array().unwrap().iter();
        entries.map(|it| format!("{} {}", it["name"], it["state"]).replace('"', "")).collect()
    };
    assert_eq!(TEAM.ask(&socket, "PUT /v1/reports/files/files", FAILED).0, 200);
    cluster.nodes[0].stop();
    cluster.restart_node(0);
    super::access::allow_all_users_to_connect(&cluster);

    put(&socket, "/v1/reports/files/files", FINE).expect(200);
    assert_eq!(listed(), ["files failed", "files@0 ok"]);

    // The second user keeps the name, so that no outdated report is left behind.
    assert_eq!(TEAM.ask(&socket, "DELETE /v1/reports/files/files", "").0, 200);
    put(&socket, "/v1/reports/files/files", FAILED).expect(200);
    assert_eq!(listed(), ["files@0 failed"]);
}
