//! Tests that jobs and administration work after an application has filled the store.

use crate::ctl::cli::expect_success;
use crate::setup::join::hosts::{Hosts, said};
use crate::support::http::ask;

#[test]
fn jobs_and_administration_work_in_a_full_store() {
    let mut hosts = Hosts::init(&[]);
    for number in 0..3 {
        hosts.nodes[0].put(&format!("team/{number}"), &"v".repeat(500_000)).expect(201);
    }
    let node = &mut hosts.nodes[0];
    node.stop();
    let config = std::fs::read_to_string(&node.config).unwrap();
    std::fs::write(&node.config, config + "quota: {store_bytes: 1MiB}\n").unwrap();
    node.run();
    node.until_ready();
    node.put("team/more", "v").expect(507);
    let socket = node.socket.clone();

    let unwanted = hosts.token(0, &[]);
    let revoke = format!("token revoke {}", unwanted.rsplit('.').nth(2).unwrap());
    for line in [
        "once job --every 1h -- true",
        "elect web -- true",
        "pause web",
        "reboot upgrade -- true",
        "reboot begin -- true",
        "drain web1",
        &revoke,
        "ca rotate",
    ] {
        expect_success(&socket, &line.split(' ').collect::<Vec<_>>());
    }

    // No token is issued for an authority that is about to be retired.
    hosts.nodes[0].until_rotated();
    let token = hosts.token(0, &[]);
    let second = hosts.host("web2");
    let joined = hosts.join(second, &token, &[]);
    assert!(joined.status.success(), "{}", said(&joined));

    // A deletion frees its space without a compaction.
    ask(&socket, "DELETE /v1/kv/team/0", &[], b"").expect(200);
    hosts.nodes[0].put("team/more", "v").expect(201);
}
