//! The units that may run only while this host is the holder: which they are, when they count as
//! failed, and in which order they stop.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::changes::{LOOK_OFTEN, UnitChanges};
use super::footprint::{Footprint, Sweeps};
use super::killer::kill_users;
use super::notes::RuntimeDir;
use super::state::UnitState;
use super::systemctl::{self, Order};
use crate::client::{ServiceId, StopCause};
use crate::supervisor::fence::Fence;
use crate::supervisor::kernel::cgroup::BlockedThread;
use crate::supervisor::kernel::disk::Disk;
use crate::supervisor::timing::WorkKind;

/// Pause before a unit that does not stop is stopped again.
const STOP_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How long a mount of a service file may stay busy after all other units have stopped. Then its
/// users are killed even if the lease is valid, because a forgotten shell must not block a move.
const BUSY_MOUNT_GRACE: Duration = Duration::from_secs(2);
/// How long the leftovers of one unit delay the stop of the next, which may take their disk away.
/// After that, the other units must not keep running.
const LEFTOVER_PATIENCE: Duration = Duration::from_secs(3);
/// How often systemd may restart a unit (`Restart=`) under one lease before another host takes
/// over, since the unit may be failing only on this host.
const RESTARTS_MAX: u32 = 3;

/// The units that the command line or the service file names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Job {
    /// `quorumctl` is the main process of this unit, and systemd starts those that are bound to it.
    Is(String),
    /// `quorumctl` starts and stops this unit.
    Runs(String),
    /// `quorumctl` starts these units in their order, and stops them in the reverse one.
    Service { units: Vec<String>, fence: Fence },
}

/// The units of a [`Job`], their followers, and their followers, without the unit of this process.
pub(crate) struct UnitGroup {
    pub(crate) job: Job,
    /// Their entry in the list of services.
    pub(super) id: Option<ServiceId>,
    /// Present while this host has the lease.
    footprint: RefCell<Option<Rc<Footprint>>>,
    /// The last response of systemd, for decisions that cannot wait for another one.
    seen: RefCell<Vec<UnitState>>,
    default_stop_timeout: Cell<Option<Duration>>,
}

impl UnitGroup {
    pub(crate) fn new(job: Job) -> Self {
        Self {
            job,
            id: None,
            footprint: RefCell::default(),
            seen: RefCell::default(),
            default_stop_timeout: Cell::default(),
        }
    }

    /// Records what the units use from now on, so that [`stop`](Self::stop) can verify its result.
    pub(super) fn begin_lease(&self, notes: &RuntimeDir) {
        self.footprint.replace(Some(Rc::new(Footprint::load(notes))));
    }

    pub(super) fn end_lease(&self) {
        self.footprint.take();
    }

    fn footprint(&self) -> Option<Rc<Footprint>> {
        self.footprint.borrow().clone()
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
        let seen = self.seen.borrow();
        let next = next_to_stop(&seen);
        if next.iter().any(|unit| unit.kind() != "mount") {
            return None;
        }
        let mounted = next.first().map(|unit| format!("{} cannot be unmounted", unit.mount_point));
        self.footprint()?.leftover().or(mounted)
    }

    fn named(&self) -> &[String] {
        match &self.job {
            Job::Is(name) | Job::Runs(name) => std::slice::from_ref(name),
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

    /// Returns how operators begin the line that sets the time to live of these units.
    pub(crate) fn ttl_setting(&self) -> &'static str {
        if let Job::Service { .. } = self.job { "ttl: " } else { "TTL=" }
    }

    pub(crate) fn fence(&self) -> Fence {
        if let Job::Service { fence, .. } = self.job { fence } else { Fence::None }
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
        let running: Vec<&str> = seen.iter().filter(|it| it.runs()).map(|it| &*it.id).collect();
        if running.is_empty() { self.name() } else { running.join(", ") }
    }

    /// Returns how long the units may take to stop one after the other. The default of systemd does
    /// not count, because it says nothing about a service.
    pub(crate) fn stop_time(&self) -> Duration {
        let (seen, default) = (self.seen.borrow(), self.default_stop_timeout.get());
        let own = seen.iter().map(|unit| unit.stop_timeout).filter(|limit| *limit != default);
        own.flatten().fold(Duration::ZERO, Duration::saturating_add)
    }

    /// Returns the current [`UnitGroup::stop_time`], or `None` if systemd does not respond.
    pub(crate) async fn read_stop_time(&self) -> Option<Duration> {
        self.learn_default_stop_timeout().await;
        self.read_states().await.map(|_| self.stop_time())
    }

    async fn learn_default_stop_timeout(&self) {
        if self.default_stop_timeout.get().is_none() {
            self.default_stop_timeout.set(systemctl::default_stop_timeout().await);
        }
    }

    /// Returns the units to kill. The only process of a mount is the one that unmounts it.
    pub(crate) fn with_processes(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let units = seen.iter().filter(|unit| matches!(unit.kind(), "service" | "scope"));
        units.map(|unit| unit.id.clone()).collect()
    }

    /// Returns where the units are mounted that have not stopped yet.
    pub(crate) fn mount_points(&self) -> Vec<String> {
        let seen = self.seen.borrow();
        let mounts = seen.iter().filter(|unit| unit.kind() == "mount" && unit.runs());
        mounts.map(|unit| unit.mount_point.clone()).collect()
    }

    /// Starts the named units, calls `started`, reports their states, and returns when one of them
    /// has ended or failed. If this future is dropped, the units keep running.
    pub(crate) async fn run(&self, started: impl Fn(), report: impl Fn(&str)) -> StopCause {
        let (mut changes, count) = (UnitChanges::new(), self.named().len());
        let failed_before: Vec<String> = essential(&self.seen.borrow(), count)
            .filter(|unit| unit.has_failed() || unit.restarts > 0)
            .map(|unit| unit.id.clone())
            .collect();
        if !failed_before.is_empty() {
            systemctl::reset_failed(&failed_before).await;
        }
        // The last unit whose start was ordered, and whether that has succeeded.
        let (mut last, mut has_started) = (0, None);
        let (mut reported, mut were_all_active) = (String::new(), false);
        loop {
            if has_started.is_none() {
                has_started = match systemctl::start(&self.named()[last]).await {
                    Ok(has_started) => Some(has_started),
                    Err(error) => return failed(format!("cannot run systemctl: {error}")),
                };
            }
            let units = self.read_states().await.unwrap_or_default();
            let ordered = &units[..units.len().min(last + 1)];
            if let Some(at) = ordered.iter().position(UnitState::is_at_rest) {
                let has_started = at < last || has_started == Some(true);
                // The units of a service file must keep running, so a clean end is a failure too.
                let has_failed = !has_started
                    || !units[at].has_succeeded()
                    || matches!(self.job, Job::Service { .. });
                let text = match at < last || were_all_active {
                    true => units[at].end_of_run(),
                    false => units[at].end(has_started),
                };
                return StopCause { text, has_failed };
            }
            if let Some(reason) = essential(&units, ordered.len()).find_map(failure) {
                return failed(reason);
            }
            if units.get(last).is_some_and(UnitState::is_active) {
                if last + 1 < count {
                    (last, has_started) = (last + 1, None);
                    continue;
                }
                were_all_active = true;
                started();
            }
            let lines: Vec<String> = ordered.iter().map(UnitState::line).collect();
            let line =
                if lines.is_empty() { "systemd does not answer".into() } else { lines.join(", ") };
            if line != reported {
                report(&line);
                reported = line;
            }
            if !ordered.is_empty() && ordered.iter().all(|unit| !unit.has_job) {
                changes.next().await;
            } else {
                timeout(LOOK_OFTEN, changes.next()).await.unwrap_or(());
            }
        }
    }

    /// Waits until a unit runs although nothing is held, stops it, and returns a report.
    pub(crate) async fn keep_stopped(&self) -> String {
        let mut changes = UnitChanges::new();
        loop {
            if let Some(report) = self.stop_strays().await {
                return report;
            }
            changes.next().await;
        }
    }

    /// Stops the units if somebody else has started one of them, and returns a report about it.
    pub(crate) async fn stop_strays(&self) -> Option<String> {
        self.learn_default_stop_timeout().await;
        let units = self.read_states().await?;
        if let Job::Is(_) = self.job {
            // A stop would also cancel the starts that wait for this process to be ready.
            return None;
        }
        let stray = units.iter().find(|unit| unit.runs() && unit.kind() != "target")?;
        self.stop().await;
        Some(format!("{} ran although this host held nothing, and was stopped", stray.id))
    }

    /// Stops the units, cancels their queued starts, and returns when none of them runs. A single
    /// request to systemd would not do: it would leave the service of a timer running, and would
    /// also stop the unit of this process, if that is a part of the first one.
    ///
    /// Under a lease, this returns only when the kernel confirms that nothing is left of them.
    pub(crate) async fn stop(&self) {
        let mut sweeps = Sweeps::default();
        let mut leftovers_since = None;
        let mut busy_since = None;
        loop {
            let Some(units) = self.read_states().await else {
                sleep(STOP_AGAIN_AFTER).await;
                continue;
            };
            let next = next_to_stop(&units);

            if let Some(footprint) = self.footprint()
                && !footprint.sweep(&units, &mut sweeps).await
            {
                let waited = leftovers_since.get_or_insert_with(Instant::now).elapsed();
                if next.is_empty() || waited < LEFTOVER_PATIENCE {
                    sleep(STOP_AGAIN_AFTER).await;
                    continue;
                }
            } else if next.is_empty() {
                return;
            } else {
                leftovers_since = None;
            }

            let has_only_mounts = next.iter().all(|unit| unit.kind() == "mount");
            let points = next.iter().map(|unit| unit.mount_point.clone()).collect();
            if stop_some(next).await {
                continue;
            }

            if has_only_mounts
                && matches!(self.job, Job::Service { .. })
                && busy_since.get_or_insert_with(Instant::now).elapsed() >= BUSY_MOUNT_GRACE
            {
                // If the search has panicked, the next one follows.
                let _ = kill_users(points, Vec::new()).await;
            }
            sleep(STOP_AGAIN_AFTER).await;
        }
    }

    /// Returns the current states, with those of the named units first. Returns `None` if systemd
    /// does not respond.
    pub(super) async fn read_states(&self) -> Option<Vec<UnitState>> {
        let mut asked = self.named().to_vec();
        let mut found: Vec<UnitState> = Vec::new();
        while found.len() < asked.len() {
            let states = systemctl::show(&asked[found.len()..]).await?;
            let is_first = found.is_empty();
            for state in states.iter().filter(|state| is_first || !state.is_own) {
                for follower in &state.followers {
                    if !asked.contains(follower) {
                        asked.push(follower.clone());
                    }
                }
            }
            found.extend(states);
        }
        for at in 1..self.named().len() {
            let earlier: Vec<String> = found[..at].iter().map(|unit| unit.id.clone()).collect();
            found[at].after.extend(earlier);
        }
        if let Job::Is(_) = self.job {
            found.remove(0);
        }
        found.retain(|state| !state.is_own);
        if let Some(footprint) = self.footprint() {
            footprint.record(&found);
        }
        self.seen.replace(found.clone());
        Some(found)
    }
}

/// Returns the units whose failure moves all to another host: the first `named` ones, and those
/// that start and stop with them.
fn essential(units: &[UnitState], named: usize) -> impl Iterator<Item = &UnitState> {
    units.iter().filter(move |unit| {
        units.iter().take(named).any(|it| it.id == unit.id || it.wants.contains(&unit.id))
    })
}

pub(super) fn failed(text: String) -> StopCause {
    StopCause { text, has_failed: true }
}

fn failure(unit: &UnitState) -> Option<String> {
    if unit.restarts >= RESTARTS_MAX {
        return Some(format!("{} was restarted {} times", unit.id, unit.restarts));
    }
    unit.has_failed().then(|| unit.end(true))
}

/// Returns the units that can stop now. Returns none only if all are at rest.
fn next_to_stop(units: &[UnitState]) -> Vec<&UnitState> {
    let left = || units.iter().filter(|unit| !unit.is_at_rest());
    let is_needed = |unit: &UnitState| {
        left().any(|other| {
            let follows = unit.followers.contains(&other.id) && !unit.after.contains(&other.id);
            follows || other.after.contains(&unit.id)
        })
    };
    // These do not wait for their services, which they would start again.
    let is_trigger = |unit: &UnitState| matches!(unit.kind(), "path" | "socket" | "timer");
    let next: Vec<_> = left().filter(|unit| is_trigger(unit) || !is_needed(unit)).collect();
    // Units can need each other in a circle.
    if next.is_empty() { left().collect() } else { next }
}

/// Returns true if it has stopped at least one of the units.
async fn stop_some(units: Vec<&UnitState>) -> bool {
    let (mut early, mut late): (Vec<_>, Vec<_>) = units.iter().partition(|it| it.starts_early());
    // Another stop request would cancel a restart that somebody has just requested. But at
    // shutdown, the queued stop of an early unit waits for the end of this process.
    let needs_order = |unit: &&UnitState| !unit.is_being_stopped();
    late.retain(needs_order);
    if !early.iter().all(needs_order) && !systemctl::is_shutting_down().await {
        early.retain(needs_order);
    }
    let stopped = tokio::join!(
        async { !early.is_empty() && systemctl::stop(&early, Order::Ignored).await },
        async { !late.is_empty() && systemctl::stop(&late, Order::Kept).await },
    );
    stopped.0 || stopped.1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_stop_in_the_reverse_order_of_their_start_and_timers_first() {
        let mut units = UnitState::read(
            "Id=lock.service\nBoundBy=data.mount db.service job.timer\n\n\
             Id=data.mount\nAfter=lock.service\n\n\
             Id=db.service\nAfter=data.mount\n\n\
             Id=job.timer\nTriggers=job.service\n\n\
             Id=job.service\nAfter=job.timer db.service",
        );
        let steps = ["job.timer job.service", "db.service", "data.mount", "lock.service", ""];
        for step in steps {
            let next: Vec<_> = next_to_stop(&units).iter().map(|unit| unit.id.clone()).collect();
            assert_eq!(next.join(" "), step);
            units.retain(|unit| !next.contains(&unit.id));
        }
        let circle = UnitState::read("Id=a\nBoundBy=b\n\nId=b\nBoundBy=a");
        assert_eq!(next_to_stop(&circle).len(), 2);
    }
}
