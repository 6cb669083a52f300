//! Tests that an application that leaks connections leaves supervisors and administration working.

use std::io::{BufReader, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::harness::{Cluster, Options, quorumctl, wait_until};
use crate::support::http::{get, read_answer, request, send};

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
    let cluster = one_node("limits: {connections: 16}\n");
    let _watches = leak_watches(cluster.socket(0));
    let mut check = send(cluster.socket(0), b"GET /healthz HTTP/1.1\r\nHost: q\r\n\r\n").unwrap();
    let mut response = String::new();
    check.read_to_string(&mut response).expect("the daemon closes the connection");
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

#[test]
fn open_files_have_a_reserve_too() {
    let cluster = one_node("");
    let pid = Pid::from_raw(cluster.nodes[0].pid().cast_signed());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(400), maximum: Some(400) }).unwrap();
    let _watches: Vec<_> = std::iter::from_fn(|| leak_watch(cluster.socket(0))).collect();
    get(cluster.socket(0), "/metrics").expect(200);
    assert_reserve_is_usable(cluster.socket(0));
}
