//! Decides which rendered files are updated when, and which of them together.
//!
//! A round takes all keys from one revision (`key_cache.rs`). If a file has changed, the round
//! looks at all other files too, because the watch of one file may report a transaction later than
//! that of another file. Files that have changed in the same revision start together or wait
//! together. They run as a batch (`batch.rs`) in a task of its own, so that a slow command delays
//! only the files that have to do with it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumd_client::{Client, Error, ReadOptions, Target};
use quorumd_support::os::Backoff;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::batch::{self, Update, may_share_program};
use super::changes::{Past, linked_sets};
use super::failure::Failure;
use super::follow::{IDLE_MAX, RETRY_PAUSES, watch};
use super::inputs::{Inputs, Position, targets};
use super::key_cache::{KeyCache, is_compacted};
use super::options::{ContentOptions, EntryOptions, FileOptions};
use super::rendered_file::RenderedFile;
use super::scripts::CheckKind;
use super::state_file::StateDirectory;
use super::status::Status;

/// The list of services also depends on the time, so no watch reports all its changes.
const SERVICES_INTERVAL: Duration = Duration::from_millis(250);
/// Longest `min_interval` of a file for which the files of other programs wait.
const SHARED_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Attempts to read all keys at one revision, which a compaction can remove meanwhile.
const READS_MAX: usize = 3;

/// All rendered files.
pub(super) struct Renderer {
    client: Client,
    status: Status,
    slots: Vec<Slot>,
    /// The targets of all files, each once.
    targets: Vec<Target>,
    cache: KeyCache,
    /// Holds a permit if an alarm has rung.
    bell: Arc<Notify>,
    batches: JoinSet<Vec<Update>>,
}

/// Tells the renderer that the keys or the template of one file may have changed.
#[derive(Clone)]
pub(super) struct Alarm {
    has_rung: Arc<AtomicBool>,
    bell: Arc<Notify>,
}

impl Alarm {
    pub(super) fn ring(&self) {
        self.has_rung.store(true, Ordering::Relaxed);
        self.bell.notify_one();
    }
}

/// The schedule of one file.
struct Slot {
    name: String,
    entry: FileOptions,
    targets: Vec<Target>,
    /// True if the check sees unchecked content at the path of the file, and no reload command says
    /// which program reads the file. No reload may run during such a check.
    excludes_reloads: bool,
    /// `None` while a batch has the file.
    file: Option<RenderedFile>,
    alarm: Alarm,
    /// The last state of the store with which the file was known to agree.
    current_at: Position,
    /// The stamp of the inputs of the last attempt.
    attempted: Option<u64>,
    has_failed: bool,
    /// The time of the next attempt, unless an alarm rings before.
    due: Instant,
    /// The end of `min_interval`.
    earliest: Instant,
    /// Set while the file waits for other files. The end of a batch also ends the wait.
    deferred_until: Option<Instant>,
    retry: Backoff,
}

/// A file that may not be up to date, as a round has found it.
struct Pending {
    slot: usize,
    inputs: Result<Arc<Inputs>, String>,
    revisions: BTreeSet<u64>,
}

impl Renderer {
    pub(super) fn new(
        client: Client,
        status: Status,
        state: &StateDirectory,
        entries: Vec<(String, FileOptions)>,
    ) -> Self {
        let bell = Arc::new(Notify::new());
        let now = Instant::now();

        let slot = |(name, entry): (String, FileOptions)| {
            let note = state.file(&name, &EntryOptions::File(entry.clone()));
            let file = RenderedFile::new(&name, client.clone(), entry.clone(), note);
            let check = entry.check.as_ref().map(|argv| CheckKind::of(argv, &file.path()));
            Slot {
                name,
                excludes_reloads: entry.reload.is_none() && check == Some(CheckKind::InPlace),
                targets: targets(&entry),
                entry,
                current_at: file.current_at(),
                file: Some(file),
                alarm: Alarm { has_rung: Arc::default(), bell: bell.clone() },
                attempted: None,
                has_failed: false,
                due: now,
                earliest: now,
                deferred_until: None,
                retry: RETRY_PAUSES,
            }
        };

        let slots: Vec<Slot> = entries.into_iter().map(slot).collect();
        let targets = BTreeSet::from_iter(slots.iter().flat_map(|slot| &slot.targets));
        let targets = targets.into_iter().cloned().collect();
        let cache = KeyCache::new(client.clone());
        Self { client, status, slots, targets, cache, bell, batches: JoinSet::new() }
    }

    /// Returns the path of each template, with the alarm to ring when the template changes.
    pub(super) fn templates(&self) -> Vec<(PathBuf, Alarm)> {
        let template = |slot: &Slot| match &slot.entry.content {
            ContentOptions::Template { path, .. } => Some((path.clone(), slot.alarm.clone())),
            ContentOptions::Key(_) | ContentOptions::Prefix { .. } => None,
        };
        self.slots.iter().filter_map(template).collect()
    }

    /// Brings all files up to date once.
    pub(super) async fn once(mut self) {
        if !self.slots.is_empty() {
            self.round().await;
        }
        while let Some(updates) = self.batches.join_next().await {
            self.finish(updates.expect("a batch does not panic"));
        }
    }

    /// Keeps all files up to date until the sender of `stop` is dropped. No batch runs afterwards.
    pub(super) async fn follow(mut self, stop: oneshot::Receiver<()>) {
        let mut alarms: BTreeMap<Target, Vec<Alarm>> = BTreeMap::new();
        for slot in &self.slots {
            for target in &slot.targets {
                alarms.entry(target.clone()).or_default().push(slot.alarm.clone());
            }
        }
        let mut watches = JoinSet::new();
        for (target, alarms) in alarms {
            let ring_all = move || alarms.iter().for_each(Alarm::ring);
            watches.spawn(watch(self.client.clone(), target, ring_all));
        }

        tokio::select! {
            _ = stop => {}
            () = self.repeat_rounds() => {}
        }
        self.batches.shutdown().await;
    }

    async fn repeat_rounds(&mut self) {
        let mut services_at = Instant::now();
        loop {
            let next = self.slots.iter().filter_map(Slot::next_round).min();
            let next = next.unwrap_or_else(|| Instant::now() + IDLE_MAX);
            let mut idle = self.slots.iter().filter_map(|slot| slot.file.as_ref());
            let reads_services = idle.any(|file| file.services.is_some());
            tokio::select! {
                () = self.bell.notified() => {}
                Some(updates) = self.batches.join_next() => {
                    self.finish(updates.expect("a batch does not panic"));
                }
                () = sleep_until(services_at), if reads_services => {
                    self.poll_services().await;
                    services_at = Instant::now() + SERVICES_INTERVAL;
                }
                () = sleep_until(next) => self.round().await,
            }
        }
    }

    async fn poll_services(&self) {
        let Ok(all) = self.client.services(&ReadOptions::local()).await else { return };
        for slot in &self.slots {
            let known = slot.file.as_ref().and_then(|file| file.services.as_ref());
            if known.is_some_and(|known| *known != all.services) {
                slot.alarm.ring();
            }
        }
    }

    async fn round(&mut self) {
        // Otherwise each batch that has ended would get a round of its own.
        while let Some(updates) = self.batches.try_join_next() {
            self.finish(updates.expect("a batch does not panic"));
        }

        let now = Instant::now();
        for slot in self.slots.iter_mut().filter(|slot| slot.file.is_some()) {
            if slot.alarm.has_rung.swap(false, Ordering::Relaxed) {
                slot.due = now;
            }
        }
        match self.read(now).await {
            Ok(pending) => self.start(pending, now),
            Err(error) => {
                let is_due = |slot: &&mut Slot| slot.next_round().is_some_and(|at| at <= now);
                for slot in self.slots.iter_mut().filter(is_due) {
                    slot.begin(None, now);
                    slot.end(Some(error.clone().into()), &self.status);
                }
            }
        }
    }

    async fn read(&mut self, now: Instant) -> Result<Vec<Pending>, String> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let position = Position::read(&self.client, &self.targets).await?;
            match self.read_at(position, now).await {
                Err(error) if is_compacted(&error) && attempts < READS_MAX => {}
                read => return read.map_err(|error| error.to_string()),
            }
        }
    }

    /// Returns the files that are due, have changed or have failed.
    async fn read_at(&mut self, position: Position, now: Instant) -> Result<Vec<Pending>, Error> {
        self.cache.move_to(position);
        let needs_all_files = self.read_due_files(now).await?;
        if needs_all_files {
            self.cache.confirm_single_keys().await?;
        }

        let mut pending = Vec::new();
        for (at, slot) in self.slots.iter_mut().enumerate() {
            if !needs_all_files && !slot.is_due(now) {
                continue;
            }

            let inputs = self.cache.inputs(&slot.targets).await?.map(Arc::new);
            let has_changed = stamp(&inputs) != slot.attempted;
            match (has_changed, &slot.file) {
                (true, Some(_)) => slot.due = now,
                (true, None) => slot.alarm.ring(),
                (false, Some(_)) if !slot.has_failed => slot.current_at = position,
                (false, Some(_)) => {}
                (false, None) => continue,
            }
            if has_changed || slot.due <= now || slot.has_failed {
                pending.push(Pending { slot: at, inputs, revisions: BTreeSet::new() });
            }
        }

        // The revisions show which files have changed together, so a single file needs none.
        if pending.len() > 1 {
            let mut past = Past::new(&self.client, position);
            for file in &mut pending {
                let Ok(inputs) = &file.inputs else { continue };
                let since = self.slots[file.slot].current_at;
                if since != position {
                    file.revisions = past.revisions(inputs, since).await?;
                }
            }
        }
        Ok(pending)
    }

    /// Reads the keys of the files that are due. Returns true if one of these files has changed or
    /// failed, because only such a file can belong together with another.
    async fn read_due_files(&mut self, now: Instant) -> Result<bool, Error> {
        let due: Vec<&Slot> = self.slots.iter().filter(|slot| slot.is_due(now)).collect();
        for target in due.iter().flat_map(|slot| &slot.targets) {
            self.cache.doubt(target);
        }

        let mut concerns_others = false;
        for slot in due {
            let inputs = self.cache.inputs(&slot.targets).await?.map(Arc::new);
            concerns_others |= slot.has_failed || stamp(&inputs) != slot.attempted;
        }
        Ok(concerns_others)
    }

    /// Starts the files that are due, unless they have to wait for another file.
    fn start(&mut self, pending: Vec<Pending>, now: Instant) {
        let sets = linked_sets(pending, |one, other| self.belong_together(one, other));
        let mut ready = Vec::new();
        for set in sets {
            let slots = || set.iter().map(|file| &self.slots[file.slot]);
            if !slots().any(|slot| slot.due <= now || self.joins_retry(slot, now)) {
                continue;
            }

            let free_at = |slot: &Slot| match self.is_busy(slot) {
                true => now + IDLE_MAX,
                false => slot.earliest,
            };
            match slots().map(free_at).max().filter(|at| *at > now) {
                None => ready.push(set),
                until => set.iter().for_each(|file| self.slots[file.slot].deferred_until = until),
            }
        }

        let batches = linked_sets(ready, |one, other| {
            let are_linked = |one: &Pending, other: &Pending| {
                let one = &self.slots[one.slot];
                let other = &self.slots[other.slot];
                share_command(&one.entry, &other.entry) || one.must_not_overlap(other)
            };
            one.iter().any(|one| other.iter().any(|other| are_linked(one, other)))
        });

        for sets in batches {
            let update = |Pending { slot, inputs, revisions }| {
                let slot: &mut Slot = &mut self.slots[slot];
                slot.begin(stamp(&inputs), now);
                let file = slot.file.take().expect("a busy file is deferred");
                Update { file, inputs, revisions, failure: None }
            };
            let updates = sets.into_iter().flatten().map(update).collect();
            self.batches.spawn(batch::run(updates));
        }
    }

    fn belong_together(&self, one: &Pending, other: &Pending) -> bool {
        let first = &self.slots[one.slot].entry;
        let second = &self.slots[other.slot].entry;
        let is_brief = first.min_interval.max(second.min_interval) <= SHARED_INTERVAL_MAX;
        (is_brief || may_share_program(first, second))
            && !one.revisions.is_disjoint(&other.revisions)
    }

    /// Failed files with the same command are retried together: one reload then serves all of them,
    /// and one check sees all their repairs.
    fn joins_retry(&self, slot: &Slot, now: Instant) -> bool {
        let is_retried = |it: &&Slot| it.has_failed && it.next_round().is_some_and(|at| at <= now);
        slot.has_failed
            && self.slots.iter().filter(is_retried).any(|it| share_command(&it.entry, &slot.entry))
    }

    /// Returns true if a batch has the file, or another file whose commands must end first.
    fn is_busy(&self, slot: &Slot) -> bool {
        let mut taken = self.slots.iter().filter(|other| other.file.is_none());
        slot.file.is_none() || taken.any(|other| slot.must_not_overlap(other))
    }

    fn finish(&mut self, updates: Vec<Update>) {
        for Update { file, failure, .. } in updates {
            let slot = self.slots.iter_mut().find(|slot| slot.name == file.name);
            let slot = slot.expect("the file came from a slot");
            if !slot.current_at.is_newer_than(&file.current_at()) {
                slot.current_at = file.current_at();
            }
            slot.file = Some(file);
            slot.end(failure, &self.status);
        }
        for slot in &mut self.slots {
            slot.deferred_until = None;
        }
    }
}

impl Slot {
    /// Returns true if a reload for one file could run beside a command for the other, or load its
    /// unchecked content.
    fn must_not_overlap(&self, other: &Self) -> bool {
        match (&self.entry.reload, &other.entry.reload) {
            (Some(one), Some(other)) => one == other,
            (None, None) => false,
            _ => self.excludes_reloads || other.excludes_reloads,
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        self.file.is_some() && self.due <= now
    }

    /// Returns when the file needs a round. `None` while a batch has the file.
    fn next_round(&self) -> Option<Instant> {
        self.file.as_ref()?;
        let allowed = self.deferred_until.unwrap_or(self.earliest).max(self.earliest);
        let has_rung = self.alarm.has_rung.load(Ordering::Relaxed);
        Some(if has_rung { allowed } else { allowed.max(self.due) })
    }

    fn begin(&mut self, stamp: Option<u64>, now: Instant) {
        self.attempted = stamp;
        self.deferred_until = None;
        self.earliest = now + self.entry.min_interval;
    }

    fn end(&mut self, failure: Option<Failure>, status: &Status) {
        self.has_failed = failure.is_some();
        if !self.has_failed {
            self.retry = RETRY_PAUSES;
        }
        self.due = Instant::now() + if self.has_failed { self.retry.pause() } else { IDLE_MAX };
        status.set(&self.name, failure);
    }
}

fn share_command(one: &FileOptions, other: &FileOptions) -> bool {
    (one.reload.is_some() && one.reload == other.reload)
        || (one.check.is_some() && one.check == other.check)
}

fn stamp(inputs: &Result<Arc<Inputs>, String>) -> Option<u64> {
    inputs.as_ref().ok().map(|inputs| inputs.stamp())
}
