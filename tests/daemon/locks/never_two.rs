//! Kills and stops each part of `quorumctl lock` and `elect`. There is always a next holder, and it
//! holds only after the last process of the command has ended.
//!
//! All processes of a command share a lock on a file (flock(2)), which the kernel frees when the
//! last of them ends. `QUORUMD_FAULTS` says how often each fault happens.

use std::fs::{self, File};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::harness::{Cluster, Process, quorumctl, signal, test_directory, wait_until};
use crate::support::http::Stream;

/// Runs `$1` processes. Every fiftieth has its own session, and the first ignores SIGTERM.
const COMMAND: &str = r#"exec 9>alive; flock 9
    for i in $(seq 2 "$1"); do
        if [ $((i % 50)) = 0 ]; then setsid sleep 100 & else sleep 100 & fi
    done
    trap '' TERM; echo $$ $PPID >pids.new; mv pids.new pids; exec sleep 100"#;

/// Only one large command runs at a time, because thousands of processes starve the other tests.
static LARGE: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy, Debug)]
enum Part {
    Daemon,
    Guard,
    Quorumctl,
}

fn repeat(part: Part, fault: Signal) {
    let rounds = std::env::var("QUORUMD_FAULTS").map_or(2, |text| text.parse::<usize>().unwrap());
    let mut cluster = Cluster::start();
    for (turn, processes) in ["1", "500"].into_iter().enumerate() {
        let verbs = ["lock", "elect"].into_iter().cycle().skip(turn).take(rounds.div_ceil(2));
        let mut times: Vec<_> =
            verbs.map(|verb| hand_over(&mut cluster, part, fault, verb, processes)).collect();
        times.sort();
        let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
        println!("{part:?}, {fault:?}, {processes}: median {median:.1?}, at most {longest:.1?}");
    }
}

/// Returns the time from the fault until the next caller holds.
fn hand_over(
    cluster: &mut Cluster,
    part: Part,
    fault: Signal,
    verb: &str,
    processes: &str,
) -> Duration {
    let _turn = (processes != "1").then(|| LARGE.lock());
    let [here, there] = cluster.others(cluster.leader());
    let directory = test_directory();
    let ttl = match (part, fault) {
        (Part::Daemon, _) | (Part::Quorumctl, Signal::STOP) => "4s",
        // Longer than this test waits, so that the survivor must give the lease back.
        _ => "10min",
    };
    let mut command = quorumctl(cluster.socket(here));
    command.args([verb, "x", "--ttl", ttl, "--", "sh", "-c", COMMAND, "sh", processes]);
    let mut holder = Process::spawn(command.current_dir(&directory).stderr(Stdio::null()));
    let pids: Vec<u32> = wait_until("the command runs", || {
        assert_eq!(holder.0.try_wait().unwrap(), None, "quorumctl has ended before the fault");
        let text = fs::read_to_string(directory.path().join("pids")).ok()?;
        Some(text.split_whitespace().map(|pid| pid.parse().unwrap()).collect())
    });
    let (request, holds) = match verb {
        "lock" => ("POST /v1/locks/x", "held"),
        _ => ("POST /v1/elections/x", "leader"),
    };
    let next = Stream::open(cluster.socket(there), request, &[], b"{}");
    next.until("state", "waiting");
    let alive = File::open(directory.path().join("alive")).unwrap();
    assert!(alive.try_lock().is_err(), "the command must have locked its file");

    let begun = Instant::now();
    match (part, fault) {
        (Part::Daemon, Signal::KILL) => cluster.nodes[here].kill(),
        (Part::Daemon, _) => cluster.nodes[here].signal(fault),
        (Part::Guard, Signal::KILL) => signal(pids[1], fault),
        (Part::Guard, _) => {
            // The command may go on, so it is ended here, by signals that must pass the guard.
            signal(pids[1], fault);
            signal(pids[0], Signal::KILL);
            wait_until("the guard reaps", || fs::metadata(format!("/proc/{}", pids[0])).err());
            signal(holder.0.id(), Signal::TERM);
        }
        (Part::Quorumctl, _) => signal(holder.0.id(), fault),
    }
    let (held_at, _) = next.until("state", holds);
    if alive.try_lock().is_err() {
        wait_until("the command ends", || alive.try_lock().ok());
        panic!("{verb}, {processes} processes: overlap of {:?}", held_at.elapsed());
    }

    match (part, fault) {
        (Part::Daemon, Signal::KILL) => cluster.restart_node(here),
        (Part::Daemon, _) => {
            cluster.nodes[here].signal(Signal::CONT);
            cluster.nodes[here].until_ready();
        }
        _ => signal(holder.0.id(), Signal::CONT),
    }
    assert!(!holder.until_ended().success());
    held_at - begun
}

#[test]
fn killed_quorumctl() {
    repeat(Part::Quorumctl, Signal::KILL);
}

#[test]
fn stopped_quorumctl() {
    repeat(Part::Quorumctl, Signal::STOP);
}

#[test]
fn killed_guard() {
    repeat(Part::Guard, Signal::KILL);
}

#[test]
fn stopped_guard() {
    repeat(Part::Guard, Signal::STOP);
}

#[test]
fn killed_daemon() {
    repeat(Part::Daemon, Signal::KILL);
}

#[test]
fn stopped_daemon() {
    repeat(Part::Daemon, Signal::STOP);
}
