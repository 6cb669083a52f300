//! Tests what becomes of holders and waiters whose tokens are from before a restore.

use std::fs;

use rustix::process::Signal;

use crate::support::harness::{Cluster, Options, Process, quorumctl, signal, wait_until};
use crate::support::http::{ask, post};

#[test]
fn nothing_ends_but_nothing_begins_with_an_old_token() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let request = |target: &str| post(&node.socket, target, "");
    let step = "/v1/lead/billing?for=1s&id=a";
    request(step).expect(200);
    let timed = request("/v1/locks/timed?for=1h").expect(200).json()["token"].clone();
    let member = node.admin_socket();
    let bound = post(&member, "/v1/locks/bound", r#"{"bind": "process"}"#).json();
    post(&member, "/v1/locks/read", r#"{"bind": "process", "mode": "shared"}"#).expect(200);

    let file = node.home.join("token");
    let work = ["lock", "bound", "--", "sh", "-c", "printf $QUORUMD_TOKEN >$0"];
    let mut supervisor = Process::spawn(quorumctl(&node.socket).args(work).arg(&file));
    wait_until("it waits", || node.get("/v1/locks/bound").json()["waiters"][0]["token"].as_u64());

    let backup = node.admin_get("/v1/backup").body;
    let restored = ask(&member, "PUT /v1/backup", &[], &backup).expect(200).json();
    let restored = restored["revision"].as_u64().unwrap();

    assert!(wait_until("it leads again", || request(step).json()["token"].as_u64()) > restored);
    assert_eq!(request(&format!("/v1/locks/timed?for=1s&token={timed}")).code(), "conflict");
    assert_eq!(request("/v1/locks/timed?for=1s").code(), "lock_held");

    let doctor = quorumctl(&member).arg("doctor").output().unwrap();
    let summary = String::from_utf8(doctor.stdout).unwrap();
    assert_eq!(summary, "the cluster is healthy, but a lock holder or leader needs attention\n");
    assert!(doctor.status.success());
    let notes = String::from_utf8(doctor.stderr).unwrap();
    assert!(notes.contains(r#"lock "bound""#) && !notes.contains(r#""timed""#), "{notes}");
    assert!(notes.contains(r#"lock "read""#), "{notes}");

    let release = format!("DELETE /v1/locks/bound?token={}", bound["token"]);
    ask(&member, &release, &[], b"").expect(200);
    assert!(supervisor.until_ended().success());
    assert!(fs::read_to_string(file).unwrap().parse::<u64>().unwrap() > restored);
}

#[test]
fn a_supervisor_that_got_its_lock_before_a_short_jump_starts_with_a_new_token() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let member = node.admin_socket();
    let backup = node.admin_get("/v1/backup").body;
    let restore = || ask(&member, "PUT /v1/backup", &[], &backup).expect(200).json();

    // A jump that closely follows another one is short.
    restore();
    let first = post(&member, "/v1/locks/x", r#"{"bind": "process"}"#).json();
    let file = node.home.join("token");
    let work = ["lock", "x", "--ttl", "1h", "--", "sh", "-c", "printf $QUORUMD_TOKEN >$0"];
    let mut supervisor = Process::spawn(quorumctl(&node.socket).args(work).arg(&file));
    let token_of = |role: &str| node.get("/v1/locks/x").json()[role][0]["token"].as_u64();
    let old = wait_until("it waits", || token_of("waiters"));

    signal(supervisor.0.id(), Signal::STOP);
    ask(&member, &format!("DELETE /v1/locks/x?token={}", first["token"]), &[], b"").expect(200);
    assert_eq!(token_of("holders"), Some(old));
    let jump = restore()["revision"].as_u64().unwrap();
    signal(supervisor.0.id(), Signal::CONT);

    assert!(supervisor.until_ended().success());
    assert!(fs::read_to_string(file).unwrap().parse::<u64>().unwrap() > jump);
}
