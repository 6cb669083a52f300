//! Members that hang or move.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::Server;
use super::operators::etcdctl;
use crate::api::access::{Caller, can_send_as_other_users};
use crate::support::harness::{Cluster, Options, Port, has, test_directory};
use crate::support::started::{Dev, ask_until, runs, signal_process, start, until};

fn member(server: &mut Server, name: &str) -> Value {
    let list = server.ok("cluster/member/list", json!({"linearizable": true}));
    list["members"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap().clone()
}

#[test]
#[ignore = "slow"]
fn a_member_is_unhealthy_while_it_hangs() {
    if !has(&["curl", "etcdctl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &[]);
    let hung = member(&mut Server::new(dev.etcd(0)), "n3");
    let complaint = format!("{} is unhealthy", hung["peerURLs"][0].as_str().unwrap());
    let arguments = ["endpoint", "health", "--cluster", "--command-timeout", "1s"];
    let health = |node| etcdctl(&dev.etcd(node), &arguments);
    signal_process(dev.pid(2), Signal::STOP);
    for node in [0, 1] {
        let said = health(node).expect_err("the first check finds it");
        assert!(said.contains(&complaint), "{said}");
        until("only this member is reported", || {
            health(node).is_err_and(|said| said.matches("is unhealthy").count() == 1)
        });
    }
    signal_process(dev.pid(2), Signal::CONT);
    until("all members are healthy", || health(0).is_ok());

    (1..3).for_each(|node| signal_process(dev.pid(node), Signal::STOP));
    until("the status names the lost quorum", || {
        let status = Server::new(dev.etcd(0)).ok("maintenance/status", json!({}));
        status["errors"] == json!(["etcdserver: no leader"])
    });
    (1..3).for_each(|node| signal_process(dev.pid(node), Signal::CONT));
}

/// `etcdctl` reads the key `health`, and counts a refusal as a good response.
#[test]
fn a_user_without_rights_notices_a_lost_quorum() {
    if !has(&["etcdctl"]) || !can_send_as_other_users() {
        return;
    }
    let (mut cluster, port) = (Cluster::prepare(&Options::default()), Port::reserve());
    let (config, address) = (cluster.nodes[0].home.join("quorumd.yaml"), port.address.to_string());
    let more = format!("etcd: {{listen: {address:?}}}\naccess: {{a: {{uid: 4100, read: [a]}}}}\n");
    fs::write(&config, fs::read_to_string(&config).unwrap() + &more).unwrap();
    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes[0].until_ready();
    let is_healthy = |uid| {
        let mut health = Caller::new(uid, &[]).command("etcdctl");
        health.args(["--endpoints", &address, "--command-timeout", "1s", "endpoint", "health"]);
        health.output().unwrap().status.success()
    };
    until("both users find it healthy", || is_healthy(4_100) && is_healthy(4_200));
    (1..3).for_each(|node| cluster.nodes[node].kill());
    assert!(!is_healthy(4_100));
    until("the user without any rule notices it", || !is_healthy(4_200));
}

#[test]
fn a_member_gets_a_new_address_once_it_answers_there() {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &[]);
    let (mut server, port) = (Server::new(dev.etcd(0)), Port::reserve());
    let (moved, taken) = (member(&mut server, "n3"), member(&mut server, "n2")["peerURLs"].take());
    let (id, url) = (&moved["ID"], format!("https://{}", port.address));
    let own = member(&mut server, "n1");
    server.ok("cluster/member/update", json!({"ID": own["ID"], "peerURLs": own["peerURLs"]}));
    for (method, id, urls, complaint) in [
        ("update", id, json!([url]), "nothing was changed"),
        ("update", &own["ID"], json!([url]), "nothing was changed"),
        ("update", id, json!([]), "URLs are invalid"),
        ("update", id, json!([url, url]), "URLs are invalid"),
        ("update", id, json!([format!("{url}/path")]), "URLs are invalid"),
        ("update", id, json!(["https://127.0.0.1"]), "URLs are invalid"),
        ("update", id, taken.clone(), "Peer URLs already exists"),
        ("update", &json!(7), json!([url]), "member not found"),
        ("add", id, taken, "Peer URLs already exists"),
        ("add", id, json!([url]), "quorumd join"),
    ] {
        let body = json!({"ID": id, "peerURLs": urls}).to_string();
        let answer = server.call(&format!("cluster/member/{method}"), &body);
        assert!(answer.contains(complaint), "{method} {body}: {answer}");
    }

    signal_process(dev.pid(2), Signal::TERM);
    until("the node has ended", || !runs(dev.pid(2)));
    let old = moved["peerURLs"][0].as_str().unwrap().trim_start_matches("https://");
    let config = fs::read_to_string(dev.config(2)).unwrap();
    fs::write(dev.config(2), config.replace(old, url.trim_start_matches("https://"))).unwrap();
    let _again = start(&["run", "--config", &dev.config(2)], &directory.path().join("again"));
    ask_until(&dev.socket(2), "GET", "/readyz", "");
    let answer = server.ok("cluster/member/update", json!({"ID": id, "peerURLs": [url]}));
    assert!(answer.to_string().contains(&url), "{answer}");
    assert_eq!(member(&mut server, "n3")["peerURLs"], json!([url]));
}
