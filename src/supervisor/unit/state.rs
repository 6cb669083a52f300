//! What systemd says about a unit, read from the output of `systemctl show`.

use std::time::Duration;

/// The option of `systemctl show` for everything that [`UnitState::read`] needs.
pub(crate) const PROPERTIES: &str = "--property=Id,LoadState,ActiveState,SubState,Job,Result,\
    ConditionResult,NRestarts,MainPID,ControlPID,TimeoutStopUSec,DefaultDependencies,After,Wants,\
    BoundBy,ConsistsOf,RequiredBy,RequisiteOf,Triggers,Where,ConditionTimestampMonotonic,\
    InactiveExitTimestampMonotonic,ControlGroup,What";

/// The state of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnitState {
    /// The name of the unit, even if systemd was asked for an alias.
    pub(crate) id: String,
    /// Why systemd could not load the unit.
    load_error: Option<String>,
    active_state: String,
    pub(crate) sub_state: String,
    /// True if systemd starts, stops or restarts the unit, or will do so.
    pub(crate) has_job: bool,
    /// False if a condition of the unit prevented its last start.
    has_met_conditions: bool,
    /// When systemd last checked the conditions. Zero if it has forgotten the unit since, as it
    /// does with every inactive unit that no loaded unit names.
    checked_at: u64,
    /// When the last start began, or zero likewise.
    started_at: u64,
    result: String,
    /// How often systemd has restarted the unit since somebody started it.
    pub(crate) restarts: u32,
    /// True if this process runs in the unit.
    pub(crate) is_own: bool,
    /// The units that systemd stops together with this one, and those that this one triggers, such
    /// as the service of a timer.
    pub(crate) followers: Vec<String>,
    /// The units that systemd starts together with this one.
    pub(crate) wants: Vec<String>,
    /// The units that start before this one, and stop after it.
    pub(crate) after: Vec<String>,
    lacks_default_dependencies: bool,
    /// `TimeoutStopSec=`, which only services and scopes have.
    pub(crate) stop_timeout: Option<Duration>,
    /// `Where=` of a mount.
    pub(crate) mount_point: String,
    /// `What=` of a mount.
    pub(crate) mount_source: String,
    /// Empty if the unit has none.
    pub(crate) control_group: String,
}

impl UnitState {
    /// Reads the states of units, which are separated by empty lines.
    pub(crate) fn read(shown: &str) -> Vec<Self> {
        let own = std::process::id().to_string();
        let mut states = Vec::new();
        for lines in shown.trim_end().split("\n\n") {
            let mut state = Self { has_met_conditions: true, ..Self::default() };
            for (name, value) in lines.lines().filter_map(|line| line.split_once('=')) {
                match name {
                    "Id" => value.clone_into(&mut state.id),
                    "ActiveState" => value.clone_into(&mut state.active_state),
                    "SubState" => value.clone_into(&mut state.sub_state),
                    "LoadState" => state.load_error = (value != "loaded").then(|| value.to_owned()),
                    "TimeoutStopUSec" => state.stop_timeout = time_span(value),
                    "DefaultDependencies" => state.lacks_default_dependencies = value == "no",
                    "After" => state.after.extend(names(value)),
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
                    "Result" => value.clone_into(&mut state.result),
                    "NRestarts" => state.restarts = value.parse().unwrap_or_default(),
                    "MainPID" | "ControlPID" => state.is_own |= value == own,
                    _ => state.followers.extend(names(value)),
                }
            }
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
        !matches!(&*self.active_state, "inactive" | "failed")
    }

    pub(crate) fn is_active(&self) -> bool {
        matches!(&*self.active_state, "active" | "reloading")
    }

    pub(crate) fn is_deactivating(&self) -> bool {
        self.active_state == "deactivating"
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
        !self.has_job && self.active_state == "failed"
    }

    /// Returns the type of the unit, such as `service`.
    pub(crate) fn kind(&self) -> &str {
        self.id.rsplit_once('.').unwrap_or_default().1
    }

    /// Returns the state in the words of `systemctl status`.
    pub(crate) fn line(&self) -> String {
        format!("{} is {} ({})", self.id, self.active_state, self.sub_state)
    }

    /// Returns true if the unit runs, but somebody is stopping or restarting it.
    pub(crate) fn is_being_stopped(&self) -> bool {
        self.has_job && matches!(&*self.active_state, "active" | "deactivating")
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
        if let Some(error) = &self.load_error {
            return format!("{id} could not be loaded: {error}");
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
    let mut seconds = 0.0;
    for part in text.split_whitespace() {
        let (number, unit) = part.split_at(part.find(char::is_alphabetic)?);
        let factor = match unit {
            "us" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "min" => 60.0,
            "h" => 3_600.0,
            // No lease lives that long.
            "d" | "w" | "month" | "y" | "infinity" => return Some(Duration::MAX),
            _ => return None,
        };
        seconds += number.parse::<f64>().ok()? * factor;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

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
