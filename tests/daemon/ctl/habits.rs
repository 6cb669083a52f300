//! Tests what people type who come from flock, etcdctl, consul, docker and kubectl.

use std::fs;
use std::process::Command;

use quorumd::base::Span;
use serde_json::Value;

use crate::ctl::cli::{expect_failure, expect_success, run};
use crate::support::harness::{Cluster, Options, Process, has, quorumctl, wait_until};
use crate::support::http::{LONG_LEASE, Stream, ask};

#[test]
fn commands_of_other_tools_work() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let typed = |line| expect_success(socket, &words(line));
    assert_eq!(typed("lock job --wait 30 echo a --wait -o json"), "a --wait -o json\n");
    assert_eq!(expect_success(socket, &["lock", "-n", "job", "-c", "echo a | tr a b"]), "b\n");
    let holder = Stream::open(socket, "POST /v1/locks/job", &[], LONG_LEASE);
    holder.until("state", "held");
    expect_failure(socket, &words("lock -w 0.1 job true"), 4);

    typed("kv put app/a no");
    typed("put other 1");
    for line in ["get --prefix app/", "get app/ --prefix", "kv get -recurse app/", "ls app/"] {
        assert_eq!(typed(line), "app/a\tno\n", "{line}");
    }
    assert!(typed("member list").contains("n1"));
    let yaml: Value = serde_yaml::from_str(&typed("log app/a -o yaml")).unwrap();
    assert_eq!(yaml, serde_json::from_str::<Value>(&typed("log app/a -w json")).unwrap());
    assert!(expect_failure(socket, &words("get none -o yaml"), 3).ends_with("\nstatus: 3\n"));
    assert!(expect_failure(socket, &words("put k v --cas"), 2).contains("--if-revision"));

    let path = cluster.directory.path().join("seen");
    let mut watch = quorumctl(socket);
    watch.args(words("watch app/ --prefix --rev 2 -o yaml"));
    let _watch = Process::spawn(watch.stdout(fs::File::create(&path).unwrap()));
    assert!(typed("del app/ --prefix").starts_with("deleted 1,"));
    wait_until("the watch shows it", || {
        fs::read_to_string(&path).unwrap().find("type: \"delete\"")
    });
    assert_eq!(typed("ls"), "other\t1\n");
}

#[test]
fn globs_and_subcommands_that_are_read_as_names_get_a_hint() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    expect_success(socket, &["put", "app/a", "1"]);
    expect_success(socket, &["put", "star/*", "1"]);
    for (line, hint) in [
        ("del --prefix app/*", "--prefix \"app/\""),
        ("delete app/*", "not a wildcard"),
        ("delete app/", "--prefix"),
        ("list app/*", "not a wildcard"),
        ("list star/*", ""),
        ("delete star/*", ""),
        ("lock list -- true", ""),
    ] {
        let (status, _, errors) = run(quorumctl(socket).args(line.split(' ')));
        assert!(status == Some(0) && errors.contains(hint), "{line}: {errors}");
        assert_eq!(errors.is_empty(), hint.is_empty(), "{line}: {errors}");
    }
    assert_eq!(expect_success(socket, &["list"]), "app/a\t1\n");
    for (line, hint) in [
        ("lock list", "`quorumctl lock --list`"),
        ("elect ls", "`quorumctl elect --list`"),
        ("watch --prefix app/*", "not a wildcard"),
    ] {
        let path = cluster.directory.path().join("errors");
        let errors = fs::File::create(&path).unwrap();
        let _process = Process::spawn(quorumctl(socket).args(line.split(' ')).stderr(errors));
        wait_until(hint, || fs::read_to_string(&path).unwrap().find(hint));
    }
}

#[test]
fn durations_mean_what_they_mean_to_systemd() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    let grant = |ttl| ["lease", "grant", "-o", "json", "--ttl", ttl];
    assert!(expect_failure(socket, &grant("600000y"), 2).contains("is too long"));
    let answer = ask(socket, "POST /v1/leases", &[], br#"{"ttl": "1.5 h"}"#).expect(201);
    assert_eq!(answer.json()["ttl_ms"], 5_400_000);
    if !has(&["systemd-analyze"]) {
        return;
    }
    let texts = "1 day|90 s|1w|1.5h|.5s|1M|2 months|1y 12month|55s500ms|300ms20s 5day|1s+1s|1h30|\
        1.9999999999h|1s.5s|1.5 .5s|7\u{b5}s|7usec| 1s |5.s|1.5.5s|1. 5s|-1s|1S|1ns|1 dayz|1,5h|s|\
        584541y|584543y|1s+|1+1s";
    for text in texts.split('|') {
        let (_, printed, _) = run(Command::new("systemd-analyze").args(["timespan", "--", text]));
        let micros = printed.lines().nth(1).and_then(|it| it.rsplit(' ').next()?.parse().ok());
        assert_eq!(Span::parse(text), micros.map(Span::from_micros), "{text:?}");
    }
}

#[test]
fn requests_for_consul_and_etcd_are_told_the_equivalent() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    for (request, status, equivalent) in [
        ("GET /v1/kv/app/?recurse", 400, "/v1/kv?prefix="),
        ("GET /v1/kv/?keys", 404, "/v1/kv?prefix="),
        ("GET /v1/kv/a?index=4&wait=5m", 400, "wait_after="),
        ("PUT /v1/kv/a?cas=0", 400, "If-None-Match"),
        ("PUT /v1/kv/a?acquire=1", 400, "POST /v1/locks/"),
        ("PUT /v1/session/create", 404, "POST /v1/leases"),
        ("GET /v1/status/leader", 404, "GET /v1/status"),
        ("POST /v3/kv/put", 404, "PUT /v1/kv/KEY"),
        ("POST /v3beta/watch", 404, "etcd port"),
        ("GET /v2/keys/a", 404, "/v1/kv/KEY"),
        ("GET /health", 404, "/readyz"),
        ("GET /v1/guessed", 404, "docs/openapi.yaml"),
    ] {
        let answer = ask(cluster.socket(0), request, &[], b"").expect(status).text();
        assert!(answer.contains(equivalent), "{request}: {answer}");
    }
}
