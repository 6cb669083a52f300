//! Shows that the runs can fail: they find deliberate errors.
//!
//! Each error gets runs with the faults that can expose it, until the right check fails. Most need
//! minutes and luck, so `QUORUMD_FAULTS_ERRORS` must name them, or be `all`.

use quorumd::base::mutation::Mutation;

use crate::history::{SECOND, Time};
use crate::run::{Plan, run};
use crate::{is_ready_to_run, plan, setting};

const RUNS_MAX: u64 = 6;

/// The name of an error, the seconds of each run, the faults that expose the error, and the checks
/// of which one must fail.
const ERRORS: &[(&str, Time, &str, &str)] = &[
    ("SlotsOffByOne", 5, "Loss", "validity_exclusive"),
    ("SyncSkipped", 30, "Blackout", "linearizable,no_crash"),
    ("AckBeforeSync", 60, "SlowDisk,HungDisk,Blackout", "linearizable,no_crash"),
    ("LogRecordsSharePage", 60, "SlowDisk,PowerCut", "linearizable,no_crash"),
    ("BootEndsLocks", 60, "Kill", "validity_exclusive"),
    ("DaemonEndsReportedLease", 60, "Restart", "validity_exclusive"),
    ("KeepaliveWithoutQuorum", 60, "Isolate,Partition", "validity_exclusive,work_exclusive"),
    ("NewLeaderShortensLeases", 60, "Isolate,PowerCut", "validity_exclusive"),
    ("LostLeaseRenewed", 60, "Isolate", "progress"),
    ("ExitEndsAllGrants", 60, "StepDate", "steps_exclusive"),
    ("FenceAcceptsFormerHolder", 20, "Pause", "linearizable"),
];

fn is_found(name: &'static str, seconds: Time, faults: &str, checks: &str) -> bool {
    eprintln!("{name} is planted, so runs should fail");
    let first = setting("SEED").unwrap_or(1);
    (first..first + RUNS_MAX).any(|seed| {
        let mut plan = Plan {
            name,
            nemeses: 3,
            released: None,
            is_declared: false,
            has_proxies: false,
            ..plan(seed)
        };
        plan.restrict(faults);
        // These errors concern the callers of daemons.
        plan.has_agents = false;
        plan.duration = seconds * SECOND;
        let mutation = Mutation::ALL.iter().find(|it| format!("{it:?}") == name);
        plan.version.mutation = Some(*mutation.expect("no mutation has this name"));
        run(&plan).iter().any(|violation| checks.split(',').any(|check| check == violation.check))
    })
}

#[test]
#[ignore = "long: a search under random faults, as root"]
fn long_known_errors_are_found() {
    if is_ready_to_run() {
        let names = setting("ERRORS").unwrap_or_else(|| ERRORS[0].0.to_owned());
        let is_named = |name: &str| names == "all" || names.split(',').any(|it| it == name);
        let named: Vec<_> = ERRORS.iter().filter(|(name, ..)| is_named(name)).collect();
        assert!(!named.is_empty(), "{names} is not in the list of errors");
        let missed: Vec<_> = named.iter().filter(|it| !is_found(it.0, it.1, it.2, it.3)).collect();
        assert!(missed.is_empty(), "{RUNS_MAX} runs have not found {missed:?}");
    }
}
