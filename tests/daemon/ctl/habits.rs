//! Tests what people type who come from flock, etcdctl, consul, docker and kubectl.

use std::fs;

use serde_json::Value;

use crate::ctl::cli::{expect_failure, expect_success};
use crate::support::harness::{Cluster, Options, Process, quorumctl, wait_until};
use crate::support::http::{Stream, ask};

#[test]
fn commands_of_other_tools_work() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let typed = |line| expect_success(socket, &words(line));
    assert_eq!(typed("lock job --wait 30 echo a --wait -o json"), "a --wait -o json\n");
    assert_eq!(expect_success(socket, &["lock", "-n", "job", "-c", "echo a | tr a b"]), "b\n");
    let holder = Stream::open(socket, "POST /v1/locks/job", &[], b"");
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
    ] {
        let answer = ask(cluster.socket(0), request, &[], b"").expect(status).text();
        assert!(answer.contains(equivalent), "{request}: {answer}");
    }
}
