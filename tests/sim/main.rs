//! Simulates whole clusters: real replicas over real files on a simulated disk, with a simulated
//! network, simulated clocks, crashes and pauses. One seed decides everything, so that each run can
//! be repeated.
//!
//! `invariants/` holds the checks. `docs/internals/testing.md` explains how to read a failure.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "a test program reads its seeds from the environment and measures time"
)]

mod adoption;
mod agent_locks;
mod agents;
mod bulk;
mod candidates;
mod clocks;
mod cluster;
mod damage;
mod disks;
mod diverged;
mod event_queue;
mod expected_log;
mod failover;
mod faults;
mod fences;
mod flood;
mod forming;
mod further_locks;
mod inherited;
mod invariants;
mod lead_requests;
mod links;
mod lives;
mod lock_requests;
mod lockers;
mod many;
mod measure;
mod mutants;
mod network;
mod node;
mod operator;
mod oracle;
mod placement;
mod restart;
mod restorer;
mod rollbacks;
mod run;
mod shrink;
mod slow;
mod supervisors;
mod takeovers;
mod timed_locks;
mod trace;
mod upgrades;
mod workload;

use std::sync::LazyLock;
use std::time::Duration;

use quorumd_base::mutation::Mutation;

use run::{Lean, Report};
use trace::{Keep, Trace};

/// A run allocates and frees many small objects. With libc's allocator this takes a quarter more
/// time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Panics with the name of the invariant if the condition is false.
#[macro_export]
macro_rules! ensure {
    ($holds:expr, $name:literal, $($text:tt)+) => {
        if !$holds {
            panic!("invariant {} does not hold: {}", $name, format!($($text)+));
        }
    };
}

/// Number of seeds in each test run. They are the same every time.
const SEEDS: u64 = 70;
/// The first of them. Divergence is rare, and these seeds reach it several times.
const FIRST_SEED: u64 = 281;
/// Number of random seeds in each test run.
const FRESH_SEEDS: u64 = 3;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

/// Returns the error that `QUORUMD_SIM_MUTATION` names.
fn mutation_from_env() -> Option<Mutation> {
    let name = std::env::var("QUORUMD_SIM_MUTATION").ok()?;
    let found = Mutation::ALL.iter().copied().find(|mutation| format!("{mutation:?}") == name);
    Some(found.unwrap_or_else(|| panic!("QUORUMD_SIM_MUTATION: unknown error {name}")))
}

/// Returns the lean that `QUORUMD_SIM_LEAN` names.
fn lean_from_env() -> Option<Lean> {
    let name = std::env::var("QUORUMD_SIM_LEAN").ok()?;
    let found = Lean::ALL.into_iter().find(|lean| lean.name() == name);
    Some(found.unwrap_or_else(|| panic!("QUORUMD_SIM_LEAN: unknown lean {name}")))
}

/// Returns a random first seed.
fn random_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0_u8) >> 24
}

/// What happened in the runs of the fixed seeds. Two tests share these runs.
static FIXED_RUNS: LazyLock<Report> =
    LazyLock::new(|| many::run_all(FIRST_SEED, SEEDS, Duration::MAX));

#[test]
fn fixed_seeds() {
    let total = &*FIXED_RUNS;
    let least = [
        ("acked", 20 * SEEDS),
        ("faults", 5 * SEEDS),
        ("holders", SEEDS),
        ("leaders", SEEDS),
        ("local reads", SEEDS),
        ("reads", 10 * SEEDS),
        ("transactions", SEEDS),
        ("watched", 20 * SEEDS),
        ("adopted", 1),
        ("takeovers", 1),
        ("lives ended", 1),
        ("holders after rollbacks", 1),
        ("formats raised", 1),
        ("backups restored", SEEDS / 4),
        ("member changes", SEEDS / 2),
        ("snapshots installed", SEEDS / 8),
    ];
    for (name, least) in least {
        assert!(total.get(name) > least, "{name}: only {} in all runs", total.get(name));
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
fn fixed_seeds_reach_divergence() {
    let diverged = FIXED_RUNS.get("diverged");
    assert!(diverged > 1, "diverged: only {diverged} in all runs");
}

/// Too few of the fixed seeds change one learner while another one runs.
#[test]
fn learners_restore_configurations_from_differences() {
    let mut total = Report::default();
    for seed in 201..=400 {
        let result = many::run_plan(&run::Plan::leaning(Lean::Members, seed));
        total.add(&result.unwrap_or_else(|failure| many::fail(failure)));
        if total.get("differences sent") >= 10 {
            return;
        }
    }
    panic!("too few differences were sent: {total}");
}

/// Too few of the fixed seeds have this lean to exercise the supervisor.
#[test]
fn supervisors_start_work() {
    let mut total = Report::default();
    for seed in 1..=12 {
        let result = many::run_plan(&run::Plan::leaning(Lean::Supervisors, seed));
        total.add(&result.unwrap_or_else(|failure| many::fail(failure)));
    }
    assert!(total.get("work started") >= 12, "{total}");
}

/// These runs are cheap, and too few of the fixed seeds have their lean.
#[test]
fn clusters_form_and_meet_in_every_way() {
    let mut total = Report::default();
    for seed in 1..=500 {
        let result = many::run_plan(&run::Plan::leaning(Lean::Forming, seed));
        total.add(&result.unwrap_or_else(|failure| many::fail(failure)));
    }
    for name in [
        "requests refused",
        "empty voters replaced",
        "second clusters prevented",
        "second clusters blocked",
        "rivals reported",
        "copies exited",
        "old voters stopped",
    ] {
        assert!(total.get(name) >= 10, "{name}: {total}");
    }
}

#[test]
fn candidates_reach_their_cases() {
    let least = [
        ("steps granted", 40),
        ("steps refused", 100),
        ("step leaders", 12),
        ("lead requests failed", 10),
        ("candidates left", 10),
        ("further locks refused", 5),
        ("leases shared", 1),
        ("handovers", 10),
        ("handovers delayed", 10),
        ("leaders exited", 1),
        ("leaders silent", 1),
        ("leaders kept through a restart", 1),
        ("leaders kept at another member", 1),
        ("departures delayed by disks", 1),
        ("departures refused by disks", 1),
        ("silences timed", 1),
        ("slow callers served", 1),
        ("inherited grants ended", 1),
        ("locks passed on by agents", 5),
        ("spare time passed on by agents", 1),
        ("lost grants ended by agents", 1),
        ("timed locks granted", 20),
        ("timed locks ended by their daemons", 3),
        ("timed locks kept alive", 1),
        ("watched leaders exited", 1),
        ("watched holders exited", 1),
        ("leaders forked", 1),
        ("twins refused", 1),
        ("twins refused by agents", 1),
        ("holders forked", 1),
        ("timed locks extended", 5),
        ("timed locks awaited", 5),
        ("timed requests repeated", 1),
    ];

    // Any change to the protocol changes what a seed does, so the number of seeds is not fixed.
    let mut total = Report::default();
    for seed in 1..=SEEDS {
        let result = many::run_plan(&run::Plan::leaning(Lean::Steps, seed));
        total.add(&result.unwrap_or_else(|failure| many::fail(failure)));

        let has_run_each_lean = seed >= Lean::WITH_STEPS.len() as u64;
        if has_run_each_lean && least.iter().all(|&(name, least)| total.get(name) >= least) {
            return eprintln!("{seed} seeds: {total}");
        }
    }
    panic!("expected at least {least:?}, but the runs had {total}");
}

#[test]
fn fresh_seeds() {
    let first = number("QUORUMD_SIM_FIRST").unwrap_or_else(random_seed);
    let time = number("QUORUMD_SIM_SECONDS").map(Duration::from_secs);
    let count = if time.is_some() { u64::MAX - first } else { FRESH_SEEDS };
    let count = number("QUORUMD_SIM_SEEDS").unwrap_or(count);
    eprintln!("fresh seeds from {first} on");
    many::run_all(first, count, time.unwrap_or(Duration::MAX));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [3, 11] {
        let traces = [Trace::new(Keep::All), Trace::new(Keep::All)];
        for trace in &traces {
            run::run(&run::Plan::of(seed), trace.clone());
        }
        assert!(traces[0].text() == traces[1].text(), "seed {seed} is not replayed exactly");
    }
}

/// Replays one seed and prints its whole trace: `QUORUMD_SIM_SEED=7 cargo test-optimized
/// --test sim replay -- --ignored --nocapture`.
///
/// `QUORUMD_SIM_WITHOUT` leaves out faults and client steps, and `QUORUMD_SIM_MUTATION` switches on
/// a deliberate error. `QUORUMD_SIM_SHRINK=1` searches for the shortest run that fails, and prints
/// the end of its trace.
#[test]
#[ignore = "on request: replays the seed in QUORUMD_SIM_SEED"]
fn replay() {
    let seed = number("QUORUMD_SIM_SEED").expect("set QUORUMD_SIM_SEED to the seed to replay");
    match mutation_from_env() {
        Some(mutation) => mutation.with(|| show(seed)),
        None => show(seed),
    }
}

fn show(seed: u64) {
    let without = std::env::var("QUORUMD_SIM_WITHOUT").unwrap_or_default();
    let mut plan = shrink::plan(seed, &without);
    plan.lean = lean_from_env().unwrap_or_else(|| Lean::of(seed));
    let shrink = std::env::var_os("QUORUMD_SIM_SHRINK").is_some();
    let (result, trace) = many::run_traced(&plan, if shrink { Keep::Last } else { Keep::All });
    match result {
        Ok(report) => eprintln!("{}seed {seed} holds: {report}", trace.text()),
        Err(failure) if shrink => many::fail(failure),
        Err(failure) => panic!("{}{}", trace.text(), failure.message),
    }
}
