//! What a pool or container records each time its unit ends, and its stop after a failed start.
//!
//! systemd forgets the results of commands when it reloads itself, and never shows afterwards that
//! a start was cancelled. A query may come too late for both, but an `ExecStopPost=` is a part of
//! the stop, even while no supervisor runs.
//!
//! systemd also skips `ExecStop=` after a failed start, which may have left the work running. So a
//! copy of each stop command runs as an `ExecStopPost=`, with the user and environment of the unit.

use std::fs;
use std::path::PathBuf;

use super::notes::{ENDS, NOTE, RuntimeDir};
use super::state::UnitState;
use super::stop_command::{self, CLEANUP};
use super::systemctl;

const ENTER: &str = r#"PATH=/usr/bin:/bin; umask 077; [ -d "$1" ] || exit 0;
    mkdir -p "$1/$2/$3" && cd "$1/$2/$3" || exit;"#;

/// Only a start that fails by itself still has its job. No later start removes `interrupted`,
/// because that start may fail on what the interrupted one has left.
///
/// A failed start leaves a file with the name of its invocation, which any user can test for. `$4`
/// exists only while a supervisor runs the unit, so a maintenance gets no stop that nobody wants.
const SCRIPT: &str = r#"for list in ExecStop ExecStart; do
    { echo "$INVOCATION_ID"; systemctl show --value -p $list -- "$3"; } >$list; done;
    [ "$SERVICE_RESULT" = success ] && grep -q code=exited ExecStop &&
    ! grep -qE "code=(dumped|killed)" ExecStop && exit;
    systemctl list-jobs --full -- "$3" | grep -q " start  *running" ||
    { : >interrupted; exit; };
    [ -e "$1/$4" ] && [ "$SERVICE_RESULT" != exec-condition ] || exit 0;
    chmod a+x .. && : >"../$INVOCATION_ID""#;

const IF_START_FAILED: &str = r#"[ -e "$1/$INVOCATION_ID" ] && shift && exec "$@""#;

/// Returns the setting that makes a unit write its record to the directory of its supervisor.
pub fn setting(directory: &str) -> String {
    let script = format!("{ENTER}\n    {SCRIPT}").replace('$', "$$").replace('\n', " \\\n");
    let directory = directory.replace('\\', r"\\");
    let arguments = format!("quorumd-end-record {directory} {ENDS} %n {NOTE}");
    format!("ExecStopPost=-+/bin/sh -c '{script}' \\\n    {arguments}")
}

/// Returns the setting that runs one command of `ExecStop=` after a failed start, whatever the
/// earlier ones have returned. It must follow [`setting`]. `None` if a shell cannot run it alike.
pub fn cleanup_setting(directory: &str, stop_command: &str) -> Option<String> {
    let command = stop_command.trim_start_matches(['-', '+', '!', ':', '@', '|']);
    let prefixes = stop_command.strip_suffix(command)?.replace('-', "");
    if prefixes.contains(['@', '|']) {
        return None;
    }

    // With the prefix `:`, systemd leaves dollar signs alone.
    let dollar = if prefixes.contains(':') { "$" } else { "$$" };
    let script = IF_START_FAILED.replace('$', dollar);
    let directory = directory.replace('\\', r"\\");
    let arguments = format!("{CLEANUP} {directory}/{ENDS} {command}");
    Some(format!("ExecStopPost=-{prefixes}/bin/sh -c '{script}' \\\n    {arguments}"))
}

/// The record of a unit that is at rest.
pub(super) struct EndRecord<'a> {
    pub(super) notes: &'a RuntimeDir,
    pub(super) unit: &'a UnitState,
}

impl EndRecord<'_> {
    /// Returns true if the unit has ended by neither a clean stop nor an error of its start.
    pub(super) fn was_interrupted(&self) -> bool {
        self.path("interrupted").is_some_and(|path| path.exists())
    }

    /// Returns true if the last start has failed by itself, so that the stop was attempted.
    pub(super) fn has_failed_start(&self) -> bool {
        let invocation = &self.unit.invocation;
        self.notes.path().is_some_and(|notes| notes.join(ENDS).join(invocation).is_file())
    }

    /// Returns a list of commands of the last run, or `None` if systemd does not respond.
    pub(super) async fn commands(&self, property: &str) -> Option<String> {
        let shown = systemctl::commands(&self.unit.id, property).await?;
        if stop_command::has_any_run(&shown) {
            return Some(shown);
        }
        Some(self.recorded(property).unwrap_or(shown))
    }

    fn recorded(&self, property: &str) -> Option<String> {
        let bytes = fs::read(self.path(property)?).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let (invocation, shown) = text.split_once('\n')?;
        let is_complete = shown.ends_with(" }\n");
        (invocation == self.unit.invocation && is_complete).then(|| shown.to_owned())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.notes.path()?.join(ENDS).join(&self.unit.id).join(name))
    }
}
