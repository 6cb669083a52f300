//! Runs `concurrency.go`, which uses the locks, elections and STM of etcd's own client for Go.

use std::path::Path;
use std::process::Command;

use super::on_both;
use crate::support::harness::{has, report_missing, repository, test_directory};

/// Where Debian installs the sources of Go packages.
const GOPATH: &str = "/usr/share/gocode";

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "slow"]
fn the_go_package_works_as_with_etcd() {
    if !Path::new(GOPATH).join("src/go.etcd.io/etcd/clientv3/concurrency").exists() {
        return report_missing("golang-etcd-server-dev is not installed");
    }
    if !has(&["go"]) {
        return;
    }
    let directory = test_directory();
    let program = directory.path().join("concurrency");
    let mut go = Command::new("go");
    go.envs([("GO111MODULE", "off"), ("GOPATH", GOPATH)]);
    go.env("GOCACHE", directory.path().join("cache"));
    // This is the quickest build: it optimizes nothing, and uses the installed standard library.
    let hosts = ["github.com", "go.etcd.io", "go.uber.org", "golang.org", "google.golang.org"];
    go.arg("build").args(hosts.map(|host| format!("-gcflags={host}/...=-N -l -dwarf=false")));
    go.args(["-ldflags=-s -w", "-o"]).arg(&program);
    run(go.arg(repository("tests/daemon/api/etcd/concurrency.go")));

    on_both(|server| run(Command::new(&program).arg(&server.url)));
}
