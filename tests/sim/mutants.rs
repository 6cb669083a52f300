//! Checks that the invariants find bugs: each deliberate error of `base::mutation` must make
//! one of the first seeds fail, unless a script or unit test catches it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use quorumd_base::mutation::Mutation;

use crate::many::{self, Failure};
use crate::run::{Lean, Plan};
use crate::trace::Keep;

/// Errors that show only after rare events, each with the lean that makes these events likely.
/// The simulator searches for them only on request. Instead, each has a `caught_by!` beside a
/// script or unit test, which `tests/tidy/mutations.rs` checks.
const RARE_ERRORS: &[(Mutation, Lean)] = &[
    (Mutation::AckBeforeLogBegins, Lean::Snapshots),
    (Mutation::AgesInVotesIgnored, Lean::Failover),
    (Mutation::AgesOnlyWithAck, Lean::Damage),
    (Mutation::AgentForgetsShortening, Lean::Steps),
    (Mutation::AgentForgetsStep, Lean::Steps),
    (Mutation::AnswerOfEarlierTermCounts, Lean::Elections),
    (Mutation::AppendCommitsUnproven, Lean::Elections),
    (Mutation::AppliedRequestAppended, Lean::Snapshots),
    (Mutation::CatchUpRestartsLeases, Lean::Damage),
    (Mutation::ChangeBeforeOwnCommit, Lean::Members),
    (Mutation::ChangeOverUncommitted, Lean::Members),
    (Mutation::CommitByHalf, Lean::Restarts),
    (Mutation::CommitOldTermByCounting, Lean::Elections),
    (Mutation::ConsentOutlastsPause, Lean::Forming),
    (Mutation::CutIgnoresNewMember, Lean::Lives),
    (Mutation::DaemonEndsForeignLease, Lean::Nothing),
    (Mutation::DedupeOffByOne, Lean::Elections),
    (Mutation::DisconnectReleasesLock, Lean::Leases),
    (Mutation::DisplacedLeaseStays, Lean::Steps),
    (Mutation::EarlierHostRenewalCounts, Lean::Leases),
    (Mutation::EarlyClaimCountsFromTurn, Lean::Steps),
    (Mutation::EarlyClaimIsLeftBehind, Lean::Steps),
    (Mutation::ElectionIgnoresSlowDisks, Lean::Slow),
    (Mutation::ExpiryIgnoresTerm, Lean::Leases),
    (Mutation::ExtensionShortensLock, Lean::Steps),
    (Mutation::FenceAcceptsUnclaimed, Lean::Steps),
    (Mutation::FullLeaderStays, Lean::Damage),
    (Mutation::GrantSharesItsLease, Lean::Steps),
    (Mutation::HeartbeatCommitsUnmatched, Lean::Elections),
    (Mutation::HostExpiryEndsNewLease, Lean::Members),
    (Mutation::InstallKeepsLog, Lean::Members),
    (Mutation::JointHalfCommits, Lean::Members),
    (Mutation::JointHalfElects, Lean::Members),
    (Mutation::JointLeftEarly, Lean::Members),
    (Mutation::JumpOutrunsClock, Lean::Rollbacks),
    (Mutation::LaggingVoterLacksAges, Lean::Damage),
    (Mutation::LateAckRepeatsSnapshot, Lean::Snapshots),
    (Mutation::LateRejectionFreesLog, Lean::Snapshots),
    (Mutation::LeaderOvertakesSuccessor, Lean::Slow),
    (Mutation::LeasesIgnoreVoters, Lean::Failover),
    (Mutation::LogClockJumps, Lean::Nothing),
    (Mutation::LostLeaseIgnoresRestart, Lean::Leases),
    (Mutation::OldFormatServes, Lean::Nothing),
    (Mutation::OutdatedSnapshotInstalled, Lean::Snapshots),
    (Mutation::OwnerEndIgnoresClaim, Lean::Steps),
    (Mutation::OwnerIgnoresSlew, Lean::Steps),
    (Mutation::OwnerNotChecked, Lean::Steps),
    (Mutation::OwnerOfLastClaim, Lean::Steps),
    (Mutation::OwnerReturnsLate, Lean::Steps),
    (Mutation::DeadlineFromResponse, Lean::Leases),
    (Mutation::QueuedWriteHangs, Lean::Slow),
    (Mutation::ReadBeforeOwnCommit, Lean::Elections),
    (Mutation::ReadWaitsForRemovedVoter, Lean::Members),
    (Mutation::RemovedNodeGetsLaterEntries, Lean::Members),
    (Mutation::RepeatedRejectionCounts, Lean::Elections),
    (Mutation::ReserveRefusesSnapshot, Lean::Damage),
    (Mutation::RestartAssumesOutage, Lean::Damage),
    (Mutation::RestartCoversAll, Lean::Restarts),
    (Mutation::RestartForgetsProcess, Lean::Steps),
    (Mutation::RestartRenewsUnknownLease, Lean::Damage),
    (Mutation::SaveTrustsReplacedEntry, Lean::Members),
    (Mutation::SharedLeaseEndsEarly, Lean::Steps),
    (Mutation::SharedOvertakes, Lean::Leases),
    (Mutation::ShortStepShortensLease, Lean::Steps),
    (Mutation::SilentMemberBlocksSnapshots, Lean::Snapshots),
    (Mutation::SlowRiseStands, Lean::Rollbacks),
    (Mutation::SnapshotRestartsLeases, Lean::Damage),
    (Mutation::SnapshotTakesNewestConfig, Lean::Members),
    (Mutation::StartTrustsPageCache, Lean::Restarts),
    (Mutation::StepBeforeFirstWrite, Lean::Steps),
    (Mutation::StepGrantedDuringRelease, Lean::Steps),
    (Mutation::StepGrantedWhileShortening, Lean::Steps),
    (Mutation::TakenOverLeaseRenewed, Lean::Leases),
    (Mutation::TieLoserWaits, Lean::Failover),
    (Mutation::ExitEndsAllGrants, Lean::Steps),
    (Mutation::TimedLockIgnoresOthers, Lean::Steps),
    (Mutation::TimedLockIgnoresWait, Lean::Steps),
    (Mutation::TransferRestartsLease, Lean::Damage),
    (Mutation::TxnReadsUnbounded, Lean::Sizes),
    (Mutation::UnappliedLeasesIgnored, Lean::Damage),
    (Mutation::UnusableRenewalCounts, Lean::Damage),
    (Mutation::VoterCampaignsAfterSlowWrite, Lean::Failover),
    (Mutation::WatchStartQueued, Lean::Snapshots),
];

/// Errors that the simulator must find, and that need a lean.
const LEANING_ERRORS: &[(Mutation, Lean)] = &[
    (Mutation::AddressContestIgnored, Lean::Supervisors),
    (Mutation::BlankNodeDoesNotListen, Lean::Forming),
    (Mutation::BootEndsLocks, Lean::Leases),
    (Mutation::CandidateDropsLateVote, Lean::Slow),
    (Mutation::CatchUpLosesLog, Lean::Snapshots),
    (Mutation::CommitLostAtStop, Lean::Lives),
    (Mutation::ConsentFromListeningCounts, Lean::Forming),
    (Mutation::ConsentKeepsOwnConsents, Lean::Forming),
    (Mutation::CreatorStillConsents, Lean::Forming),
    (Mutation::CrossingPreVotesTie, Lean::Slow),
    (Mutation::DaemonEndsReportedLease, Lean::Leases),
    (Mutation::ElectionForgetsAges, Lean::Damage),
    (Mutation::ExpiredAddressIgnored, Lean::Services),
    (Mutation::FailedStopNeedsFence, Lean::Supervisors),
    (Mutation::FenceAcceptsFormerHolder, Lean::Leases),
    (Mutation::FenceAcceptsWaiter, Lean::Leases),
    (Mutation::FlapStopsWork, Lean::Services),
    (Mutation::FoundingRepeatsNumbers, Lean::Lives),
    (Mutation::GuardIgnoresDeadline, Lean::Supervisors),
    (Mutation::HeartbeatsWaitForAppends, Lean::Failover),
    (Mutation::HoldTimedByLogClock, Lean::Lives),
    (Mutation::LostLeaseRenewed, Lean::Leases),
    (Mutation::NewLeaderRestartsLeases, Lean::Failover),
    (Mutation::OutdatedTokenGranted, Lean::Steps),
    (Mutation::PinSkipped, Lean::Services),
    (Mutation::PlacementIgnored, Lean::Supervisors),
    (Mutation::PreVoteEndsSlowElection, Lean::Slow),
    (Mutation::RecoveryKeepsRevision, Lean::Lives),
    (Mutation::ReleaseBeforeWorkEnded, Lean::Supervisors),
    (Mutation::RenewalIgnoresEntries, Lean::Damage),
    (Mutation::ReserveRefusesExpiry, Lean::Damage),
    (Mutation::RestartAnnouncedOnce, Lean::Failover),
    (Mutation::RestartAssumesSpareTime, Lean::Steps),
    (Mutation::RestartEndsLeases, Lean::Failover),
    (Mutation::RestartForgetsStep, Lean::Steps),
    (Mutation::RestartIgnoresHolders, Lean::Failover),
    (Mutation::RestoreIgnoresBackup, Lean::Lives),
    (Mutation::RiseOmitted, Lean::Rollbacks),
    (Mutation::RunningLeaderNeverRises, Lean::Rollbacks),
    (Mutation::SharedIdServed, Lean::Steps),
    (Mutation::ShortStepEndsLongStep, Lean::Steps),
    (Mutation::SilentWaiterKeepsTurn, Lean::Steps),
    (Mutation::StartAfterPause, Lean::Supervisors),
    (Mutation::StateHeadNotCopied, Lean::Restarts),
    (Mutation::SteeredClock, Lean::Leases),
    (Mutation::StepIgnoresSlowClock, Lean::Steps),
    (Mutation::StepWithoutRenewal, Lean::Steps),
    (Mutation::SupervisorKillsLate, Lean::Supervisors),
    (Mutation::SupervisorNeverFences, Lean::Supervisors),
    (Mutation::SupervisorNeverKills, Lean::Supervisors),
    (Mutation::WaiterKeepsLowToken, Lean::Rollbacks),
    (Mutation::WatchCrossesLostRevisions, Lean::Rollbacks),
];

/// Largest number of seeds that are tried for one error by default.
const SEEDS: u64 = 60;
/// The same for runs without logs, each of which costs a hundredth of another.
const FORMING_SEEDS: u64 = 100 * SEEDS;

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
        if let Err(failure) = mutation.with(|| many::run_traced(&plan, Keep::Nothing).0) {
            return Ok(Found { seeds: count, failure });
        }
    }
    Err(count)
}

fn lean_for(mutation: Mutation) -> Lean {
    let aimed = RARE_ERRORS.iter().chain(LEANING_ERRORS).find(|(aimed, _)| *aimed == mutation);
    aimed.map_or(Lean::Nothing, |(_, lean)| *lean)
}

/// Runs seeds with each deliberate error until one of them fails.
///
/// `QUORUMD_SIM_MUTATIONS=200 cargo test --profile sim --test sim mutations --
/// --ignored --nocapture` tries up to 200 seeds for each error, including the rare ones.
/// `QUORUMD_SIM_MUTATION` selects one error, and `QUORUMD_SIM_LEAN` sets the lean of all runs.
#[test]
#[ignore = "long: searches for each deliberate error"]
fn long_mutations_are_found() {
    let budget = crate::number("QUORUMD_SIM_MUTATIONS");
    let only = crate::mutation_from_env();
    let lean = crate::lean_from_env();
    let wanted = Mutation::ALL.iter().copied();
    let wanted = wanted.filter(|mutation| only.is_none_or(|only| only == *mutation));
    let rare = |mutation: &Mutation| RARE_ERRORS.iter().any(|(rare, _)| rare == mutation);
    let wanted = wanted.filter(|mutation| budget.is_some() || only.is_some() || !rare(mutation));
    let wanted: Vec<Mutation> = wanted.collect();
    let started = Instant::now();
    let results = on_all_cores(&wanted, |&mutation| {
        let lean = lean.unwrap_or_else(|| lean_for(mutation));
        let seeds = if lean == Lean::Forming { FORMING_SEEDS } else { SEEDS };
        let found = find_failing_seed(mutation, lean, 1..=budget.unwrap_or(seeds));
        show(mutation, lean, &found);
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

/// Calls `work` for each item on all cores, and returns the results in the order of the items.
/// Begins no further item once `work` has returned true.
fn on_all_cores<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> (R, bool) + Sync) -> Vec<R> {
    let (next, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    let results: Mutex<Vec<(usize, R)>> = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..many::threads().min(items.len()) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(at) else { return };
                    let (result, enough) = work(item);
                    stop.fetch_or(enough, Ordering::Relaxed);
                    results.lock().expect("no thread panics with this lock").push((at, result));
                }
            });
        }
    });
    let mut results = results.into_inner().expect("no thread panics with this lock");
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
