//! What systemd says about a unit, read from the output of `systemctl show`.

use std::time::Duration;

use quorumd_base::Span;

/// The option of `systemctl show` for everything that [`UnitState::read`] needs.
pub(crate) const PROPERTIES: &str = "--property=Id,LoadState,ActiveState,SubState,Job,Result,\
    ConditionResult,NRestarts,MainPID,ControlPID,TimeoutStopUSec,DefaultDependencies,After,Wants,\
    BoundBy,ConsistsOf,RequiredBy,RequisiteOf,Triggers,Where,ConditionTimestampMonotonic,\
    InactiveExitTimestampMonotonic,ControlGroup,What,Requires,ActiveExitTimestampMonotonic,\
    ExecMainExitTimestampMonotonic,RemainAfterExit,Type,TimeoutStartUSec,InvocationID,CanReload,\
    ExecMainStatus";

/// `ActiveState=`, as systemctl(1) lists its values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ActiveState {
    Activating,
    Active,
    Reloading,
    Deactivating,
    Inactive,
    Failed,
    /// The unit is known neither to work nor to have stopped.
    #[default]
    Unknown,
}

impl ActiveState {
    fn read(text: &str) -> Self {
        match text {
            "activating" => Self::Activating,
            "active" => Self::Active,
            "reloading" | "refreshing" => Self::Reloading,
            "deactivating" => Self::Deactivating,
            "inactive" => Self::Inactive,
            "failed" => Self::Failed,
            _ => Self::Unknown,
        }
    }
}

/// The state of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitState {
    /// The name of the unit, even if systemd was asked for an alias.
    pub(crate) id: String,
    /// Why systemd could not load the unit.
    load_error: Option<String>,
    active_state: ActiveState,
    pub(crate) sub_state: String,
    /// True if systemd starts, stops or restarts the unit, or will do so.
    pub(crate) has_job: bool,
    /// False if a condition of the unit prevented its last start.
    has_met_conditions: bool,
    /// When systemd last checked the conditions. Zero if it has forgotten the unit since, as it
    /// does with every inactive unit that no loaded unit names.
    checked_at: u64,
    /// When the last start began, or zero likewise.
    pub(super) started_at: u64,
    /// When the last stop began, and when the main process ended. Zero if there was none.
    pub(super) stopped_at: u64,
    main_ended_at: u64,
    /// The exit status of the main process, or the signal that has ended it.
    main_status: u8,
    /// Identifies the last run.
    pub(super) invocation: String,
    pub(super) can_reload: bool,
    remains_after_exit: bool,
    pub(super) is_oneshot: bool,
    is_forking: bool,
    has_main_pid: bool,
    /// True if the start ends when the main process says that it is ready.
    reports_readiness: bool,
    pub(super) result: String,
    /// How often systemd has restarted the unit since somebody started it.
    pub(crate) restarts: u32,
    /// True if this process runs in the unit.
    pub(crate) is_own: bool,
    /// The units that systemd stops together with this one, and those that this one triggers, such
    /// as the service of a timer.
    pub(crate) followers: Vec<String>,
    /// The followers that this unit triggers.
    pub(super) triggers: Vec<String>,
    /// The units that systemd starts together with this one.
    pub(crate) wants: Vec<String>,
    /// The units that start before this one, and stop after it.
    pub(crate) after: Vec<String>,
    lacks_default_dependencies: bool,
    /// `TimeoutStopSec=`, which only services and scopes have.
    pub(crate) stop_timeout: Option<Duration>,
    /// True if `TimeoutStartSec=` is finite. It limits each command of a start or reload.
    pub(super) has_start_timeout: bool,
    /// `Where=` of a mount.
    pub(crate) mount_point: String,
    /// `What=` of a mount.
    pub(crate) mount_source: String,
    /// Empty if the unit has none.
    pub(crate) control_group: String,
}

impl UnitState {
    /// Reads the states of units, which are separated by empty lines.
    pub fn read(shown: &str) -> Vec<Self> {
        let own = std::process::id().to_string();
        let mut states = Vec::new();
        for lines in shown.trim_end().split("\n\n") {
            let mut state = Self { has_met_conditions: true, ..Self::default() };
            let mut required = Vec::new();
            for (name, value) in lines.lines().filter_map(|line| line.split_once('=')) {
                match name {
                    "Id" => value.clone_into(&mut state.id),
                    "ActiveState" => state.active_state = ActiveState::read(value),
                    "SubState" => value.clone_into(&mut state.sub_state),
                    "LoadState" => state.load_error = (value != "loaded").then(|| value.to_owned()),
                    "TimeoutStopUSec" => state.stop_timeout = time_span(value),
                    "TimeoutStartUSec" => {
                        state.has_start_timeout =
                            time_span(value).is_some_and(|limit| limit < Duration::MAX);
                    }
                    "DefaultDependencies" => state.lacks_default_dependencies = value == "no",
                    "After" => state.after.extend(names(value)),
                    "Requires" => required.extend(names(value)),
                    "Wants" => state.wants.extend(names(value)),
                    "Where" => value.clone_into(&mut state.mount_point),
                    "ControlGroup" => value.clone_into(&mut state.control_group),
                    "What" => value.clone_into(&mut state.mount_source),
                    "Job" => state.has_job = !value.is_empty(),
                    "ConditionResult" => state.has_met_conditions = value != "no",
                    "ConditionTimestampMonotonic" => state.checked_at = value.parse().unwrap_or(0),
                    "InactiveExitTimestampMonotonic" => {
                        state.started_at = value.parse().unwrap_or(0);
                    }
                    "ActiveExitTimestampMonotonic" => state.stopped_at = value.parse().unwrap_or(0),
                    "ExecMainExitTimestampMonotonic" => {
                        state.main_ended_at = value.parse().unwrap_or(0);
                    }
                    "ExecMainStatus" => state.main_status = value.parse().unwrap_or(0),
                    "InvocationID" => value.clone_into(&mut state.invocation),
                    "CanReload" => state.can_reload = value == "yes",
                    "RemainAfterExit" => state.remains_after_exit = value == "yes",
                    "Type" => {
                        state.is_oneshot = value == "oneshot";
                        state.is_forking = value == "forking";
                        state.reports_readiness = value == "dbus" || value.starts_with("notify");
                    }
                    "Result" => value.clone_into(&mut state.result),
                    "NRestarts" => state.restarts = value.parse().unwrap_or_default(),
                    "MainPID" | "ControlPID" => {
                        state.is_own |= value == own;
                        state.has_main_pid |= name == "MainPID" && value != "0";
                    }
                    "BoundBy" | "ConsistsOf" | "RequiredBy" | "RequisiteOf" => {
                        state.followers.extend(names(value));
                    }
                    "Triggers" => {
                        state.triggers.extend(names(value));
                        state.followers.extend(names(value));
                    }
                    _ => {}
                }
            }

            // Many timers require their job, but one failed run is no failure of the timer.
            if matches!(state.kind(), "path" | "timer") {
                required.retain(|unit| !state.triggers.contains(unit));
            }
            state.wants.extend(required);
            states.push(state);
        }
        states
    }

    /// Returns true if the unit does not run, and nobody waits for its start.
    pub(crate) fn is_at_rest(&self) -> bool {
        !self.has_job && !self.runs()
    }

    /// Returns true from the beginning of a start to the end of a stop.
    pub(crate) fn runs(&self) -> bool {
        !matches!(self.active_state, ActiveState::Inactive | ActiveState::Failed)
    }

    pub(crate) fn is_active(&self) -> bool {
        matches!(self.active_state, ActiveState::Active | ActiveState::Reloading)
    }

    pub(crate) fn is_deactivating(&self) -> bool {
        self.active_state == ActiveState::Deactivating
    }

    /// Returns true if the main process has ended by itself, and systemd is still cleaning up or
    /// waits for `RestartSec=`. A stop or restart that somebody has requested has a job.
    pub(super) fn has_died(&self) -> bool {
        (self.is_deactivating() && !self.has_job) || self.sub_state.starts_with("auto-restart")
    }

    /// Returns true if the last stop of a service began while its main process lived, or if the
    /// service needs none. After a crash, many an `ExecStop=` fails for lack of a process.
    pub(super) fn was_stopped_alive(&self) -> bool {
        self.kind() == "service" && (self.remains_after_exit || !self.had_ended_before_stop())
    }

    /// Returns true for a service that is active without any process, as for a pool or container.
    pub(super) fn needs_no_process(&self) -> bool {
        self.remains_after_exit && !self.reports_readiness
    }

    /// Returns true while the processes that the start of a forking service has left are running.
    pub(super) fn runs_forked_daemon(&self) -> bool {
        self.is_forking && self.sub_state == "running"
    }

    /// The main process of a oneshot service is only its start command.
    pub(super) fn has_main_process(&self) -> bool {
        self.has_main_pid && !self.is_oneshot
    }

    /// Returns true if a main process was doing the work of the unit until it crashed or was
    /// stopped. One that has exited with success has only started the work.
    pub(super) fn had_main_process(&self) -> bool {
        let has_outlasted_stop = (1..self.main_ended_at).contains(&self.stopped_at);
        !self.is_oneshot && (has_outlasted_stop || self.has_crashed())
    }

    pub(super) fn is_starting(&self) -> bool {
        self.active_state == ActiveState::Activating && !self.has_died()
    }

    pub(super) fn is_reloading(&self) -> bool {
        self.active_state == ActiveState::Reloading
    }

    pub(super) fn had_ended_before_stop(&self) -> bool {
        (1..=self.stopped_at).contains(&self.main_ended_at)
    }

    /// Returns true if the unit has failed because of its main process, and not because a stop has
    /// ended that process.
    pub(super) fn has_crashed(&self) -> bool {
        let is_cause =
            self.had_ended_before_stop() || matches!(self.result.as_str(), "oom-kill" | "watchdog");
        is_cause && !self.is_oneshot && self.main_status != 0 && !self.has_succeeded()
    }

    /// Describes a unit that [has died](Self::has_died).
    pub(super) fn death(&self) -> String {
        format!("{} after its process has ended: {}", self.line(), self.result)
    }

    /// Says why systemd cannot start the unit, as when it is unknown or masked.
    pub(crate) fn load_failure(&self) -> Option<String> {
        self.load_error.as_ref().map(|error| format!("{} could not be loaded: {error}", self.id))
    }

    /// Returns true if a unit that was started has ended without an error.
    pub(crate) fn has_succeeded(&self) -> bool {
        self.result == "success" && self.load_error.is_none()
    }

    /// Returns true if systemd has begun to run the unit since it showed `before`.
    pub(crate) fn has_started_since(&self, before: &Self) -> bool {
        self.started_at > before.started_at
    }

    /// Returns true if a condition or `ExecCondition=` has prevented a start since `before`.
    pub(crate) fn was_skipped_since(&self, before: &Self) -> bool {
        self.checked_at > before.checked_at
            && (!self.has_met_conditions || self.result == "exec-condition")
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.has_job && self.active_state == ActiveState::Failed
    }

    /// Returns the type of the unit, such as `service`.
    pub(crate) fn kind(&self) -> &str {
        self.id.rsplit_once('.').unwrap_or_default().1
    }

    /// Returns the state in the words of `systemctl status`.
    pub(crate) fn line(&self) -> String {
        let state = format!("{:?}", self.active_state).to_lowercase();
        format!("{} is {state} ({})", self.id, self.sub_state)
    }

    /// Returns true if the unit runs, but somebody is stopping or restarting it.
    pub(crate) fn is_being_stopped(&self) -> bool {
        self.has_job && matches!(self.active_state, ActiveState::Active | ActiveState::Deactivating)
    }

    /// Returns true if systemd may start this unit before ordinary services, and stop it after.
    pub(crate) fn starts_early(&self) -> bool {
        self.lacks_default_dependencies
            || matches!(self.kind(), "automount" | "mount" | "path" | "socket" | "swap")
    }

    /// Returns how a unit ended that was seen active. Its conditions say nothing then, because
    /// systemd forgets a stopped unit, and shows them as not met.
    pub(crate) fn end_of_run(&self) -> String {
        format!("{} has ended: {}", self.id, self.result)
    }

    /// Returns how the unit ended. `has_started`: whether systemctl reported a successful start.
    pub(crate) fn end(&self, has_started: bool) -> String {
        let Self { id, result, .. } = self;
        if let Some(failure) = self.load_failure() {
            return failure;
        }
        match has_started {
            true if !self.has_met_conditions => {
                format!("{id} was not started, because one of its conditions is not met")
            }
            true => self.end_of_run(),
            // The unit itself has not failed, so the reason is another unit.
            false if result == "success" => format!("{id} was not started: see its journal"),
            false => format!("{id} could not be started: {result}"),
        }
    }
}

/// Reads the names of units in a list. systemctl separates them by spaces. Like a shell, it quotes
/// a name with a backslash and doubles the backslash. No name contains spaces or quotes
/// (systemd.unit(5)).
fn names(list: &str) -> impl Iterator<Item = String> {
    list.split_whitespace().map(|name| name.trim_matches('"').replace(r"\\", r"\"))
}

/// Reads a time span as systemctl prints it, such as `1min 30.500000s` (systemd.time(7)).
pub(crate) fn time_span(text: &str) -> Option<Duration> {
    let span = match text.trim() {
        "infinity" => Duration::MAX,
        text => Span::parse(text)?.as_duration(),
    };
    // No lease lives for a day.
    Some(if span.as_secs() >= 86_400 { Duration::MAX } else { span })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_does_not_fail_with_the_job_that_it_requires() {
        let timer = "Id=job.timer\nRequires=data.mount job.service\nTriggers=job.service";
        assert_eq!(UnitState::read(timer)[0].wants, ["data.mount"]);
    }

    /// Printed by systemd 252.
    const SHOWN: &str = r#"Result=success
NRestarts=2
MainPID=0
ControlPID=0
Id=my-data@a.service
ActiveState=active
RequiredBy="srv-my\\x2ddata.mount" app.service
RequisiteOf=
BoundBy="srv-my\\x2ddata.mount" "job@a-b\\x20c.service"
ConsistsOf=
Triggers=
Job=71
Description=not a dependent
ConditionResult=yes

ActiveState=inactive
Id=srv-my\x2ddata.mount
Job=
"#;

    #[test]
    fn names_with_a_backslash_are_read_as_systemd_knows_them() {
        let states = UnitState::read(SHOWN);
        let followers = [r"srv-my\x2ddata.mount", "app.service", r"srv-my\x2ddata.mount"];
        assert_eq!(states[0].followers[..3], followers);
        assert_eq!(states[0].followers[3..], [r"job@a-b\x20c.service"]);
        assert_eq!((&*states[0].id, states[0].restarts), ("my-data@a.service", 2));
        assert_eq!(states[1].id, r"srv-my\x2ddata.mount");
        assert_eq!(states.len(), 2);
    }

    #[test]
    fn a_unit_with_a_queued_start_is_not_at_rest() {
        let state = |text: &str| UnitState::read(text).remove(0);
        assert!(state("ActiveState=failed\nJob=").is_at_rest());
        assert!(!state("ActiveState=inactive\nJob=12").is_at_rest());
        assert!(!state("ActiveState=activating").is_at_rest());
        assert!(!state("").is_at_rest(), "no answer is no rest");
        assert!(state("ActiveState=active\nJob=12").is_being_stopped());
        assert!(!state("ActiveState=activating\nJob=12").is_being_stopped());
    }

    #[test]
    fn time_spans_are_read_as_systemctl_prints_them() {
        assert_eq!(time_span("1min 30.500000s\n"), Some(Duration::from_millis(90_500)));
        assert_eq!(time_span("250ms"), Some(Duration::from_millis(250)));
        assert_eq!(time_span("infinity"), Some(Duration::MAX));
        assert_eq!(time_span("soon"), None);
    }

    #[test]
    fn a_forgotten_unit_does_not_count_as_skipped() {
        let state = |met: &str, at: u64| {
            UnitState::read(&format!("ConditionResult={met}\nConditionTimestampMonotonic={at}"))
                .remove(0)
        };
        let before = state("no", 5);
        assert!(state("no", 6).was_skipped_since(&before));
        for other in [state("yes", 6), state("no", 5), state("no", 0)] {
            assert!(!other.was_skipped_since(&before), "{other:?}");
        }
    }

    #[test]
    fn the_end_of_a_unit_is_named_as_it_was() {
        let end = |text: &str, has_started| UnitState::read(text).remove(0).end(has_started);
        assert_eq!(end("Id=u\nResult=exit-code", true), "u has ended: exit-code");
        assert_eq!(end("Id=u\nResult=exit-code", false), "u could not be started: exit-code");
        assert_eq!(end("Id=u\nResult=success", false), "u was not started: see its journal");
        let skipped = end("Id=u\nResult=success\nConditionResult=no", true);
        assert_eq!(skipped, "u was not started, because one of its conditions is not met");
    }
}
