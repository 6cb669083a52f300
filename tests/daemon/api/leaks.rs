//! Tests that an application that leaks connections leaves supervisors, administration and lock
//! holders working.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::harness::{Cluster, Options, Port, WAIT_TIMEOUT, quorumctl, wait_until};
use crate::support::http::{Answer, ask, get, post, read_answer, request, send};
use crate::support::sidecar::differs;

fn one_node(more: &str) -> Cluster {
    Cluster::with(&Options { size: Some(1), more: more.to_owned(), ..Options::default() })
}

/// Returns `None` if the watch is refused.
fn leak_watch(socket: &Path) -> Option<UnixStream> {
    let watch = send(socket, &request("GET /v1/watch?key=a", &[], b"")).unwrap();
    (read_answer(&mut BufReader::new(&watch), true).unwrap().status == 200).then_some(watch)
}

/// Opens the 8 watches that `connections: 16` allows to one user.
fn leak_watches(socket: &Path) -> [UnixStream; 8] {
    [(); 8].map(|()| wait_until("a watch is accepted", || leak_watch(socket)))
}

fn assert_reserve_is_usable(socket: &Path) {
    for command in ["status", "elect web -- true", "once job --every 1h -- true", "lease list"] {
        let output = quorumctl(socket).args(command.split(' ')).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
}

#[test]
fn leaked_watches_and_connections_stop_only_applications() {
    if differs("limits") {
        return;
    }
    let cluster = one_node("limits: {connections: 16}\n");
    let socket = cluster.socket(0);
    let _watches = leak_watches(socket);
    let silent = [(); 140].map(|()| send(socket, b"").unwrap());
    read_answer(&mut BufReader::new(&silent[0]), false).unwrap().expect(429);

    assert_reserve_is_usable(socket);
    get(socket, "/metrics").expect(200);
    let output = quorumctl(socket).args(["get", "a"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("connection limit"), "{output:?}");
}

#[test]
fn a_health_check_cannot_keep_a_reserved_connection() {
    if differs("limits") {
        return;
    }
    let cluster = one_node("limits: {connections: 16}\n");
    let _watches = leak_watches(cluster.socket(0));
    let mut check = send(cluster.socket(0), b"GET /healthz HTTP/1.1\r\nHost: q\r\n\r\n").unwrap();
    let mut response = String::new();
    check.read_to_string(&mut response).expect("the daemon closes the connection");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[test]
fn open_files_have_a_reserve_too() {
    if differs("limits") {
        return;
    }
    let cluster = one_node("");
    let pid = Pid::from_raw(cluster.nodes[0].pid().cast_signed());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(400), maximum: Some(400) }).unwrap();
    let _watches: Vec<_> = std::iter::from_fn(|| leak_watch(cluster.socket(0))).collect();
    get(cluster.socket(0), "/metrics").expect(200);
    assert_reserve_is_usable(cluster.socket(0));
}

/// Sends a request that would keep its connection, and reads until the daemon closes it.
fn ask_port(port: &Port, line: &str) -> Answer {
    let mut socket = TcpStream::connect(port.address).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(socket, "{line} HTTP/1.1\r\nHost: {}\r\n\r\n", port.address).unwrap();
    let mut response = Vec::new();
    socket.read_to_end(&mut response).unwrap();
    read_answer(&mut &response[..], false).unwrap()
}

/// Returns a connection that the daemon has accepted, and on which this request then waits.
fn wait_in(socket: &Path, line: &str) -> UnixStream {
    let mut connection = wait_until("a connection is accepted", || {
        let connection = send(socket, b"GET /v1/kv/a HTTP/1.1\r\nHost: q\r\n\r\n").unwrap();
        let response = read_answer(&mut BufReader::new(&connection), false).unwrap();
        (response.status == 404).then_some(connection)
    });
    connection.write_all(&request(line, &[], b"")).unwrap();
    connection
}

#[test]
fn holders_extend_step_and_release_while_all_connections_of_their_user_wait() {
    if differs("limits") {
        return;
    }
    let port = Port::reserve();
    let http = format!("http: {{listen: '{}', auth: user}}", port.address);
    let cluster = one_node(&format!("limits: {{connections: 16}}\n{http}\n"));
    let socket = cluster.socket(0);
    let acquire = |name: &str| {
        let lock = post(socket, &format!("/v1/locks/{name}?for=1h"), "").expect(200).json();
        format!("/v1/locks/{name}?token={}", lock["token"])
    };
    let locks = ["unix", "tcp", "busy"].map(acquire);
    let lease = post(socket, "/v1/leases", r#"{"ttl":"1h"}"#).json();
    let lease = format!("/v1/leases/{}", lease["lease"].as_str().unwrap());

    let revision = get(socket, "/v1/kv/a").number("quorumd-revision");
    let _waiting = [
        "POST /v1/locks/busy?for=1s&wait=5m",
        "GET /v1/watch?key=a",
        &format!("GET /v1/kv/a?wait_after={revision}&timeout=10m"),
        &format!("GET /v1/kv?prefix=a&wait_after={revision}&timeout=10m"),
    ]
    .map(|line| [(); 2].map(|()| wait_in(socket, line)));

    let entrances: [&dyn Fn(&str) -> Answer; 2] =
        [&|line| ask(socket, line, &[], b""), &|line| ask_port(&port, line)];
    for (number, (call, lock)) in entrances.into_iter().zip(locks).enumerate() {
        call("POST /v1/locks/new?for=1s").expect(429);
        call(&format!("POST {lock}&for=1h&wait=1m")).expect(200);
        call(&format!("DELETE {lock}")).expect(200);
        call(&format!("POST {lease}/keepalive")).expect(200);
        call("DELETE /v1/reports/job/done").expect(200);

        let lead = format!("/v1/lead/job{number}?for=1h&wait=5m");
        call(&format!("POST {lead}&id=leader")).expect(200);
        call(&format!("POST {lead}&id=standby")).expect(429);
        call(&format!("DELETE {lead}&id=leader")).expect(200);
    }
    ask(socket, &format!("DELETE {lease}"), &[], b"").expect(200);
}
