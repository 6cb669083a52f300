//! Runs many seeds on all cores, and reports a failure with the last lines of its trace.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::run::{self, Lean, Plan, Report};
use crate::shrink;
use crate::trace::{Keep, Trace};

/// A run in which an invariant or an assertion failed.
#[derive(Clone, Debug)]
pub struct Failure {
    pub plan: Plan,
    /// Number of faults drawn before the failure.
    pub faults: u64,
    /// Number of client steps begun before the failure.
    pub begun: u64,
    /// The name of the invariant, or the file and line of the failed assertion.
    pub name: String,
    /// The whole panic message.
    pub message: String,
    /// The last lines of the trace.
    pub trace: String,
}

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
    static PANIC_LOCATION: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs one plan without printing panics. A run that fails is repeated, to record the last lines of
/// its trace.
pub fn run_plan(plan: &Plan) -> Result<Report, Box<Failure>> {
    let (result, _) = run_traced(plan, Keep::Nothing);
    result.or_else(|_| run_traced(plan, Keep::Last).0)
}

/// Runs one plan without printing panics, and returns its trace too.
pub fn run_traced(plan: &Plan, keep: Keep) -> (Result<Report, Box<Failure>>, Trace) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let place = info.location().map(|at| format!("{}:{}", at.file(), at.line()));
            PANIC_LOCATION.set(place.unwrap_or_default());
            if !QUIET.get() {
                usual(info);
            }
        }));
    });
    let trace = Trace::new(keep);
    let copy = trace.clone();
    QUIET.set(true);
    let result = catch_unwind(AssertUnwindSafe(|| run::run(plan, copy)));
    QUIET.set(false);
    let result = result.map_err(|cause| {
        let message = cause.downcast_ref::<String>().cloned();
        let message = message.or_else(|| cause.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        let message = message.unwrap_or_default();
        let name = failure_name(&message, &PANIC_LOCATION.take());
        let (faults, begun) = trace.counts();
        let trace = trace.text();
        Box::new(Failure { plan: plan.clone(), faults, begun, name, message, trace })
    });
    (result, trace)
}

/// Returns the name of a failure. A message that begins with `invariant <name>` comes from a check
/// of the simulator, any other from an assertion in the code under test.
fn failure_name(message: &str, place: &str) -> String {
    let named = message.strip_prefix("invariant ").and_then(|rest| rest.split([' ', ':']).next());
    named.map_or_else(|| format!("assertion at {place}"), str::to_owned)
}

/// Returns the number of threads that run seeds.
pub fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Runs `count` seeds from `first` on, or as many as fit into `time`. The first failure ends the
/// run. If `QUORUMD_SIM_GO_ON` is set, the run continues and prints a line for each failure. At the
/// end it panics with the shortest form of the first failure.
pub fn run_all(first: u64, count: u64, time: Duration) -> Report {
    let (started, continue_on_failure) =
        (Instant::now(), std::env::var_os("QUORUMD_SIM_GO_ON").is_some());
    let next = AtomicU64::new(0);
    let done: Mutex<(u64, Report, Vec<Box<Failure>>)> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(|| {
                while started.elapsed() < time {
                    let seed = first + next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    let lean = crate::lean_from_env().unwrap_or_else(|| Lean::of(seed));
                    let result = run_plan(&Plan::leaning(lean, seed));
                    let mut done = done.lock().expect("no thread panics with this lock");
                    done.0 += 1;
                    match result {
                        Ok(report) => done.1.add(&report),
                        Err(failure) => {
                            eprintln!("seed {seed}: {} ({})", failure.message, failure.name);
                            done.2.push(failure);
                        }
                    }
                    if done.0.is_multiple_of(10_000) {
                        eprintln!("{} seeds in {:.0} s", done.0, started.elapsed().as_secs_f64());
                    }
                    if !done.2.is_empty() && !continue_on_failure {
                        return;
                    }
                }
            });
        }
    });
    let (count, total, failures) = done.into_inner().expect("no thread panics with this lock");
    let seconds = started.elapsed().as_secs_f64();
    eprintln!("{count} seeds from {first} on in {seconds:.1} s: {total}");
    if let Some(failure) = failures.into_iter().next() {
        fail(failure);
    }
    total
}

/// Shortens a failure, prints its trace and the command that replays it, and panics.
pub fn fail(failure: Box<Failure>) -> ! {
    eprintln!("seed {} fails: {}", failure.plan.seed, failure.message);
    let shorter = shrink::shrink(failure);
    let (seed, without) = (shorter.plan.seed, shrink::left_out(&shorter.plan));
    let lean = shorter.plan.lean.name();
    // Members diverge only with this feature, so it changes the run of a seed.
    let replay = format!(
        "QUORUMD_SIM_LEAN={lean} QUORUMD_SIM_SEED={seed} cargo test-optimized \
         --test sim replay -- --ignored --nocapture"
    );
    eprintln!("{}", shorter.trace);
    eprintln!("seed {seed} ({lean}) fails. Replay it, or its shortest form, with:\n{replay}");
    if !without.is_empty() {
        eprintln!("QUORUMD_SIM_WITHOUT=\"{without}\" {replay}");
    }
    panic!("seed {seed}: {}", shorter.message);
}
