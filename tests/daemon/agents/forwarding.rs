//! Tests what an agent forwards, what it refuses, and whom the members see behind it.

use std::io::{BufReader, Write};
use std::net::TcpStream;

use super::port::one_voter;
use crate::api::access::{Caller, can_send_as_other_users};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Port, expect_ctl, quorumd, wait_until};
use crate::support::http::{ask, get, post, put, read_answer};

#[test]
fn an_agent_guards_its_port_and_names_the_alternative_to_what_it_refuses() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let port = Port::reserve();
    let agent = site.agent_with("shop", "pod", &["--http", &port.address.to_string()]);
    let socket = &agent.socket;

    put(socket, "/v1/kv/a%20b", "1").expect(201);
    for (header, status) in [("", 200), ("Origin: http://example.test\r\n", 403)] {
        let mut tcp = TcpStream::connect(port.address).unwrap();
        let host = port.address;
        write!(tcp, "GET /v1/kv/a%20b HTTP/1.1\r\nHost: {host}\r\n{header}\r\n").unwrap();
        read_answer(&mut BufReader::new(tcp), false).unwrap().expect(status);
    }

    assert!(get(socket, "/v1/kv/a?consistency=local").expect(400).text().contains("learner"));
    assert!(post(socket, "/v1/locks/x", "").expect(400).text().contains("/v1/lead"));
    post(socket, "/v1/leases", r#"{"bind": "process"}"#).expect(400);
    ask(socket, "DELETE /agent/grants/1", &[], b"").expect(404);
}

#[test]
fn an_agent_borrows_nothing_from_its_member() {
    let site = AgentCluster::start(&[("shop", ALL)]);
    let member = site.cluster.socket(0);
    let agent = site.agent_with("shop", "n1", &["--members", &site.members(&[0])]);
    let step = "/v1/lead/x?for=1h&id=a";

    let token = post(&agent.socket, step, "").expect(200).json()["token"].clone();
    post(&agent.socket, "/v1/locks/x?for=1h", "").expect(200);
    put(&agent.socket, "/v1/kv/k", "1");
    for view in ["/v1/elections/x", "/v1/locks/x", "/v1/leases", "/v1/log/k"] {
        let text = get(member, view).expect(200).text();
        assert!(text.contains(r#""n1@shop""#) && !text.contains(r#""n1""#), "{view}: {text}");
    }
    get(&agent.socket, "/v1/lead/x").expect(200);
    get(member, "/v1/lead/x").expect(503);

    expect_ctl(member, 0, "drain n1");
    assert_eq!(post(&agent.socket, step, "").expect(200).json()["token"], token);

    put(member, "/v1/kv/_access/db", r#"{"nodes": ["n1*"], "write": ["db/*"], "lock": ["db"]}"#);
    assert!(put(member, "/v1/kv/db/a", "1").status < 300);
    put(&agent.socket, "/v1/kv/db/a", "2").expect(403);
    post(&agent.socket, "/v1/locks/db?for=5s", "").expect(403);

    let direct = site.connect(0, "shop");
    direct.ask("POST /v1/locks/y?for=1h&pid=1", &[], "").expect(400);
}

#[test]
fn without_members_an_agent_says_why_and_applies_nothing() {
    let mut site = AgentCluster::start(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    site.cluster.nodes.iter_mut().for_each(|node| node.kill());

    let address = site.address(0).to_string();
    wait_until("the agent names a member", || {
        get(&agent.socket, "/readyz").text().contains(&address).then_some(())
    });
    get(&agent.socket, "/healthz").expect(200);
    assert_eq!(
        put(&agent.socket, "/v1/kv/k?timeout=100ms", "1").expect(503).json()["applied"],
        "no"
    );

    (0..3).for_each(|node| site.cluster.run(node));
    agent.until_ready();
}

#[test]
fn the_port_admits_the_listed_users_and_tells_others_how_to_be_admitted() {
    if !can_send_as_other_users() {
        return;
    }
    let site = one_voter(&[("shop", ALL)]);
    let port = Port::reserve();
    let options =
        format!("--socket-group 4300 --http {} --http-uids 4100,4200-70000", port.address);
    let _agent = site.agent_with("shop", "pod", &Vec::from_iter(options.split(' ')));

    for (uid, status, words) in [
        (0, "200", "ready"),
        (4_100, "200", "ready"),
        (4_200, "200", "ready"),
        (4_101, "403", "`--http-uids 4101`"),
        (65_534, "403", "as another user"),
    ] {
        let mut curl = Caller::new(uid, &[4_300]).command("curl");
        curl.args(["-sS", "--noproxy", "*", "--max-time", "20", "-w", "%{http_code}"]);
        let output = curl.arg(format!("http://{}/readyz", port.address)).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(text.ends_with(status) && text.contains(words), "user {uid}: {text}");
    }
}

#[test]
fn a_list_of_users_that_cannot_work_is_refused() {
    for (list, words) in [
        ("app", "numeric"),
        ("2-1", "range"),
        ("1,", "numeric"),
        ("65534", "never"),
        ("1", "required"),
    ] {
        let output = quorumd().args(["agent", "--http-uids", list]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(words), "{list}: {said}");
    }
}
