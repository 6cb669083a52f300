//! Warns of fenced units whose failed start may leave work running beside the next host's.
//!
//! systemd skips `ExecStop=` after such a start (systemd.service(5)), and the service fails over.
//! That is right for a pool that could not be imported, and wrong for a container whose client has
//! given up. Any script may do either, so only the operator can tell which it is.

use super::group::{Job, UnitGroup};
use super::state::UnitState;
use super::{stop_command, systemctl};
use crate::fence::Fence;

const WARNING: &str = "may leave work running after a failed start, because systemd then skips \
    ExecStop= and the service fails over. If its first ExecStart= can fail while the work goes on, \
    as with a container, prefix that command with `-`. Never do so for a pool or a disk, because \
    the next units would start without it";

/// Returns the warnings about the units of a service file, and about those that stop with them.
pub async fn failed_start_warnings(units: &[String], fence: Fence) -> Vec<String> {
    let group = UnitGroup::new(Job::Service { units: units.to_vec(), fence });
    warnings(&group.read_states().await.unwrap_or_default(), fence).await
}

pub(super) async fn warnings(units: &[UnitState], fence: Fence) -> Vec<String> {
    let mut warnings = Vec::new();
    for unit in units {
        if fence != Fence::None
            && unit.needs_no_process()
            && let Some(stop) = systemctl::commands(&unit.id, "ExecStop").await
            && stop_command::is_needed(&stop)
            && let Some(start) = systemctl::commands(&unit.id, "ExecStart").await
            && stop_command::can_refuse_start(&start)
        {
            warnings.push(format!("{} {WARNING}", unit.id));
        }
    }
    warnings
}
