//! Runs the real programs on five hosts under random faults, and judges what their clients were
//! told. `docs/internals/correctness.md` says how to run it, and what it covers.
//!
//! Start with `run.rs`. The seed decides which faults happen, in which order and for how long. It
//! cannot decide the timing of real processes, so a failing run leaves everything that explains it.
//! `declared/` has the cluster of half of the runs, and the incidents that only it must survive.
//! `availability/` is a second kind of run, which asks whether services stay up.
//! `killed.rs` is a third, which counts the grants that killed processes leave behind.
//! `distance.rs` uses the same hosts to check that agents prefer near members, and `mesh.rs` to
//! check links through proxies.

#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

mod agents;
mod availability;
mod checks;
mod clients;
mod cluster;
mod declared;
mod distance;
mod history;
mod killed;
mod known_errors;
mod machine;
mod mesh;
mod nemesis;
mod operator;
mod run;
#[expect(dead_code, reason = "the tests of single topics use the rest")]
#[path = "../daemon/support/mod.rs"]
mod support;
mod timeline;

use std::path::{Path, PathBuf};

use history::SECOND;
use machine::programs::Version;
use run::{Plan, run};
use support::harness::{has, in_namespaces, program};

fn setting<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(format!("QUORUMD_FAULTS_{name}")).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("QUORUMD_FAULTS_{name} is invalid: {text:?}")))
}

/// Returns true inside of the namespaces of a run. No process of a run outlives them.
fn is_ready_to_run() -> bool {
    // These tests run only on request, so they fail if they cannot run.
    assert!(rustix::process::geteuid().is_root(), "only root can run this test");
    for device in ["/dev/fuse", "/dev/net/tun"] {
        assert!(Path::new(device).exists(), "this test needs {device}");
    }
    assert!(
        has(&["cc", "ip", "mount", "nft", "nsenter", "python3", "unshare"]),
        "a program is missing"
    );

    // Two clusters at once would overload a small machine.
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _turn = TURN.lock();
    // The shell is the init process, which reaps orphans.
    let options =
        ["--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c", "\"$@\"; exit", "sh"];
    in_namespaces(&options)
}

fn version(folder: &Path) -> Version {
    Version::new(&std::fs::canonicalize(folder).unwrap())
}

fn tested_version() -> Version {
    let built = || program("quorumd").parent().unwrap().to_owned();
    version(&setting("PROGRAMS").unwrap_or_else(built))
}

fn plan(seed: u64) -> Plan {
    let duration = setting("SECONDS").unwrap_or(20) * SECOND;
    let released: Option<PathBuf> = setting("RELEASED");
    let mut plan = Plan::random(seed, duration, tested_version(), released.as_deref().map(version));
    if let Some(names) = setting::<String>("ONLY") {
        plan.restrict(&names);
    }
    plan
}

#[test]
#[ignore = "long: a search under random faults, as root"]
fn long_guarantees_hold() {
    if is_ready_to_run() {
        let first = setting("SEED").unwrap_or(1);
        let seeds = first..first + setting("RUNS").unwrap_or(1);
        let failed: Vec<u64> = seeds.filter(|seed| !run(&plan(*seed)).is_empty()).collect();
        assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
    }
}

#[test]
#[ignore = "long: processes that are killed under faults, as root"]
fn long_killed_processes_leave_no_grant() {
    if is_ready_to_run() {
        killed::run(
            &tested_version(),
            setting("VICTIMS").unwrap_or(1_000),
            setting("SEED").unwrap_or(1),
        );
    }
}

#[test]
#[ignore = "long: voters in two regions, as root"]
fn long_agents_spread_over_the_near_members() {
    if is_ready_to_run() {
        distance::run(&tested_version());
    }
}

#[test]
#[ignore = "long: proxies between the members, as root"]
fn long_proxies_hide_no_forgotten_connection() {
    if is_ready_to_run() {
        mesh::forget_connections(&tested_version());
    }
}

#[test]
#[ignore = "long: proxies between the members, as root"]
fn long_proxies_keep_no_moved_voter_out() {
    if is_ready_to_run() {
        mesh::move_voter(&tested_version());
    }
}

#[test]
#[ignore = "long: proxies between the members, as root"]
fn long_proxies_and_a_pause_let_no_copy_in() {
    if is_ready_to_run() {
        mesh::pause_original_beside_its_copy(&tested_version());
    }
}

#[test]
#[ignore = "on request: one lasting fault after the other, as root"]
fn services_stay_up() {
    if is_ready_to_run() {
        let plan = availability::Plan {
            seed: setting("SEED").unwrap_or(1),
            duration: setting("SECONDS").map(|seconds: i64| seconds * SECOND),
            version: tested_version(),
            scenarios: availability::scenarios(setting::<String>("ONLY").as_deref()),
        };
        assert!(availability::run(&plan), "seed {} has failed", plan.seed);
    }
}
