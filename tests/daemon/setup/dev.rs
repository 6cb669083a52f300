//! Tests `quorumd dev`: its cluster starts, survives failures, stops, and leaves no process behind.

use std::fs;
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use crate::support::harness::{Port, expect_ctl, test_directory};
use crate::support::http::{post, read_answer};
use crate::support::started::{Dev, ask, ask_until, output_of, runs, signal_process, start, until};

/// `quorumd dev` is killed without a chance to clean up, and is started again with its data.
#[test]
fn dev_cluster_survives_a_killed_node_and_a_killed_dev() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let home = directory.path().join("c");
    let mut dev = Dev::start(&home, &[]);
    let names: Vec<_> = dev.nodes.iter().map(|node| node["name"].clone()).collect();
    assert_eq!(names, ["n1", "n2", "n3"]);
    ask_until(&dev.socket(0), "PUT", "/v1/kv/first", "one");
    let read = ask(&dev.socket(2), "GET", "/v1/kv/first", "").expect("an answer");
    assert_eq!((read.status, read.body.as_str()), (200, "one"));

    // If a node is killed, dev reports its end and the other nodes continue.
    signal_process(dev.pid(1), Signal::KILL);
    until("dev reports the end of the node", || dev.process.said().contains("node n2"));
    ask_until(&dev.socket(0), "PUT", "/v1/kv/second", "two");

    // The command that dev prints starts the node again.
    let config = dev.config(1);
    let mut again = start(&["run", "--config", &config], &directory.path().join("n2.out"));
    let read = ask_until(&dev.socket(1), "GET", "/v1/kv/second", "");
    assert_eq!(read.body, "two");
    again.signal(Signal::TERM);
    assert_eq!(again.until_ended().code(), Some(0), "{}", again.said());

    // After SIGKILL, dev cannot stop the nodes. The kernel kills them.
    dev.process.signal(Signal::KILL);
    dev.process.until_ended();
    until("no node outlives dev", || !runs(dev.pid(0)) && !runs(dev.pid(2)));

    let mut dev = Dev::start(&home, &["--voters", "3"]);
    for (key, value) in [("first", "one"), ("second", "two")] {
        let read = ask_until(&dev.socket(1), "GET", &format!("/v1/kv/{key}"), "");
        assert_eq!(read.body, value, "{key} was lost");
    }
    dev.process.signal(Signal::TERM);
    assert_eq!(dev.process.until_ended().code(), Some(0), "{}", dev.process.said());
    assert!(!home.join("cluster.json").exists(), "cluster.json was left behind");
    for node in 0..3 {
        assert!(!runs(dev.pid(node)), "a node outlived an orderly stop");
        assert!(!dev.socket(node).exists(), "a node left its socket behind");
    }
}

#[test]
fn second_dev_in_the_same_directory_is_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let home = directory.path().join("c");
    let mut dev = Dev::start(&home, &["--voters", "1"]);
    let path = home.to_str().expect("a path that is text");
    let second = output_of(&["dev", "--dir", path]);
    assert_eq!(second.status.code(), Some(3));
    let said = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(said.contains("another `quorumd dev` runs"), "{said}");

    // A node of this cluster cannot be started twice either. The attempt does not disturb the node.
    let second = output_of(&["run", "--config", &dev.config(0)]);
    assert_eq!(second.status.code(), Some(3));
    let said = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(said.contains("in use") && said.contains(&dev.pid(0).to_string()), "{said}");
    ask_until(&dev.socket(0), "PUT", "/v1/kv/a", "b");

    dev.process.signal(Signal::INT);
    assert_eq!(dev.process.until_ended().code(), Some(0), "{}", dev.process.said());
}

#[test]
fn dev_serves_tcp_on_request_and_moves_its_port() {
    let directory = test_directory();
    for port in [Port::reserve(), Port::reserve()] {
        let number = port.address.port().to_string();
        let mut dev =
            Dev::start(&directory.path().join("c"), &["--voters", "1", "--http", &number]);
        assert_eq!(dev.nodes[0]["http"], format!("http://{}", port.address));

        let mut connection = TcpStream::connect(port.address).unwrap();
        write!(connection, "GET /v1/kv?prefix= HTTP/1.1\r\nHost: localhost:{number}\r\n\r\n")
            .unwrap();
        read_answer(&mut BufReader::new(connection), false).unwrap().expect(200);
        dev.process.signal(Signal::TERM);
        dev.process.until_ended();
    }
}

/// Returns the agent's entry in `cluster.json`.
fn agent_of(home: &Path) -> Value {
    let text = fs::read(home.join("cluster.json")).unwrap();
    serde_json::from_slice::<Value>(&text).unwrap()["agent"].take()
}

fn token_of_a_lock(socket: &Path, name: &str) -> u64 {
    let lock = post(socket, &format!("/v1/locks/{name}?for=1s"), "").expect(200).json();
    lock["token"].as_u64().unwrap()
}

#[test]
fn agent_has_long_tokens_and_keeps_its_edited_rule() {
    let directory = test_directory();
    let home = directory.path().join("c");
    let socket = home.join("agent/quorumd.sock");
    let status_of_put = |key| ask(&socket, "PUT", &format!("/v1/kv/{key}"), "").unwrap().status;

    let mut dev = Dev::start(&home, &["--agent"]);
    assert!(token_of_a_lock(&socket, "a") > 10_u64.pow(13));
    assert_eq!(status_of_put("bank/a"), 201);
    assert!(expect_ctl(&socket, 0, "status").contains("app1@dev, agent, ready"));
    let export = format!("export QUORUMD_SOCKET={}\n", socket.display());
    assert!(dev.process.said().contains(&export), "{}", dev.process.said());

    let rule = agent_of(&home)["config"].as_str().unwrap().to_owned();
    let edited = fs::read_to_string(&rule).unwrap().replace(r#"write: "*""#, r#"write: "shop/*""#);
    fs::write(home.join("edited"), &edited).unwrap();
    fs::rename(home.join("edited"), &rule).unwrap();
    until("the edit is in force", || status_of_put("bank/a") == 403);

    let pid = u32::try_from(agent_of(&home)["pid"].as_u64().unwrap()).unwrap();
    dev.process.signal(Signal::KILL);
    dev.process.until_ended();
    until("nothing outlives dev", || !runs(pid) && (0..3).all(|node| !runs(dev.pid(node))));

    // The directory keeps its agent, as it keeps its voters.
    for arguments in [&["--agent"][..], &[]] {
        let mut dev = Dev::start(&home, arguments);
        assert_eq!(status_of_put("bank/a"), 403);
        assert!(status_of_put("shop/a") < 300);
        dev.process.signal(Signal::TERM);
        assert_eq!(dev.process.until_ended().code(), Some(0), "{}", dev.process.said());
        assert!(!socket.exists(), "the agent left its socket behind");
    }
    assert_eq!(fs::read_to_string(&rule).unwrap(), edited);

    fs::write(&rule, edited.replace("keys: ", "# ")).unwrap();
    let refused = output_of(&["dev", "--dir", home.to_str().unwrap()]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(2) && said.contains("add its key"), "{said}");
}

#[test]
fn cluster_with_small_tokens_gets_long_ones_with_an_agent() {
    let directory = test_directory();
    let home = directory.path().join("c");
    let mut dev = Dev::start(&home, &["--voters", "1"]);
    assert!(agent_of(&home).is_null());
    assert!(token_of_a_lock(&dev.socket(0), "a") < 100);
    dev.process.signal(Signal::TERM);
    dev.process.until_ended();

    let _dev = Dev::start(&home, &["--agent"]);
    assert!(token_of_a_lock(&home.join("agent/quorumd.sock"), "b") > 10_u64.pow(13));
}

/// The ports know a caller's groups, but not the mode of the socket.
#[test]
fn only_a_rule_admits_other_users_than_the_socket_does() {
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let may_read = || {
        let gid = rustix::process::getegid().as_raw();
        let question = format!(r#"{{"right":"read","name":"k","uid":4100,"gids":[{gid}]}}"#);
        let verdict = post(&dev.socket(0), "/v1/access/check", &question).expect(200).json();
        verdict["allowed"] == true
    };
    assert!(!may_read(), "the group of the socket has rights, although its mode is 0600");

    let mut config = fs::File::options().append(true).open(dev.config(0)).unwrap();
    config.write_all(b"access: {reader: {uid: 4100, read: k}}\n").unwrap();
    until("the rule is in force", may_read);
}
