//! The units that may run only while this host is the holder: which they are, and what systemd says
//! about them. `lifecycle.rs` decides about their start, and `stop_order.rs` about their stop.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quorumd_client::{BootInstant, ServiceId, StopCause};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use super::footprint::{Footprint, Sweeps};
use super::killer::kill_users;
use super::lifecycle::{SILENCE, essential};
use super::notes::RuntimeDir;
use super::state::UnitState;
use super::stop_command::StopRule;
use super::stop_order::{BusyMounts, Leftovers, StopAction, StopOrder, next_to_stop};
use super::strays::Strays;
use super::systemctl::{self, Order};
use super::unfinished::Unfinished;
use crate::candidate::requirement::Requirement;
use crate::fence::Fence;
use crate::kernel::cgroup::BlockedThread;
use crate::kernel::disk::Disk;
use crate::timing::WorkKind;

/// Pause before a unit that does not stop is stopped again.
const STOP_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// systemd counts as unresponsive after this many failed queries in a row.
const FAILED_QUERIES_MAX: u32 = 2;

/// A unit that requires one of these targets waits for a stage of the boot, and not for a service,
/// although a line in `/etc/fstab` or a `RequiredBy=` may make the target require the service.
pub const BOOT_TARGETS: [&str; 15] = [
    "basic.target",
    "cryptsetup.target",
    "default.target",
    "graphical.target",
    "local-fs.target",
    "multi-user.target",
    "network-online.target",
    "network.target",
    "paths.target",
    "remote-cryptsetup.target",
    "remote-fs.target",
    "sockets.target",
    "swap.target",
    "sysinit.target",
    "timers.target",
];

/// The units that the command line or the service file names, as `held.json` stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// `quorumctl once` runs this unit to its end.
    Runs(String),
    /// `quorumctl` starts these units in their order, and stops them in the reverse one.
    Service {
        units: Vec<String>,
        fence: Fence,
        /// No variant of [`Fence`], because the guard of an earlier version may read the note.
        #[serde(default)]
        omits_fence: bool,
    },
}

/// The units of a [`Job`] and all their direct and indirect followers, except this process's unit.
pub(crate) struct UnitGroup {
    pub(crate) job: Job,
    /// Their entry in the list of services.
    pub(super) id: Option<ServiceId>,
    /// Present while this host has the lease.
    footprint: RefCell<Option<Rc<Footprint>>>,
    /// The last response of systemd, for decisions that cannot wait for another one.
    seen: RefCell<Vec<UnitState>>,
    unfinished: Unfinished,
    pub(super) strays: Strays,
    default_stop_timeout: Cell<Option<Duration>>,
    /// The number of queries that have failed since that of `seen`.
    failed_queries: Cell<u32>,
    /// Why this host could not start the units.
    unfit: watch::Sender<Option<String>>,
    /// True if the units have failed under the current lease.
    pub(super) has_failed: Cell<bool>,
}

impl UnitGroup {
    pub(crate) fn new(job: Job) -> Self {
        Self {
            job,
            id: None,
            footprint: RefCell::default(),
            seen: RefCell::default(),
            unfinished: Unfinished::default(),
            strays: Strays::default(),
            default_stop_timeout: Cell::default(),
            failed_queries: Cell::default(),
            unfit: watch::Sender::default(),
            has_failed: Cell::default(),
        }
    }

    /// Returns the requirement that systemd responds, and can load the named units. Each query
    /// updates it, such as those of [`keep_stopped`](Self::keep_stopped).
    pub(super) fn requirement(&self) -> Requirement {
        Requirement::Healthy(self.unfit.subscribe())
    }

    fn why_unfit(&self) -> Option<String> {
        // A holder is judged by whether its units work.
        if self.footprint().is_some() {
            return None;
        }
        if let Some(reason) = self.why_unresponsive() {
            return Some(reason);
        }
        if let Some(failure) = self.strays.why_unfit() {
            return Some(failure);
        }
        if let Some(wait) = self.unfinished.awaited(&self.seen.borrow()) {
            return Some(format!("a unit runs although this host holds nothing: {wait}"));
        }

        // The file of a linked unit may be on a disk that an earlier unit mounts.
        let is_linked = |unit: &UnitState| {
            let link = Path::new("/etc/systemd/system").join(&unit.id);
            link.is_symlink() && !link.exists()
        };
        let seen = self.seen.borrow();
        let stopped = seen.iter().take(self.named().len()).filter(|unit| !unit.runs());
        let mut failures = stopped.filter_map(|unit| Some((unit, unit.load_failure()?)));
        failures.find(|(unit, _)| !is_linked(unit)).map(|(_, failure)| failure)
    }

    fn why_unresponsive(&self) -> Option<String> {
        (self.failed_queries.get() >= FAILED_QUERIES_MAX).then(|| SILENCE.to_owned())
    }

    /// Records what the units use from now on, so that [`stop`](Self::stop) can verify its result.
    pub(super) fn begin_lease(&self, notes: &RuntimeDir) {
        self.footprint.replace(Some(Rc::new(Footprint::load(notes, self.stop_rule()))));
        self.strays.reset(notes, self.stop_rule());
    }

    pub(super) fn end_lease(&self) {
        self.footprint.take();
        self.has_failed.set(false);
    }

    fn footprint(&self) -> Option<Rc<Footprint>> {
        self.footprint.borrow().clone()
    }

    /// Returns true if a stop command has failed or cannot begin, so the stop needs an operator.
    pub(super) fn awaits_operator(&self) -> bool {
        self.footprint().is_some_and(|footprint| footprint.failed_stop().is_some())
            || self.unfinished.overdue(&self.seen.borrow()).is_some()
    }

    /// Returns true if the stop waits for a start or reload within its `TimeoutStartSec=`.
    pub(super) fn has_bounded_wait(&self) -> bool {
        self.why_unresponsive().is_none() && self.unfinished.has_bounded_wait(&self.seen.borrow())
    }

    pub(super) fn disks(&self) -> Vec<Disk> {
        self.footprint().map(|footprint| footprint.disks()).unwrap_or_default()
    }

    pub(super) fn blocked_threads(&self) -> Vec<(String, BlockedThread)> {
        self.footprint().map(|footprint| footprint.blocked_threads()).unwrap_or_default()
    }

    /// Returns the blocked threads of the essential units that systemd is stopping.
    pub(super) fn blocked_threads_of_stopping(&self) -> Vec<(String, BlockedThread)> {
        let seen = self.seen.borrow();
        let stopping: Vec<&String> = essential(&seen, self.named().len())
            .filter(|unit| unit.is_deactivating())
            .map(|unit| &unit.id)
            .collect();
        if stopping.is_empty() {
            return Vec::new();
        }

        let mut blocked = self.blocked_threads();
        blocked.retain(|(unit, _)| stopping.contains(&unit));
        blocked
    }

    /// Returns a count that changes for as long as an unmount writes its data back.
    pub(super) fn unmount_progress(&self) -> Option<u64> {
        self.footprint()?.unmount_progress()
    }

    /// Returns the `What=` of the mounts that are off. An active bind mount would show its device.
    pub(super) fn mount_sources(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let mounts = seen.iter().filter(|unit| unit.kind() == "mount" && !unit.runs());
        mounts.map(|unit| unit.mount_source.clone()).collect()
    }

    /// Returns what a stop waits for, unless that is a unit which is still shutting down.
    pub(super) fn obstacle(&self) -> Option<String> {
        if let Some(reason) = self.why_unresponsive() {
            return Some(reason);
        }

        let seen = self.seen.borrow();
        let next = next_to_stop(&seen);
        if next.iter().any(|unit| unit.kind() != "mount") {
            return self.unfinished.overdue(&seen);
        }
        let mounted = next.first().map(|unit| format!("{} cannot be unmounted", unit.mount_point));
        self.footprint()?.leftover().or(mounted)
    }

    /// Returns the units of the job, in the order of their start.
    pub(super) fn named(&self) -> &[String] {
        match &self.job {
            Job::Runs(unit) => std::slice::from_ref(unit),
            Job::Service { units, .. } => units,
        }
    }

    /// Returns what messages call the units.
    pub(crate) fn name(&self) -> String {
        match self.named() {
            [rest @ .., last] if !rest.is_empty() => format!("{last} with {} more", rest.len()),
            one => one.concat(),
        }
    }

    pub(crate) fn fence(&self) -> Fence {
        match self.job {
            Job::Runs(_) => Fence::None,
            Job::Service { fence, .. } => fence,
        }
    }

    pub(super) fn stop_rule(&self) -> StopRule {
        match self.job {
            Job::Service { omits_fence: true, .. } => StopRule::WithoutProcess,
            Job::Runs(_) | Job::Service { fence: Fence::None, .. } => StopRule::Never,
            Job::Service { .. } => StopRule::Always,
        }
    }

    pub(crate) fn kind(&self) -> WorkKind {
        match self.fence() {
            Fence::None => WorkKind::Units(self.stop_time()),
            Fence::Reboot | Fence::Watchdog => WorkKind::FencedUnits(self.stop_time()),
        }
    }

    /// Returns the names of the units that have not stopped yet, as far as that is known.
    pub(crate) fn running_names(&self) -> String {
        let seen = self.seen.borrow();
        let running: Vec<&str> =
            seen.iter().filter(|unit| unit.runs()).map(|unit| &*unit.id).collect();
        if running.is_empty() { self.name() } else { running.join(", ") }
    }

    /// Returns how long the units may take to stop one after the other. The default of systemd does
    /// not count, because it says nothing about a service.
    pub(crate) fn stop_time(&self) -> Duration {
        let seen = self.seen.borrow();
        let default = self.default_stop_timeout.get();
        let own = seen.iter().map(|unit| unit.stop_timeout).filter(|limit| *limit != default);
        own.flatten().fold(Duration::ZERO, Duration::saturating_add)
    }

    /// Returns the current [`UnitGroup::stop_time`], or `None` if systemd does not respond.
    pub(crate) async fn read_stop_time(&self) -> Option<Duration> {
        self.learn_default_stop_timeout().await;
        self.read_states().await.map(|_| self.stop_time())
    }

    pub(super) async fn learn_default_stop_timeout(&self) {
        if self.default_stop_timeout.get().is_none() {
            self.default_stop_timeout.set(systemctl::default_stop_timeout().await);
        }
    }

    /// Returns the units to kill. The only process of a mount is the one that unmounts it.
    pub(crate) fn with_processes(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let units = seen.iter().filter(|unit| matches!(unit.kind(), "service" | "scope"));
        let is_fenced = self.fence() != Fence::None;
        let units = units.filter(|unit| !(is_fenced && self.unfinished.spares(unit)));
        units.map(|unit| unit.id.clone()).collect()
    }

    /// Returns where the units are mounted that have not stopped yet.
    pub(crate) fn mount_points(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let mounts = seen.iter().filter(|unit| unit.kind() == "mount" && unit.runs());
        mounts.map(|unit| unit.mount_point.clone()).collect()
    }

    /// Keeps earlier failures and restarts of the units from counting against their next run.
    pub(super) async fn forget_failures(&self) {
        self.read_states().await;
        let failed_before: Vec<String> = essential(&self.seen.borrow(), self.named().len())
            .filter(|unit| unit.has_failed() || unit.restarts > 0)
            .map(|unit| unit.id.clone())
            .collect();
        if !failed_before.is_empty() {
            systemctl::reset_failed(&failed_before).await;
        }
    }

    /// Returns what the `ExecStop=` of the units that were last seen at rest may have left.
    pub(super) async fn judge_stop_commands(&self) -> Option<String> {
        let footprint = self.footprint().or_else(|| self.strays.footprint())?;
        let units = self.seen.borrow().clone();
        let doubt = footprint.judge_stop_commands(&units).await;
        self.update_fitness();
        doubt
    }

    /// Stops the units, cancels their queued starts, and returns when none of them runs. A single
    /// request to systemd would not do: it would leave the service of a timer running, and would
    /// also stop the unit of this process, if that is a part of the first one.
    ///
    /// Under a lease, this returns only when the kernel confirms that nothing is left of them.
    pub(crate) async fn stop(&self) {
        let mut sweeps = Sweeps::default();
        let mut order = StopOrder::new(match self.job {
            Job::Runs(_) => BusyMounts::Awaited,
            Job::Service { .. } => BusyMounts::Freed,
        });
        loop {
            let Some(units) = self.read_states().await else {
                sleep(STOP_AGAIN_AFTER).await;
                continue;
            };
            if self.stop_rule() != StopRule::Never {
                let runs = self.footprint().or_else(|| self.strays.footprint());
                let is_daemon =
                    |it: &UnitState| runs.as_ref().is_some_and(|runs| runs.trusts_kernel(it));
                self.unfinished.learn(&units, is_daemon).await;
            }
            let leftovers = match self.footprint() {
                Some(footprint) => footprint.sweep(&units, &mut sweeps).await,
                None => Leftovers::Gone,
            };

            match order.step(BootInstant::now(), &units, leftovers) {
                StopAction::Done => return,
                StopAction::Wait => {}
                StopAction::Stop(next) => {
                    let ready = match self.stop_rule() {
                        StopRule::Never => next.clone(),
                        StopRule::WithoutProcess | StopRule::Always => {
                            self.unfinished.filter(&next)
                        }
                    };
                    if stop_some(&ready).await {
                        continue;
                    }
                    if let Some(points) = order.refused(BootInstant::now(), &next) {
                        // If the search has panicked, the next one follows.
                        let _ = kill_users(points, Vec::new()).await;
                    }
                }
            }
            sleep(STOP_AGAIN_AFTER).await;
        }
    }

    /// Returns the current states, with those of the named units first. Returns `None` if systemd
    /// does not respond.
    pub(super) async fn read_states(&self) -> Option<Vec<UnitState>> {
        let states = self.query().await;
        let failed_queries = self.failed_queries.get().saturating_add(1);
        self.failed_queries.set(if states.is_some() { 0 } else { failed_queries });
        self.update_fitness();
        states
    }

    pub(super) fn update_fitness(&self) {
        let unfit = self.why_unfit();
        self.unfit.send_if_modified(|known| std::mem::replace(known, unfit) != *known);
    }

    /// Queries systemd for the named units and all their followers, and remembers the result.
    async fn query(&self) -> Option<Vec<UnitState>> {
        // Each response can name further followers, so repeat until all of them are known.
        let mut wanted = self.named().to_vec();
        let mut found: Vec<UnitState> = Vec::new();
        while found.len() < wanted.len() {
            let states = systemctl::show(&wanted[found.len()..]).await?;
            for state in states.iter().filter(|state| !state.is_own) {
                for follower in &state.followers {
                    if !wanted.contains(follower) && !BOOT_TARGETS.contains(&follower.as_str()) {
                        wanted.push(follower.clone());
                    }
                }
            }
            found.extend(states);
        }

        // The named units start in the order of their list, even if systemd knows of no such order.
        for at in 1..self.named().len() {
            let earlier: Vec<String> = found[..at].iter().map(|unit| unit.id.clone()).collect();
            found[at].after.extend(earlier);
        }

        // This process must not stop its own unit.
        found.retain(|state| !state.is_own);

        if let Some(footprint) = self.footprint() {
            footprint.record(&found, &self.seen.borrow());
        } else if let Some(footprint) = self.strays.footprint() {
            footprint.record_runs(&found, &self.seen.borrow());
        }
        self.unfinished.observe(&found);
        self.seen.replace(found.clone());
        Some(found)
    }
}

pub(super) fn failed(text: String) -> StopCause {
    StopCause { text, has_failed: true }
}

/// Returns true if it has stopped at least one of the units.
async fn stop_some(units: &[&UnitState]) -> bool {
    let (mut early, mut late): (Vec<_>, Vec<_>) =
        units.iter().partition(|unit| unit.starts_early());

    // Another stop request would cancel a restart that somebody has just requested. But at
    // shutdown, the queued stop of an early unit waits for the end of this process.
    let needs_request = |unit: &&UnitState| !unit.is_being_stopped();
    late.retain(needs_request);
    if !early.iter().all(needs_request) && !systemctl::is_shutting_down().await {
        early.retain(needs_request);
    }

    let (stopped_early, stopped_late) = tokio::join!(
        async { !early.is_empty() && systemctl::stop(&early, Order::Ignored).await },
        async { !late.is_empty() && systemctl::stop(&late, Order::Kept).await },
    );
    stopped_early || stopped_late
}
