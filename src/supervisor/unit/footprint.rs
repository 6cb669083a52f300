//! Remembers the control groups and disks that units have used under a lease, and clears them.
//!
//! systemd forgets both when a unit stops, which is just when the kernel must be asked about them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumd_support::terminal::print_note;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use super::end_record::EndRecord;
use super::lifecycle::SILENCE;
use super::notes::RuntimeDir;
use super::state::UnitState;
use super::stop_command::{self, LastRun, StopRule};
use super::stop_order::Leftovers;
use super::systemctl;
use crate::fence::requests::release_disk;
use crate::kernel::cgroup::{BlockedThread, Cgroup};
use crate::kernel::disk::Disk;

/// The time between SIGTERM and SIGKILL for processes that systemd has left (`KillMode=process`).
const LEFTOVER_GRACE: Duration = Duration::from_secs(2);
/// After this time the probe of a disk continues in the background.
const PROBE_PATIENCE: Duration = Duration::from_secs(1);

/// What each unit has used, by its name. The guard reads it, possibly after an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resources {
    cgroups: BTreeMap<String, Cgroup>,
    disks: BTreeMap<String, Disk>,
    /// The units that have run, and whose `ExecStop=` must still be judged. Each has the time of
    /// its last stop before that run.
    #[serde(default)]
    unjudged: BTreeMap<String, u64>,
    /// Those of them that were seen with a daemon that their start had forked.
    #[serde(default)]
    forked: BTreeSet<String>,
}

/// The resources of the units under one lease.
#[derive(Debug)]
pub(super) struct Footprint {
    notes: RuntimeDir,
    rule: StopRule,
    resources: RefCell<Resources>,
    /// What the last sweep has found.
    leftover: RefCell<Option<String>>,
    /// True while a probe has not returned, which may be unmounting the last copy of a disk.
    is_probing: Cell<bool>,
}

/// What the sweeps of one stop have begun, by the name of the unit.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    terminated_at: BTreeMap<String, Instant>,
    /// At most one for each disk, because a probe hangs with its disk.
    probes: BTreeMap<String, JoinHandle<Option<String>>>,
}

impl Footprint {
    /// Begins with what an earlier process has recorded under the same lease.
    pub(super) fn load(notes: &RuntimeDir, rule: StopRule) -> Self {
        Self { resources: RefCell::new(notes.read_resources()), ..Self::empty(notes, rule) }
    }

    pub(super) fn empty(notes: &RuntimeDir, rule: StopRule) -> Self {
        Self {
            notes: notes.clone(),
            rule,
            resources: RefCell::default(),
            leftover: RefCell::default(),
            is_probing: Cell::default(),
        }
    }

    /// Adds the units whose stop must be judged. `earlier` is the result of the previous query.
    pub(super) fn record_runs(&self, units: &[UnitState], earlier: &[UnitState]) {
        let mut resources = self.resources.borrow_mut();
        let before = resources.clone();
        for unit in units {
            // A start can begin and fail between two queries.
            let has_started = unit.needs_no_process()
                && earlier.iter().any(|it| it.id == unit.id && unit.has_started_since(it));
            if self.rule.may_apply(unit) && (unit.runs() || has_started) {
                let earlier_stop =
                    if unit.stopped_at < unit.started_at { unit.stopped_at } else { 0 };
                resources.unjudged.entry(unit.id.clone()).or_insert(earlier_stop);
                resources.forked.extend(unit.runs_forked_daemon().then(|| unit.id.clone()));
            }
        }
        resources.unjudged.retain(|name, _| units.iter().any(|unit| unit.id == *name));
        self.save(&resources, &before);
    }

    /// Adds the runs of the units, and what they use now.
    pub(super) fn record(&self, units: &[UnitState], earlier: &[UnitState]) {
        self.record_runs(units, earlier);

        let mut resources = self.resources.borrow_mut();
        let before = resources.clone();
        for unit in units {
            if !unit.control_group.is_empty() {
                resources.cgroups.insert(unit.id.clone(), Cgroup(unit.control_group.clone()));
            }
            if unit.kind() == "mount"
                && let Some(disk) = Disk::mounted_at(&unit.mount_point)
            {
                resources.disks.insert(unit.id.clone(), disk);
            }
        }

        // Otherwise the instances of a socket with `Accept=yes` would pile up.
        resources.cgroups.retain(|name, cgroup| {
            units.iter().any(|unit| unit.id == *name) || cgroup.is_populated()
        });
        self.save(&resources, &before);
    }

    fn save(&self, resources: &Resources, before: &Resources) {
        if resources != before {
            // Without the file, the guard still finds what is in use when it begins.
            let _ = self.notes.write_resources(resources);
        }
    }

    /// Clears what is left of the units that systemd counts as stopped.
    pub(super) async fn sweep(&self, units: &[UnitState], sweeps: &mut Sweeps) -> Leftovers {
        let has_stopped = |name: &str| units.iter().all(|it| it.id != name || it.is_at_rest());
        let Resources { cgroups, disks, .. } = self.resources.borrow().clone();
        let mut leftover = self.judge_stop_commands(units).await;

        for (name, cgroup) in cgroups {
            if has_stopped(&name) && cgroup.is_populated() {
                leftover = Some(format!("{} is left of {name}", cgroup.describe_member()));
                sweeps.end_processes(name).await;
            }
        }

        for (name, disk) in disks.into_iter().filter(|(name, _)| has_stopped(name)) {
            if let Some(obstacle) = sweeps.probe(&name, disk).await {
                leftover.get_or_insert(obstacle);
            } else {
                // The next unit to stop may remove the device, and another may get its name.
                self.resources.borrow_mut().disks.remove(&name);
            }
        }

        self.is_probing.set(!sweeps.probes.is_empty());
        let found = if leftover.is_some() { Leftovers::Remain } else { Leftovers::Gone };
        self.leftover.replace(leftover);
        found
    }

    /// Returns what a failed `ExecStop=` may have left. systemd forgets that when it reloads.
    pub(super) async fn judge_stop_commands(&self, units: &[UnitState]) -> Option<String> {
        let Resources { unjudged, forked, .. } = self.resources.borrow().clone();
        for unit in units.iter().filter(|unit| unit.is_at_rest()) {
            let Some(&earlier_stop) = unjudged.get(&unit.id) else { continue };
            let run = LastRun {
                earlier_stop,
                has_forked: forked.contains(&unit.id),
                ..LastRun::default()
            };
            match self.stop_failure(unit, run).await {
                Err(silence) => return Some(silence.to_owned()),
                Ok(None) => {}
                Ok(Some(failure)) => {
                    if !self.notes.add_failed_stop(&failure) {
                        return Some(format!("{failure}: reset that host"));
                    }
                    let line = self.notes.failed_stop().unwrap_or(failure);
                    spawn_blocking(move || print_note(&line));
                }
            }

            // Without the file, the guard would only report the same failure again.
            let mut resources = self.resources.borrow_mut();
            resources.unjudged.remove(&unit.id);
            resources.forked.remove(&unit.id);
            let _ = self.notes.write_resources(&resources);
        }
        self.notes.failed_stop()
    }

    /// Completes what is known about the last run of a unit at rest, and judges its `ExecStop=`.
    async fn stop_failure(
        &self,
        unit: &UnitState,
        mut run: LastRun,
    ) -> Result<Option<String>, &'static str> {
        if !self.rule.applies(unit, &run) {
            return Ok(None);
        }

        let record = EndRecord { notes: &self.notes, unit };
        run.stop = record.commands("ExecStop").await.ok_or(SILENCE)?;
        run.has_failed_start = record.has_failed_start();
        run.was_interrupted = record.was_interrupted();

        // Each query costs a process, and delays a failover.
        if unit.needs_no_process() && stop_command::may_be_skipped(&run.stop) {
            run.start = record.commands("ExecStart").await.ok_or(SILENCE)?;
            run.stop_post = record.commands("ExecStopPost").await.ok_or(SILENCE)?;
        }
        Ok(self.rule.judge(unit, &run))
    }

    /// Returns true if the end of its processes is all that the stop of a running unit needs.
    pub(super) fn trusts_kernel(&self, unit: &UnitState) -> bool {
        let has_forked = self.resources.borrow().forked.contains(&unit.id);
        self.rule == StopRule::WithoutProcess && (has_forked || unit.has_main_process())
    }

    pub(super) fn failed_stop(&self) -> Option<String> {
        self.notes.failed_stop()
    }

    pub(super) fn leftover(&self) -> Option<String> {
        self.leftover.borrow().clone()
    }

    pub(super) fn unmount_progress(&self) -> Option<u64> {
        // Writes through a copy of the mount that is still in use are no progress.
        if self.leftover().is_some() && !self.is_probing.get() {
            return None;
        }
        Some(self.disks().iter().filter_map(Disk::writes_while_unmounting).sum())
    }

    pub(super) fn disks(&self) -> Vec<Disk> {
        self.resources.borrow().disks.values().cloned().collect()
    }

    /// Returns the threads in uninterruptible sleep, each with the name of its unit.
    pub(super) fn blocked_threads(&self) -> Vec<(String, BlockedThread)> {
        let mut blocked = Vec::new();
        for (name, cgroup) in &self.resources.borrow().cgroups {
            blocked.extend(cgroup.blocked_threads().into_iter().map(|it| (name.clone(), it)));
        }
        blocked
    }
}

impl Sweeps {
    async fn end_processes(&mut self, unit: String) {
        match self.terminated_at.get(&unit) {
            None => {
                let line = format!("ending the processes that {unit} has left behind");
                spawn_blocking(move || print_note(&line));
                systemctl::terminate(&unit).await;
                self.terminated_at.insert(unit, Instant::now());
            }
            Some(at) if at.elapsed() >= LEFTOVER_GRACE => systemctl::kill(vec![unit]).await,
            Some(_) => {}
        }
    }

    /// Returns why the disk is not known to be free.
    async fn probe(&mut self, unit: &str, disk: Disk) -> Option<String> {
        let silence = format!("{} does not respond", disk.device);
        let probe = self.probes.entry(unit.to_owned());
        let probe = probe.or_insert_with(|| tokio::spawn(release_disk(disk)));

        let Ok(finished) = timeout(PROBE_PATIENCE, probe).await else { return Some(silence) };
        self.probes.remove(unit);
        finished.expect("probing does not panic")
    }
}
