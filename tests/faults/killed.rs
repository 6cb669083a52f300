//! Kills processes that have grants of an hour, and counts the grants that they leave behind.
//!
//! Three hosts are voters, and two have only an agent. The hosts are partitioned, and their
//! sidecars are killed and restarted. Each sidecar comes back with its directory, and each grant
//! has one process, so nothing is exempt. `clients/victims.py` starts the processes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;
use std::thread::{scope, sleep};

use quorumd::base::Rng;

use crate::checks;
use crate::cluster::{Cluster, HOSTS, query, repeat_until};
use crate::history::{self, Event, MILLISECOND, SECOND, Time, now, time_until};
use crate::machine::host::Host;
use crate::machine::network::{Effect, Rule};
use crate::machine::programs::{AGENT_SOCKET, Program, Version};
use crate::nemesis::{Fault, Nemesis};
use crate::operator::{FIRST_VOTERS, Operator};
use crate::run::record_panics;
use crate::support::harness::{Process, repository};
use crate::timeline::timeline;

const VICTIMS_PER_SECOND: u32 = 55;
/// The percentage of the victims on each host.
const SHARES: [u32; HOSTS] = [10, 10, 10, 35, 35];
/// All faults end after this time. Such rounds are repeated until the last victim has died.
const ROUND_TIME: Time = 12 * SECOND;
/// The time for the cluster to form, or to serve every host again. The machine may be busy.
const RECOVERY_TIME: Time = 90 * SECOND;
/// The time that the sidecars then get to end grants.
const RELEASE_TIME: Time = 20 * SECOND;

/// Panics if a grant outlasts its process, or a living process loses one. The logs then stay.
pub fn run(version: &Version, victims: u32, seed: u64) {
    let results = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("killed-{seed}"));
    if results.exists() {
        fs::remove_dir_all(&results).unwrap();
    }
    fs::create_dir_all(&results).unwrap();
    let mut rng = Rng::new(seed);
    let cluster = set_up(&results, version, &mut rng);

    let seconds = victims.div_ceil(VICTIMS_PER_SECOND);
    let start = |host: &Host| {
        let count = (victims * SHARES[host.index]).div_ceil(100);
        start_parent(host, [count.into(), seconds.into(), seed])
    };
    let mut parents: Vec<Process> = cluster.hosts.iter().map(|host| start(host)).collect();
    let survivors = repeat_until(now() + RECOVERY_TIME, || {
        Some(entries(&cluster, "survivor")).filter(|entries| entries.len() == 2 * HOSTS)
    });
    let survivors = survivors.expect("each parent gets a lock and a step");
    for parent in &mut parents {
        read_line(parent);
        writeln!(parent.0.stdin.as_mut().unwrap()).unwrap();
    }
    let began = now();
    let granted: Vec<u32> = scope(|scope| {
        let counts =
            scope.spawn(|| parents.iter_mut().map(|it| read_line(it).parse().unwrap()).collect());
        while !counts.is_finished() {
            disturb(&cluster, rng.fork(), now() + ROUND_TIME);
        }
        counts.join().unwrap()
    });
    let seconds = (now() - began) / SECOND;

    until_all_serve(&cluster);
    let left = left_behind(&cluster, "victim");
    let kept = entries(&cluster, "survivor");
    drop(parents);
    let left_by_parents = left_behind(&cluster, "survivor");
    record_panics(&cluster);
    drop(cluster);

    let history = history::read(&results.join("history"));
    let crashes = checks::check(&history);
    fs::write(results.join("timeline"), timeline(&history, &crashes)).unwrap();
    let faults = history.iter().filter(|it| matches!(it.event, Event::Fault { .. })).count();
    eprintln!(
        "seed {seed}: {victims} killed processes have left {} grants, in {seconds} s with {faults} \
         faults. By host, {granted:?} of them saw a grant.",
        left.len()
    );

    let left = [left, left_by_parents].concat();
    assert!(left.is_empty(), "left behind: {left:?}\nlogs: {}", results.display());
    assert_eq!(kept, survivors, "a living process has lost its grant");
    assert!(crashes.is_empty(), "{crashes:?}");
    for counts in <[&[u32]; 2]>::from(granted.split_at(FIRST_VOTERS)) {
        assert!(counts.iter().any(|count| *count > 0), "one kind of sidecar has granted nothing");
    }
    fs::remove_dir_all(&results).unwrap();
}

fn set_up(results: &Path, version: &Version, rng: &mut Rng) -> Cluster {
    let mut cluster = Cluster::new(results, version, rng.fork());
    cluster.programs = [Program::Daemon].into();
    cluster.has_agents = true;
    cluster.agent_names = ["h4", "h5"];
    let operator = Operator { cluster: &cluster, rng: rng.fork(), deadline: now() + RECOVERY_TIME };
    operator.bootstrap_voters().unwrap();

    let [voters, agents] = [0..FIRST_VOTERS, FIRST_VOTERS..HOSTS].map(Vec::from_iter);
    for (from, to) in [(voters.clone(), agents.clone()), (agents, voters)] {
        cluster.network.add_rule(Rule { from, to, effect: Effect::Latency { milliseconds: 1 } });
    }
    for host in &cluster.hosts[FIRST_VOTERS..] {
        std::os::unix::fs::symlink(AGENT_SOCKET, host.socket()).unwrap();
        host.state().enabled.insert(Program::Agent);
    }
    until_all_serve(&cluster);
    cluster
}

fn until_all_serve(cluster: &Cluster) {
    for host in &cluster.hosts {
        let read = repeat_until(now() + RECOVERY_TIME, || query(host, "/v1/kv?prefix=-"));
        assert!(read.is_some(), "{} serves no reads", host.name);
    }
}

fn start_parent(host: &Host, numbers: [u64; 3]) -> Process {
    let mut command = host.command(&["python3".to_owned()]);
    command.arg(repository("tests/faults/clients/victims.py"));
    command.args(numbers.map(|number| number.to_string()));
    Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))
}

fn read_line(parent: &mut Process) -> String {
    let mut lines = BufReader::new(parent.0.stdout.as_mut().unwrap()).lines();
    lines.next().expect("victims.py has failed").unwrap()
}

fn disturb(cluster: &Cluster, mut rng: Rng, end: Time) {
    let mut nemesis = Nemesis { cluster, rng: rng.fork() };
    scope(|scope| {
        scope.spawn(move || nemesis.run(&[Fault::Isolate, Fault::Partition], end));

        // In turn, so that even a short run restarts both kinds of sidecar.
        for host in cluster.hosts.iter().cycle().skip(rng.below(HOSTS as u64) as usize).step_by(3) {
            sleep(time_until(
                end.min(now() + rng.between(1_000, 5_000).cast_signed() * MILLISECOND),
            ));
            if now() >= end {
                break;
            }
            let program = if host.index < FIRST_VOTERS { Program::Daemon } else { Program::Agent };
            let Some(sidecar) = host.state().pid(program) else { continue };
            let kind = if rng.chance(1, 2) {
                host.kill(sidecar);
                "Kill"
            } else {
                host.terminate(sidecar);
                "Restart"
            };
            host.recorder.record(Event::Fault { kind: kind.into(), detail: program.name() });
        }
    });
}

/// Returns the keys of the entries in all queues whose names have this prefix.
fn entries(cluster: &Cluster, prefix: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for kind in ["_locks", "_elections"] {
        let target = format!("/v1/kv?prefix={kind}/{prefix}&keys_only=true");
        let list = repeat_until(now() + RECOVERY_TIME, || query(&cluster.hosts[0], &target));
        let list = list.expect("the first voter serves reads");
        let keys = list["keys"].as_array().unwrap();
        entries.extend(keys.iter().map(|entry| entry["key"].as_str().unwrap().to_owned()));
    }
    entries
}

fn left_behind(cluster: &Cluster, prefix: &str) -> Vec<String> {
    repeat_until(now() + RELEASE_TIME, || entries(cluster, prefix).is_empty().then_some(()));
    entries(cluster, prefix)
}
