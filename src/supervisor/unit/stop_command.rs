//! Decides whether the `ExecStop=` of a unit has failed to undo what the unit has started.
//!
//! A pool, a replicated disk or a container is outside the unit's control group, so the kernel has
//! no evidence about it. systemd calls such a unit stopped whatever its `ExecStop=` has achieved.
//! It does not even run that command if the unit is still starting or reloading.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use quorumd_base::mutant;

use super::state::UnitState;

const DAY_SECONDS: u64 = 86_400;
/// These programs only signal the unit's own processes, about which the kernel does have evidence.
/// They fail whenever their daemon hangs, which is just when it must fail over.
const SIGNAL_SENDERS: [&str; 6] =
    ["apachectl", "kill", "nginx", "pg_ctl", "pg_ctlcluster", "start-stop-daemon"];
/// The `$0` of the generated copies of `ExecStop=`, which run after a failed start
/// (`end_record.rs`).
pub(super) const CLEANUP: &str = "quorumd-failed-start";

/// The exit statuses by which programs report SIGINT, SIGKILL and SIGTERM.
const INTERRUPTED: [&str; 3] = ["130", "137", "143"];

/// When a failed `ExecStop=` keeps the service on its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopRule {
    /// With `fence: none`, and for a job.
    Never,
    /// Without `fence`: if the unit had no process whose end the kernel could confirm.
    WithoutProcess,
    /// With a fence.
    Always,
}

/// What is known about the last run of a unit that is at rest.
#[derive(Clone, Debug, Default)]
pub struct LastRun {
    /// When the unit was last stopped before this run.
    pub earlier_stop: u64,
    /// True if the unit was seen with a daemon that its start had forked.
    pub has_forked: bool,
    /// The properties `ExecStop`, `ExecStart` and `ExecStopPost`.
    pub stop: String,
    pub start: String,
    pub stop_post: String,
    /// What the unit has recorded (`end_record.rs`).
    pub has_failed_start: bool,
    pub was_interrupted: bool,
}

impl LastRun {
    fn was_stopped(&self, unit: &UnitState) -> bool {
        unit.stopped_at > self.earlier_stop && unit.was_stopped_alive()
    }
}

impl StopRule {
    /// Returns true if the runs of this unit must be remembered.
    pub(super) fn may_apply(self, unit: &UnitState) -> bool {
        match self {
            Self::Never => false,
            Self::WithoutProcess => unit.needs_no_process(),
            Self::Always => true,
        }
    }

    /// Returns true if the commands of this run must be judged.
    pub(super) fn applies(self, unit: &UnitState, run: &LastRun) -> bool {
        match self {
            Self::Never => false,
            Self::WithoutProcess => {
                mutant!(FailedStopNeedsFence, return false);
                unit.needs_no_process() && !unit.had_main_process() && !run.has_forked
            }
            Self::Always => unit.needs_no_process() || run.was_stopped(unit),
        }
    }

    /// Says how the `ExecStop=` of a unit at rest has failed, or why systemd has skipped it.
    pub fn judge(self, unit: &UnitState, run: &LastRun) -> Option<String> {
        if !self.applies(unit, run) {
            return None;
        }

        if !run.was_interrupted && self.excuses_start(unit, run) {
            return None;
        }

        let failure = failure(unit, &run.stop).filter(|_| run.was_stopped(unit));
        if failure.is_some() || !unit.needs_no_process() || !may_be_skipped(&run.stop) {
            return failure;
        }
        omission(unit, (!run.was_interrupted).then_some(&run.start))
    }

    /// A host that cannot start the work must not keep it from the others. But with a fence, a
    /// start that got as far as importing a pool counts as undone only with evidence.
    fn excuses_start(self, unit: &UnitState, run: &LastRun) -> bool {
        if self == Self::Always {
            return run.has_failed_start && was_cleaned_up(unit, run);
        }

        // A unit whose file the generator has not seen records nothing.
        let was_never_active = unit.stopped_at <= run.earlier_stop;
        run.has_failed_start
            || (was_never_active && matches!(unit.result.as_str(), "exit-code" | "timeout"))
    }
}

/// Returns true if a copy of each stop command has succeeded after an error of the start. A start
/// that was killed or has timed out may still take effect later.
fn was_cleaned_up(unit: &UnitState, run: &LastRun) -> bool {
    let copies = run.stop_post.split("{ path=").filter(|command| command.contains(CLEANUP));
    let successes = copies.flat_map(results).filter(|fields| exit_status(fields) == Some("0"));
    unit.result == "exit-code" && successes.count() == programs(&run.stop).count()
}

fn exit_status(fields: &str) -> Option<&str> {
    fields.split_once(" ; code=exited ; status=")?.1.split([' ', '/']).next()
}

/// Returns true if the property `ExecStop` has a command whose work no signal can replace.
pub(super) fn is_needed(shown: &str) -> bool {
    programs(shown).any(|program| !SIGNAL_SENDERS.contains(&program))
}

/// Returns the file name of each command.
fn programs(shown: &str) -> impl Iterator<Item = &str> {
    let commands = shown.split("{ path=").skip(1);
    commands.filter_map(|command| command.split(" ; ").next()?.rsplit('/').next())
}

/// Returns true if no command of a needed `ExecStop` is known to have run.
pub(super) fn may_be_skipped(shown: &str) -> bool {
    is_needed(shown) && !has_any_run(shown)
}

pub(super) fn has_any_run(shown: &str) -> bool {
    results(shown).any(has_run)
}

/// Counts an `ExecStop=` that [`may_be_skipped`] as skipped, unless there is evidence against that.
/// The unit is at rest. `start` is its property `ExecStart`, or `None` after an interruption.
fn omission(unit: &UnitState, start: Option<&str>) -> Option<String> {
    // Without the generator's drop-ins, systemd unloads the unit after every clean stop.
    if unit.started_at == 0 && unit.stopped_at == 0 {
        return None;
    }

    let has_been_active = unit.stopped_at >= unit.started_at;
    let (is_skipped, action) = if has_been_active {
        (unit.can_reload && !unit.has_crashed(), "reload")
    } else {
        (!start.is_some_and(|start| was_start_refused(unit, start)), "start")
    };
    is_skipped
        .then(|| format!("the ExecStop= of {} was skipped after an incomplete {action}", unit.id))
}

/// Returns true if a start has failed by itself before any `ExecStart=` succeeded. The stop was
/// attempted then, and whatever its result, a host that lacks the pool must not block others.
fn was_start_refused(unit: &UnitState, start: &str) -> bool {
    let Some(first) = results(start).next().filter(|fields| has_run(fields)) else {
        return !matches!(unit.result.as_str(), "core-dump" | "signal" | "success" | "timeout");
    };

    let is_own_error = exit_status(first).is_some_and(|it| it != "0" && !INTERRUPTED.contains(&it));
    is_own_error && first.starts_with("no") && unit.result != "timeout"
}

/// Returns the fields of each command that follow its arguments, which may contain anything.
fn results(shown: &str) -> impl Iterator<Item = &str> {
    shown.split(" ; ignore_errors=").skip(1)
}

fn has_run(fields: &str) -> bool {
    !fields.contains(" ; pid=0 ; ")
}

/// Says how a command has failed. `shown` is the property `ExecStop` of a unit that is at rest.
fn failure(unit: &UnitState, shown: &str) -> Option<String> {
    if !is_needed(shown) {
        return None;
    }

    let mut commands = results(shown).peekable();
    if !has_run(commands.peek()?) && may_have_failed(unit) {
        return Some(format!("the ExecStop= of {} may have failed", unit.id));
    }

    let outcome = commands.find_map(|fields| command_failure(unit, fields))?;
    Some(format!("the ExecStop= of {} {outcome}", unit.id))
}

/// systemd forgets how the commands have ended when it reloads, or starts the unit again.
fn may_have_failed(unit: &UnitState) -> bool {
    // A start that fails hides the result of the stop too. For a unit with a main process, the
    // usual cause is a typo in its configuration, which must not prevent a failover.
    let is_result_of_stop = unit.started_at < unit.stopped_at && !unit.had_ended_before_stop();
    matches!(unit.result.as_str(), "core-dump" | "exit-code" | "signal" | "timeout")
        && (unit.is_oneshot || is_result_of_stop)
}

/// `fields` is like `no ; start_time=[…] ; stop_time=[…] ; pid=7 ; code=exited ; status=1 }`.
fn command_failure(unit: &UnitState, fields: &str) -> Option<String> {
    let (fields, _) = fields.split_once(" }")?;
    let field = |name| fields.split(" ; ").find_map(|field| field.strip_prefix(name));
    if field("pid=")? == "0" {
        return None;
    }

    // A command may catch the signal that ends its time, and exit with 0.
    let times = second_of_day(field("start_time=")?).zip(second_of_day(field("stop_time=")?));
    let seconds = times.map(|(start, stop)| (stop + DAY_SECONDS - start) % DAY_SECONDS);
    let used_all = seconds.zip(unit.stop_timeout).is_none_or(|(used, max)| used >= max.as_secs());

    // The unit's result takes `SuccessExitStatus=` into account.
    let counts_errors = fields.starts_with("no") && !unit.has_succeeded();
    match (field("code=")?, field("status=")?) {
        _ if unit.result == "timeout" && used_all => Some("has timed out".to_owned()),
        ("exited", "0") => None,
        ("exited", status) => counts_errors.then(|| format!("has exited with {status}")),
        _ => Some("was killed".to_owned()),
    }
}

/// Reads a time such as `[Fri 2027-01-01 03:00:07 UTC]`.
fn second_of_day(time: &str) -> Option<u64> {
    let mut numbers = time.split(' ').nth(2)?.split(':');
    numbers
        .try_fold(0, |seconds, number| Some(seconds * 60 + u64::from(number.parse::<u8>().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_excuses_only_an_exit_status() {
        for (result, ignores, end, status, wanted) in [
            ("success", "no", 0, "7 ; code=exited ; status=0", None),
            ("success", "no", 0, "7 ; code=exited ; status=3", None),
            ("signal", "no", 0, "0 ; code=(null) ; status=0/0", None),
            ("timeout", "yes", 0, "7 ; code=exited ; status=1", None),
            ("exit-code", "no", 0, "7 ; code=exited ; status=32", Some("has exited with 32")),
            ("success", "yes", 0, "7 ; code=killed ; status=9/KILL", Some("was killed")),
            ("timeout", "yes", 4, "7 ; code=exited ; status=0", Some("has timed out")),
        ] {
            let unit = UnitState::read(&format!("Id=u\nResult={result}\nTimeoutStopUSec=5s"));
            let shown = format!(
                "{{ path=sh ; argv[]=sh -c {{ a ; pid=0 }}\n\nb ; ignore_errors={ignores} ; \
                 start_time=[Thu 2026-12-31 23:59:59 UTC] ; \
                 stop_time=[Fri 2027-01-01 00:00:0{end} UTC] ; pid={status} }}"
            );
            let wanted = wanted.map(|outcome| format!("the ExecStop= of u {outcome}"));
            assert_eq!(failure(&unit[0], &shown), wanted, "{shown}");
        }
    }

    #[test]
    fn a_hung_daemon_fails_over_unless_another_command_was_left_out() {
        let unit = UnitState::read("Result=timeout").remove(0);
        let hung = "{ path=/usr/bin/pg_ctlcluster ; ignore_errors=no ; start_time=[n/a] ; \
                    stop_time=[n/a] ; pid=7 ; code=killed ; status=15/TERM }";
        assert_eq!(failure(&unit, hung), None);
        assert!(failure(&unit, &format!("{hung}\n{{ path=umount ; pid=0 }}")).is_some());
    }

    #[test]
    fn a_result_that_systemd_has_forgotten_is_no_success() {
        let shown = "{ path=a ; ignore_errors=no ; pid=0 ; code=(null) ; status=0/0 }";
        let has_failed = |kind: &str, result: &str, started_at: u64| {
            let unit = UnitState::read(&format!(
                "Type={kind}\nResult={result}\nActiveExitTimestampMonotonic=5\n\
                 InactiveExitTimestampMonotonic={started_at}"
            ));
            failure(&unit[0], shown).is_some()
        };
        assert!(has_failed("simple", "exit-code", 1) && has_failed("oneshot", "exit-code", 9));
        assert!(!has_failed("oneshot", "success", 1) && !has_failed("simple", "watchdog", 1));
        assert!(!has_failed("simple", "exit-code", 9));
    }

    const NOT_RUN: &str = "{ path=a ; ignore_errors=no ; pid=0 ; code=(null) ; status=0/0 }";

    #[test]
    fn only_a_start_that_fails_at_its_first_command_leaves_nothing() {
        for (result, ignores, end, is_failure) in [
            ("exit-code", "no", "7 ; code=exited ; status=1", false),
            ("exit-code", "no", "0 ; code=(null) ; status=0/0", false),
            ("exit-code", "no", "7 ; code=exited ; status=0", true),
            ("exit-code", "no", "7 ; code=exited ; status=143", true),
            ("timeout", "no", "7 ; code=exited ; status=1", true),
            ("signal", "no", "7 ; code=killed ; status=15/TERM", true),
            ("success", "yes", "7 ; code=exited ; status=1", true),
            ("success", "yes", "0 ; code=(null) ; status=0/0", true),
        ] {
            let shown = format!("Result={result}\nInactiveExitTimestampMonotonic=5");
            let unit = UnitState::read(&shown).remove(0);
            let start = format!("{{ path=a ; ignore_errors={ignores} ; pid={end} }}");
            assert_eq!(omission(&unit, Some(&start)).is_some(), is_failure, "{start}");
            assert!(omission(&unit, None).is_some());
        }
    }

    #[test]
    fn a_unit_that_can_reload_needs_evidence_of_its_stop_command() {
        let run = &NOT_RUN.replace("pid=0", "pid=7");
        assert!(may_be_skipped(NOT_RUN) && !may_be_skipped(run) && !may_be_skipped(""));

        for (lines, is_skipped) in [
            ("Result=success", true),
            ("Result=signal", true),
            ("Result=signal\nExecMainStatus=1\nType=oneshot", true),
            ("Result=exit-code\nExecMainStatus=1\nExecMainExitTimestampMonotonic=4", false),
            ("Result=exit-code\nExecMainStatus=1\nExecMainExitTimestampMonotonic=6", true),
            ("Result=watchdog\nExecMainStatus=6\nExecMainExitTimestampMonotonic=6", false),
            ("Result=success\nCanReload=no", false),
        ] {
            let shown = format!("CanReload=yes\nActiveExitTimestampMonotonic=5\n{lines}");
            let omission = omission(&UnitState::read(&shown)[0], Some(NOT_RUN));
            assert_eq!(omission.is_some(), is_skipped, "{lines}");
        }
    }

    fn command(path: &str, status: u8) -> String {
        format!(
            "{{ path={path} ; ignore_errors=no ; start_time=[n/a] ; stop_time=[n/a] ; pid=7 ; \
             code=exited ; status={status} }}"
        )
    }

    /// Returns whether the service stays with `fence: none`, without `fence`, and with a fence.
    fn stays(lines: &str, run: &LastRun) -> [bool; 3] {
        let shown = format!(
            "Id=u.service\nResult=exit-code\nRemainAfterExit=yes\n\
             InactiveExitTimestampMonotonic=1\n{lines}"
        );
        let unit = UnitState::read(&shown).remove(0);
        [StopRule::Never, StopRule::WithoutProcess, StopRule::Always]
            .map(|rule| rule.judge(&unit, run).is_some())
    }

    #[test]
    fn without_a_fence_only_a_unit_without_processes_stays_after_a_failed_stop() {
        for (lines, has_forked, is_kept) in [
            ("Type=oneshot\nExecMainExitTimestampMonotonic=2", false, true),
            ("Type=simple\nExecMainExitTimestampMonotonic=2", false, true),
            ("Type=forking", false, true),
            ("Type=forking", true, false),
            ("Type=simple\nExecMainExitTimestampMonotonic=6", false, false),
            ("Type=simple\nExecMainExitTimestampMonotonic=4\nExecMainStatus=9", false, false),
            ("Type=simple\nRemainAfterExit=no", false, false),
            ("Type=notify", false, false),
        ] {
            let run = LastRun { has_forked, stop: command("docker", 1), ..LastRun::default() };
            let lines = format!("ActiveExitTimestampMonotonic=5\n{lines}");
            assert_eq!(stays(&lines, &run), [false, is_kept, true], "{lines}");
        }
    }

    #[test]
    fn a_failed_cleanup_keeps_only_a_fenced_service_whose_start_has_done_something() {
        for (result, first_start, cleanup, was_interrupted, wanted) in [
            ("exit-code", 1, 0, false, [false, false, false]),
            ("exit-code", 1, 1, false, [false, false, false]),
            ("exit-code", 0, 0, false, [false, false, false]),
            ("exit-code", 0, 1, false, [false, false, true]),
            ("timeout", 1, 0, false, [false, false, true]),
            ("exit-code", 1, 0, true, [false, true, true]),
        ] {
            let run = LastRun {
                stop: NOT_RUN.to_owned(),
                start: command("zpool", first_start),
                stop_post: command("sh", 0) + &command(CLEANUP, cleanup),
                has_failed_start: true,
                was_interrupted,
                ..LastRun::default()
            };
            assert_eq!(stays(&format!("Type=oneshot\nResult={result}"), &run), wanted, "{run:?}");
        }
    }

    #[test]
    fn without_a_fence_a_start_that_times_out_needs_no_record() {
        let run = LastRun { stop: NOT_RUN.to_owned(), ..LastRun::default() };
        assert_eq!(stays("Type=forking\nResult=timeout", &run), [false, false, true]);
    }

    #[test]
    fn a_command_that_runs_after_a_crash_is_not_judged() {
        let is_judged = |main_end: u64, remains: &str| {
            let shown = format!(
                "Id=u.service\nActiveExitTimestampMonotonic=5\nRemainAfterExit={remains}\n\
                 ExecMainExitTimestampMonotonic={main_end}"
            );
            UnitState::read(&shown)[0].was_stopped_alive()
        };
        assert!(!is_judged(4, "no"));
        assert!(is_judged(6, "no") && is_judged(0, "no") && is_judged(4, "yes"));
    }
}
