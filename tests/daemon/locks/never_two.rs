//! Kills and stops each part of `quorumctl lock` and `elect`. There is always a next holder, and it
//! holds only after the last process of the command has ended.
//!
//! All processes of a command share a lock on a file (flock(2)), which the kernel frees when the
//! last of them ends. `QUORUMD_FAULTS` says how often each fault happens.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::harness::{Cluster, Process, quorumctl, signal, test_directory, wait_until};
use crate::support::http::{STREAM, Stream};
use crate::support::machine;

/// Runs `$1` processes. Every fiftieth has its own session, and the first ignores SIGTERM.
const COMMAND: &str = r#"exec 9>alive; flock 9
    for i in $(seq 2 "$1"); do
        if [ $((i % 50)) = 0 ]; then setsid sleep 100 & else sleep 100 & fi
    done
    trap '' TERM; echo $$ $PPID >pids.new; mv pids.new pids; exec sleep 100"#;

#[derive(Clone, Copy, Debug)]
enum Part {
    Daemon,
    Guard,
    Quorumctl,
}

fn repeat(part: Part, fault: Signal) {
    repeat_on(&mut Cluster::start(), part, fault, ["lock", "elect"], "1");
}

fn repeat_on(cluster: &mut Cluster, part: Part, fault: Signal, verbs: [&str; 2], processes: &str) {
    let rounds = std::env::var("QUORUMD_FAULTS").map_or(1, |text| text.parse::<usize>().unwrap());
    let verbs = verbs.into_iter().cycle().take(rounds);
    let mut times: Vec<_> =
        verbs.map(|verb| hand_over(cluster, part, fault, verb, processes)).collect();
    times.sort();
    let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
    println!("{part:?}, {fault:?}, {processes}: median {median:.1?}, at most {longest:.1?}");
}

/// Returns the time from the fault until the next caller holds.
fn hand_over(
    cluster: &mut Cluster,
    part: Part,
    fault: Signal,
    verb: &str,
    processes: &str,
) -> Duration {
    let [here, there] = cluster.others(cluster.leader());
    let directory = test_directory();
    let ttl = match (part, fault) {
        (Part::Daemon, _) | (Part::Quorumctl, Signal::STOP) => "4s",
        // Longer than this test waits, so that the survivor must give the lease back.
        _ => "10min",
    };
    let mut command = quorumctl(cluster.socket(here));
    command.args([verb, "x", "--ttl", ttl, "--", "sh", "-c", COMMAND, "sh", processes]);
    let errors = directory.path().join("errors");
    command.current_dir(&directory).stderr(File::create(&errors).unwrap());
    let mut holder = Process::spawn(&mut command);
    let details = || {
        let said = fs::read_to_string(&errors).unwrap();
        format!("{part:?}, {fault:?}, {verb}, {processes} processes:\n{said}")
    };
    let pids: Vec<u32> = wait_until("the command runs", || {
        assert_eq!(holder.0.try_wait().unwrap(), None, "quorumctl has ended early: {}", details());
        let text = fs::read_to_string(directory.path().join("pids")).ok()?;
        Some(text.split_whitespace().map(|pid| pid.parse().unwrap()).collect())
    });
    let (request, holds) = match verb {
        "lock" => ("POST /v1/locks/x", "held"),
        _ => ("POST /v1/elections/x", "leader"),
    };
    let next = Stream::open(cluster.socket(there), request, STREAM, b"{}");
    next.until("state", "waiting");
    let alive = File::open(directory.path().join("alive")).unwrap();
    assert!(alive.try_lock().is_err(), "the command has ended before the fault: {}", details());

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
        panic!("overlap of {:?}: {}", held_at.elapsed(), details());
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

#[test]
#[ignore = "long: needs the whole machine"]
fn long_each_fault_with_hundreds_of_processes() {
    // Linux may give the command's session as much CPU time as all tests together (sched(7), on
    // autogroups). Busy daemons then lose their leaders, and the lease ends before the fault.
    machine::run_alone();
    let mut cluster = Cluster::start();
    for part in [Part::Quorumctl, Part::Guard, Part::Daemon] {
        for fault in [Signal::KILL, Signal::STOP] {
            repeat_on(&mut cluster, part, fault, ["elect", "lock"], "500");
        }
    }
}
