//! Tests the rights of callers whose process the daemon cannot see: on the loopback port with
//! `http.auth: user`, and outside the daemon's PID namespace.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use crate::api::access::{Caller, allow_all_users_to_connect, can_send_as_other_users};
use crate::support::harness::{
    Cluster, Options, Port, Process, WAIT_TIMEOUT, has, program, report_skipped, wait_until,
};
use crate::support::http::{Answer, read_answer};

/// User 1 has group 1 in the user database of all common distributions.
const RULES: &str = "\
access:
  user: {uid: 4100, write: app/*, campaign: app/*}
  group: {gid: 1, read: '*'}
";

pub fn connect(port: &Port) -> TcpStream {
    let stream = TcpStream::connect(port.address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

fn send(port: &Port, line: &str, headers: &str) -> BufReader<TcpStream> {
    let mut stream = connect(port);
    stream.write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    BufReader::new(stream)
}

/// Sends a request without a body to a TCP port. `line` is `METHOD TARGET`.
pub fn ask_port(port: &Port, line: &str, headers: &str) -> Answer {
    read_answer(&mut send(port, line, headers), line.starts_with("HEAD ")).unwrap()
}

/// Sends a request as another user, and returns the status of the response.
fn status_for(uid: u32, port: &Port, line: &str) -> u16 {
    let (method, target) = line.split_once(' ').unwrap();
    let mut curl = Caller::new(uid, &[]).command("curl");
    curl.args(["-s", "--noproxy", "*", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}"]);
    curl.args(["-X", method]).arg(format!("http://{}{target}", port.address));
    String::from_utf8(curl.output().unwrap().stdout).unwrap().parse().unwrap()
}

fn node_with_port(settings: &str) -> (Cluster, Port) {
    let port = Port::reserve();
    let more = format!("http: {{listen: '{}', auth: user}}\n{RULES}{settings}", port.address);
    (Cluster::with(&Options { more, size: Some(1), ..Options::default() }), port)
}

#[test]
fn the_access_rules_apply_to_the_user_of_a_tcp_connection() {
    if !can_send_as_other_users() {
        return;
    }
    let (_cluster, port) = node_with_port("");
    for (uid, line, status) in [
        (4_100, "PUT /v1/kv/app/x", 201),
        (4_100, "PUT /v1/kv/other", 403),
        (4_100, "GET /v1/backup", 403),
        (4_100, "POST /v1/lead/app/a?for=1h", 400),
        (4_100, "POST /v1/lead/app/a?for=1h&id=a", 200),
        (4_100, "POST /v1/lead/other?for=1h&id=a", 403),
        (1, "GET /v1/kv/app/x", 200),
        (1, "PUT /v1/kv/app/x", 403),
        (4_200, "GET /v1/kv/app/x", 403),
        (4_200, "GET /v1/status", 403),
        (0, "GET /v1/backup", 200),
        (0, "POST /v1/lead/app/a?for=1h&id=a", 409),
    ] {
        assert_eq!(status_for(uid, &port, line), status, "user {uid}: {line}");
    }
}

#[test]
fn a_web_page_does_not_get_the_rights_of_the_browsers_user() {
    let (_cluster, port) = node_with_port("");
    let local = format!("Host: {}", port.address);
    for line in ["POST /v1/lead/a?for=1h&id=a", "GET /v1/kv?prefix="] {
        for headers in [
            format!("{local}\r\nOrigin: https://page.example"),
            format!("{local}\r\nOrigin: null"),
            format!("{local}\r\nSec-Fetch-Site: cross-site"),
            format!("Host: page.example:{}", port.address.port()),
            format!("Host: 0.0.0.0:{}", port.address.port()),
        ] {
            assert_eq!(ask_port(&port, line, &headers).status, 403, "{line} with {headers}");
        }

        // Node's `fetch` sends this header too.
        ask_port(&port, line, &format!("{local}\r\nSec-Fetch-Mode: cors")).expect(200);
    }
}

#[test]
fn one_user_cannot_take_all_connections_of_the_port() {
    if !can_send_as_other_users() {
        return;
    }
    let metrics = Port::reserve();
    let (_cluster, port) = node_with_port(&format!(
        "limits: {{connections: 16}}\nmetrics: {{listen: '{}'}}\n",
        metrics.address
    ));
    // Our check of readiness counts against our limit until then, and the metrics port never does.
    wait_until("the daemon has closed all other connections", || {
        let response = ask_port(&metrics, "GET /metrics", "Host: localhost");
        response.text().contains("\nquorumd_connections 1\n").then_some(())
    });

    // Streams are never closed to make room.
    let mut watches = Vec::new();
    for _ in 0..8 {
        let mut watch = send(&port, "GET /v1/watch?prefix=", &format!("Host: {}", port.address));
        let mut status_line = String::new();
        watch.read_line(&mut status_line).unwrap();
        assert!(status_line.starts_with("HTTP/1.1 200 "), "{status_line}");
        watches.push(watch);
    }

    assert_eq!(status_for(0, &port, "PUT /v1/kv/app/x"), 429);
    assert_eq!(status_for(4_100, &port, "PUT /v1/kv/app/x"), 201);
}

#[test]
fn supplementary_groups_count_outside_the_daemons_pid_namespace() {
    const NAMESPACE: [&str; 4] = ["--pid", "--fork", "--mount-proc", "--kill-child"];
    if !can_send_as_other_users() || !has(&["unshare"]) {
        return;
    }
    if !Command::new("unshare").args(NAMESPACE).arg("true").status().unwrap().success() {
        return report_skipped("this host allows no PID namespaces");
    }

    let options = Options { more: RULES.to_owned(), size: Some(1), ..Options::default() };
    let cluster = Cluster::prepare(&options);
    let mut unshare = Command::new("unshare");
    unshare.args(NAMESPACE).arg(program("quorumd")).args(["run", "--config"]);
    let _daemon = Process::spawn(unshare.arg(&cluster.nodes[0].config).stderr(Stdio::null()));
    cluster.nodes[0].until_readable();
    allow_all_users_to_connect(&cluster);

    let list = |groups| Caller::new(4_200, groups).ask(cluster.socket(0), "GET /v1/kv?prefix=", "");
    assert_eq!(list(&[1, 4_300]).0, 200);
    assert_eq!(list(&[4_300]).0, 403);
}
