//! Tests the daemon in unusual surroundings: few open files, silent callers, other settings of
//! IPv6, and the namespaces of a container.

use std::fs;
use std::io::{BufReader, Read};
use std::net::TcpStream;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::support::harness::{Cluster, Options, has, in_namespaces, wait_until};
use crate::support::http::{Stream, post, read_answer, request, send, try_ask};

fn one_node(more: &str) -> Options {
    Options { size: Some(1), more: more.to_owned(), ..Options::default() }
}

fn change_config(cluster: &Cluster, old: &str, new: &str) {
    let path = &cluster.nodes[0].config;
    fs::write(path, fs::read_to_string(path).unwrap().replace(old, new)).unwrap();
}

fn limit_open_files(cluster: &Cluster, files: u64) {
    let pid = Pid::from_raw(cluster.nodes[0].pid().cast_signed());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(files), maximum: Some(files) }).unwrap();
}

/// Waits until a new connection is served, and returns its response about the lock `a`.
fn until_served(cluster: &Cluster) -> serde_json::Value {
    wait_until("a new caller is served", || {
        let answer = try_ask(cluster.socket(0), "GET /v1/locks/a", &[], b"").ok()?;
        (answer.status == 200).then(|| answer.json())
    })
}

#[test]
fn at_the_limit_of_open_files_new_callers_are_told_so() {
    let cluster = Cluster::with(&one_node(""));
    limit_open_files(&cluster, 200);
    let mut watches = Vec::new();
    let refusal = loop {
        let bytes = request("GET /v1/watch?key=a", &[], b"");
        let mut reader = BufReader::new(send(cluster.socket(0), &bytes).unwrap());
        if read_answer(&mut reader, true).unwrap().status == 429 {
            let mut text = String::new();
            reader.read_to_string(&mut text).unwrap();
            break text;
        }
        watches.push(reader);
    };
    assert!(refusal.contains("limit of open files") && !watches.is_empty(), "{refusal}");
    watches.clear();
    until_served(&cluster);
}

#[test]
fn a_reload_refuses_more_connections_than_the_open_files_allow() {
    let cluster = Cluster::with(&one_node("limits: {connections: 100}\n"));
    limit_open_files(&cluster, 1_000);
    change_config(&cluster, "connections: 100", "connections: 500");
    let refusal = post(cluster.socket(0), "/v1/reload", "").text();
    assert!(refusal.contains("needs 1256 open files"), "{refusal}");
    change_config(&cluster, "connections: 500", "connections: 300");
    post(cluster.socket(0), "/v1/reload", "").expect(200);
}

#[test]
fn silent_connections_make_room_and_streams_do_not() {
    let ended_stream = "POST /v1/barriers/b HTTP/1.1\r\nHost: q\r\nContent-Length: 11\r\n\r\n\
                        {\"count\":1}";
    for before_the_silence in ["", "GET /healthz HTTP/1.1\r\nHost: q\r\n\r\n", ended_stream] {
        let cluster = Cluster::with(&one_node("limits: {connections: 32}\n"));
        let holder = Stream::open(cluster.socket(0), "POST /v1/locks/a", &[], b"");
        let token = holder.next()["token"].clone();
        let _silent = [(); 20].map(|()| send(cluster.socket(0), before_the_silence.as_bytes()));
        assert_eq!(until_served(&cluster)["holders"][0]["token"], token);
    }
}

#[test]
fn a_port_without_an_address_accepts_ipv4_whatever_the_host_says_about_ipv6() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let up = std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status();
    assert!(up.unwrap().success());
    for setting in ["bindv6only", "conf/all/disable_ipv6"] {
        if fs::exists("/proc/sys/net/ipv6").unwrap() {
            fs::write(format!("/proc/sys/net/ipv6/{setting}"), "1").unwrap();
        }
        let mut cluster = Cluster::prepare(&one_node(""));
        change_config(&cluster, "listen: \"127.0.0.1:", "listen: \":");
        cluster.restart_node(0);
        TcpStream::connect(cluster.nodes[0].port.address).expect(setting);
    }
}

#[test]
fn rules_that_cannot_match_in_a_container_are_named_at_the_start() {
    if !in_namespaces(&["--cgroup"]) {
        return;
    }
    let rules = "access:\n  web: {unit: a.service, read: [a]}\n  user: {uid: 7, read: [a]}\n";
    Cluster::with(&one_node(rules)).nodes[0].until_logged("--cgroupns=host rules=\"web\"");
}
