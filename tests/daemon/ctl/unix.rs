//! Tests that `quorumctl` ends like other Unix programs, and refuses a write that does too much.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;

use rustix::process::Signal;

use crate::support::harness::{
    Cluster, Options, Process, expect_ctl, quorumctl, signal, test_directory, wait_until,
};
use crate::support::http::{get, post};

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

#[test]
fn a_prefix_that_matches_a_folder_and_other_keys_needs_its_own_option() {
    let cluster = single_node();
    let run = |status, line: &str| expect_ctl(cluster.socket(0), status, line);
    for other in ["apple/password", "app", "app-old"] {
        run(0, "put app/limit 20");
        run(0, &format!("put {other} 1"));
        assert!(run(2, "delete --prefix app").contains("--prefix app/"), "{other}");
        run(2, "delete --prefix app --all");
        run(2, "delete --prefix= --with-neighbours");
        assert!(run(0, "delete --prefix app --with-neighbours").starts_with("deleted 2,"));
    }

    for keys in [["app/a", "app/b"], ["app-1", "app-2"]] {
        keys.iter().for_each(|key| drop(run(0, &format!("put {key} 1"))));
        assert!(run(0, "delete --prefix app").starts_with("deleted 2,"), "{keys:?}");
    }
}

#[test]
fn put_detaches_a_leased_key_only_on_purpose() {
    let cluster = single_node();
    let run = |status, line: &str| expect_ctl(cluster.socket(0), status, line);
    let granted = post(cluster.socket(0), "/v1/leases", r#"{"ttl": "1h", "bind": "none"}"#).json();
    let lease = granted["lease"].as_str().unwrap();
    run(0, &format!("put workers/a old --lease {lease}"));

    assert!(run(2, "put workers/a new").contains(&format!("--lease {lease}")));
    assert!(run(2, "put workers/a new --idempotency-key 1").contains("a new --idempotency-key"));
    assert_eq!(run(0, "get workers/a"), "old");
    run(0, &format!("put workers/a new --lease {lease}"));
    assert!(run(0, "get workers/a --meta").contains(&format!("lease: {lease}")));

    run(0, "put workers/a permanent --lease 0");
    assert!(run(0, "get workers/a --meta").contains("lease: none"));
    run(0, "put workers/a again");
}

#[test]
fn sigint_ends_a_holder_or_waiter_after_its_release_unless_the_command_handles_it() {
    let (cluster, directory) = (single_node(), test_directory());
    let (socket, started) = (cluster.socket(0), directory.path().join("started"));
    let count = |role: &str| get(socket, "/v1/locks/l").json()[role].as_array().map_or(0, Vec::len);
    let interrupt = |process: &mut Process| {
        signal(process.0.id(), Signal::INT);
        let status = process.until_ended();
        (status.code(), status.signal())
    };
    let by_sigint = (None, Some(Signal::INT.as_raw()));

    for (script, end) in [
        (": >started; exec sleep 600", by_sigint),
        ("trap 'kill $$' INT; : >started; while :; do sleep 0.05; done", by_sigint),
        ("trap 'exit 130' INT; : >started; while :; do sleep 0.05; done", (Some(130), None)),
        ("trap 'exit 0' INT; : >started; while :; do sleep 0.05; done", (Some(0), None)),
    ] {
        let lock = || {
            let mut command = quorumctl(socket);
            Process::spawn(
                command.args(["lock", "l", "--", "sh", "-c", script]).current_dir(&directory),
            )
        };
        let mut holder = lock();
        wait_until("the command runs", || fs::remove_file(&started).ok());
        let mut waiter = lock();
        wait_until("the second caller waits", || (count("waiters") == 1).then_some(()));

        assert_eq!(interrupt(&mut waiter), by_sigint);
        assert_eq!(interrupt(&mut holder), end, "{script}");
        wait_until("the lock is free", || (count("holders") + count("waiters") == 0).then_some(()));
    }

    let mut alone = quorumctl(socket);
    let alone = alone.args(["lock", "l", "--", "sh", "-c", "kill -INT $$"]).status().unwrap();
    assert_eq!(alone.code(), Some(130), "quorumctl itself got no signal");
}

#[test]
fn commands_that_print_events_end_with_their_reader() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    expect_ctl(socket, 0, "put state ready");
    for line in ["watch state --initial", "elect e --observe"] {
        let mut watch =
            Process::spawn(quorumctl(socket).args(line.split(' ')).stdout(Stdio::piped()));
        BufReader::new(watch.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        assert_eq!(watch.until_ended().code(), Some(128 + 13), "{line}");
    }
}

#[test]
fn a_wait_with_a_limit_includes_the_start_of_the_sidecar() {
    let (cluster, directory) = (single_node(), test_directory());
    let (socket, errors) = (directory.path().join("s"), directory.path().join("errors"));
    for line in ["lock l -- true", "lock l --wait 0s -- true", "lock l --wait 300ms -- true"] {
        expect_ctl(&socket, 5, line);
    }
    assert!(expect_ctl(&socket, 5, "barrier b --count 1 --wait 300ms").contains("not ready after"));

    let start = |line: &str| {
        let log = fs::File::create(&errors).unwrap();
        let process = Process::spawn(quorumctl(&socket).args(line.split(' ')).stderr(log));
        wait_until("it has missed the sidecar", || {
            fs::read_to_string(&errors).unwrap().find("cannot reach")
        });
        process
    };
    let lines =
        ["lock l --wait 10m -- true", "elect e --wait 10m -- true", "put k v --retry-for 5m"];
    let waiting = lines.map(start);
    symlink(cluster.socket(0), &socket).unwrap();
    for mut process in waiting {
        assert!(process.until_ended().success());
    }
}
