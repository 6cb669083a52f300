//! Finds the supervisors of this host that are enabled, but do not run.
//!
//! A stopped supervisor cannot report that, and does not learn whether it is disabled afterwards.

use std::path::Path;
use std::{env, fs};

use quorumd_base::Span;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;

/// How the units begin that run on standbys too.
const SUPERVISORS: [&str; 2] = ["quorumd-files.", "quorumd-service@"];
/// At boot, systemd starts the supervisors after the daemon.
const STARTED_WITHIN: Span = Span::from_secs(15);

pub(super) fn stopped(uptime: Span) -> Option<HealthNote> {
    // A daemon that was started by hand is not the one that these units use.
    if uptime < STARTED_WITHIN || env::var_os("NOTIFY_SOCKET").is_none() {
        return None;
    }

    let units = stopped_units("/etc/systemd/system".as_ref(), "/run/systemd/units".as_ref());
    let detail = format!("enabled, but not running: {}", units.join(", "));
    (!units.is_empty()).then(|| HealthCode::SupervisorStopped.note(detail))
}

fn stopped_units(configuration: &Path, invocations: &Path) -> Vec<String> {
    let enabled = fs::read_dir(configuration.join("multi-user.target.wants"));
    let enabled = enabled.into_iter().flatten().flatten();
    let mut units: Vec<_> = enabled.filter_map(|it| it.file_name().into_string().ok()).collect();

    // systemd keeps a link for each unit that has started a process and has not stopped since.
    units.retain(|unit| {
        SUPERVISORS.iter().any(|prefix| unit.starts_with(prefix))
            && !invocations.join(format!("invocation:{unit}")).is_symlink()
            && fs::read_dir(invocations).is_ok()
    });
    units.sort();
    units
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_an_enabled_supervisor_without_an_invocation_counts() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let wants = root.join("multi-user.target.wants");
        fs::create_dir(&wants).unwrap();
        for unit in ["quorumd-service@a.service", "quorumd-service@b.service", "nginx.service"] {
            symlink("template", wants.join(unit)).unwrap();
        }
        symlink("0123", root.join("invocation:quorumd-service@a.service")).unwrap();

        assert_eq!(stopped_units(root, root), ["quorumd-service@b.service"]);
        assert_eq!(stopped_units(root, &root.join("hidden")), [""; 0]);
    }
}
