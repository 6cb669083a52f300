//! Checks that the invariants find bugs: each deliberate error of `base::mutation` must make
//! one of the first seeds fail.

use std::time::Instant;

use quorumd::base::mutation::{self, Mutation};

use crate::many::{self, Failure};
use crate::run::{Lean, Plan};

/// Errors that show only after rare events, each with the lean that makes these events likely.
/// Everyday runs skip them.
const RARE_ERRORS: &[(Mutation, Lean)] = &[
    (Mutation::AnswerOfEarlierTermCounts, Lean::Elections),
    (Mutation::AppendCommitsUnproven, Lean::Elections),
    (Mutation::CommitByHalf, Lean::Restarts),
    (Mutation::CommitOldTermByCounting, Lean::Elections),
    (Mutation::DedupeOffByOne, Lean::Elections),
    (Mutation::ExpiryIgnoresTerm, Lean::Leases),
    (Mutation::HeartbeatCommitsUnmatched, Lean::Elections),
    (Mutation::LeasesIgnoreVoters, Lean::Failover),
    (Mutation::PromiseFromAnswer, Lean::Leases),
    (Mutation::ReadBeforeOwnCommit, Lean::Elections),
    (Mutation::SharedOvertakes, Lean::Leases),
    (Mutation::DisconnectReleasesLock, Lean::Leases),
    (Mutation::FullLeaderStays, Lean::Damage),
    (Mutation::StartTrustsPageCache, Lean::Restarts),
    (Mutation::ChangeBeforeOwnCommit, Lean::Members),
    (Mutation::ChangeOverUncommitted, Lean::Members),
    (Mutation::InstallKeepsLog, Lean::Members),
    (Mutation::JointHalfCommits, Lean::Members),
    (Mutation::JointHalfElects, Lean::Members),
    (Mutation::JointLeftEarly, Lean::Members),
    (Mutation::SnapshotTakesNewestConfig, Lean::Members),
];

/// Errors that everyday runs look for, and that need a lean.
const LEANING_ERRORS: &[(Mutation, Lean)] = &[
    (Mutation::AgesInVotesIgnored, Lean::Failover),
    (Mutation::BootEndsLocks, Lean::Leases),
    (Mutation::DaemonEndsReportedLease, Lean::Leases),
    (Mutation::ElectionForgetsAges, Lean::Damage),
    (Mutation::LostLeaseRenewed, Lean::Leases),
    (Mutation::RenewalIgnoresEntries, Lean::Damage),
    (Mutation::ReserveRefusesExpiry, Lean::Damage),
    (Mutation::SteeredClock, Lean::Leases),
    (Mutation::CatchUpLosesLog, Lean::Snapshots),
    (Mutation::CommitLostAtStop, Lean::Lives),
    (Mutation::FoundingRepeatsNumbers, Lean::Lives),
    (Mutation::HeartbeatsWaitForAppends, Lean::Failover),
    (Mutation::HoldTimedByLogClock, Lean::Lives),
    (Mutation::RecoveryKeepsRevision, Lean::Lives),
    (Mutation::NewLeaderRestartsLeases, Lean::Failover),
    (Mutation::RestartEndsLeases, Lean::Leases),
    (Mutation::RestoreIgnoresBackup, Lean::Lives),
    (Mutation::StateHeadNotCopied, Lean::Restarts),
    (Mutation::GuardIgnoresDeadline, Lean::Supervisors),
    (Mutation::ReleaseBeforeWorkEnded, Lean::Supervisors),
    (Mutation::StartAfterPause, Lean::Supervisors),
    (Mutation::SupervisorKillsLate, Lean::Supervisors),
    (Mutation::SupervisorNeverKills, Lean::Supervisors),
    (Mutation::SupervisorNeverFences, Lean::Supervisors),
    (Mutation::PlacementIgnored, Lean::Supervisors),
];

/// Largest number of seeds that an everyday run tries for one error.
const SEEDS: u64 = 60;

/// The first failure that an error caused, and the number of seeds tried until then.
struct Found {
    seeds: u64,
    failure: Box<Failure>,
}

/// Runs seeds with an error switched on until one fails. Returns the number of seeds if none does.
fn find_failing_seed(
    mutation: Mutation,
    lean: Lean,
    seeds: impl Iterator<Item = u64>,
) -> Result<Found, u64> {
    let mut count = 0;
    for seed in seeds {
        count += 1;
        let plan = Plan::leaning(lean, seed);
        if let Err(failure) = mutation.with(|| many::run_plan(&plan)) {
            return Ok(Found { seeds: count, failure });
        }
    }
    Err(count)
}

fn lean_for(mutation: Mutation) -> Lean {
    let aimed = RARE_ERRORS.iter().chain(LEANING_ERRORS).find(|(aimed, _)| *aimed == mutation);
    aimed.map_or(Lean::Nothing, |(_, lean)| *lean)
}

/// Returns the error that `QUORUMD_SIM_MUTATION` names.
pub fn mutation_from_env() -> Option<Mutation> {
    let name = std::env::var("QUORUMD_SIM_MUTATION").ok()?;
    let found = Mutation::ALL.iter().copied().find(|mutation| format!("{mutation:?}") == name);
    Some(found.unwrap_or_else(|| panic!("QUORUMD_SIM_MUTATION: unknown error {name}")))
}

/// Returns the lean that `QUORUMD_SIM_LEAN` names.
pub fn lean() -> Option<Lean> {
    let name = std::env::var("QUORUMD_SIM_LEAN").ok()?;
    Some(lean_named(&name).unwrap_or_else(|| panic!("QUORUMD_SIM_LEAN: unknown lean {name}")))
}

/// Returns the lean with this name.
pub fn lean_named(name: &str) -> Option<Lean> {
    Lean::ALL.into_iter().find(|lean| lean.name() == name)
}

/// Runs seeds with each deliberate error until one of them fails.
///
/// `QUORUMD_SIM_MUTATIONS=200 cargo test --all-features --profile sim --test sim mutations --
/// --nocapture` tries up to 200 seeds for each error, and prints how many were needed.
/// `QUORUMD_SIM_MUTATION` selects one error, and `QUORUMD_SIM_LEAN` sets the lean of all runs.
#[test]
fn mutations_are_found() {
    if !mutation::AVAILABLE {
        eprintln!("NOT TESTED: deliberate errors need `--features mutants`");
        return;
    }
    let budget = crate::number("QUORUMD_SIM_MUTATIONS");
    let (only, lean) = (mutation_from_env(), lean());
    let wanted = Mutation::ALL.iter().copied();
    let wanted = wanted.filter(|mutation| only.is_none_or(|only| only == *mutation));
    let rare = |mutation: &Mutation| RARE_ERRORS.iter().any(|(rare, _)| rare == mutation);
    let wanted = wanted.filter(|mutation| budget.is_some() || !rare(mutation));
    let wanted: Vec<Mutation> = wanted.collect();
    let started = Instant::now();
    let results = many::on_all_cores(&wanted, |&mutation| {
        let lean = lean.unwrap_or_else(|| lean_for(mutation));
        let found = find_failing_seed(mutation, lean, 1..=budget.unwrap_or(SEEDS));
        if budget.is_some() {
            show(mutation, lean, &found);
        }
        ((mutation, found), false)
    });
    let missed: Vec<Mutation> =
        results.iter().filter(|(_, found)| found.is_err()).map(|(m, _)| *m).collect();
    let tried = |found: &Result<Found, u64>| found.as_ref().map_or_else(|n| *n, |f| f.seeds);
    let tried: u64 = results.iter().map(|(_, found)| tried(found)).sum();
    let took = started.elapsed().as_secs_f64();
    eprintln!("{} mutations, {tried} seeds in {took:.1} s", results.len());
    assert!(missed.is_empty(), "no check found {missed:?}");
}

fn show(mutation: Mutation, lean: Lean, found: &Result<Found, u64>) {
    match found {
        Ok(Found { seeds, failure }) => {
            let message = failure.message.chars().take(150).collect::<String>();
            eprintln!("{mutation:?} | {lean:?} | {seeds} | {} | {message}", failure.name);
        }
        Err(seeds) => eprintln!("{mutation:?} | {lean:?} | not found in {seeds} |"),
    }
}
