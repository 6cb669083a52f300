//! Simulates one host: its clocks, its two disks, and the process that runs on it.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, RwLock};

use quorumd_base::{ClusterId, Index, Instant, NodeId, Rng};
use quorumd_engine::raft::{Membership, PersistToken};
use quorumd_engine::replica::{
    Event, KnownPeers, LastMember, OpenSnapshots, Options, Polls, Recovery, Replica, Steps, Ticket,
    TimedGrants, View,
};
use quorumd_engine::state::{EpochStart, RestoreError, Row, StateMachine};
use quorumd_engine::storage::{
    LogBatch, RaftStore, RecoveredLog, StateStore, StorageError, check, finish_install,
};
use quorumd_engine::wire::Genesis;
use quorumd_testkit::disk::Disk;

use crate::clocks::Clock;
use crate::disks::StateWork;
use crate::diverged::StateHealth;
use crate::expected_log::ExpectedLog;
use crate::restart::Stopping;

/// The name of every simulated cluster.
pub const CLUSTER: &str = "sim";

/// A simulated host.
pub struct Node {
    /// The incarnation of its data directory.
    pub id: NodeId,
    /// The name of its member.
    pub name: String,
    pub clock: Clock,
    /// The disk that holds `raft.log`.
    pub raft_disk: Disk,
    /// The disk that holds `state.redb`.
    pub state_disk: Disk,
    /// The log that `raft.log` must hold.
    pub durable: ExpectedLog,
    /// The applied index of the last saved state.
    pub saved: Index,
    /// The applied index at the last clean stop.
    pub shown: Index,
    /// Number of starts. Events that were planned for an earlier start are dropped.
    pub boot: u64,
    /// True while the process is stopped and handles nothing.
    pub paused: bool,
    /// Events that arrived while the process was stopped. A Raft message comes with the true time
    /// at which it was sent.
    pub inbox: Vec<(Option<u64>, Event)>,
    /// True while the disks are full.
    pub full: bool,
    /// Factor by which the longest write takes longer than usual.
    pub slowness: u64,
    /// How long each write to the log takes, if the disk is slow for good.
    pub fsync: Option<RangeInclusive<u64>>,
    /// True time before which no new write to the log ends.
    pub hangs_until: u64,
    /// Shortest time between a clean stop and the next start.
    pub downtime_min: u64,
    /// True from the moment a disk error is planned until it ends the process.
    pub faulty_disk: bool,
    /// A byte that is wrong at the next start. The flag is true for `state.redb` and false for
    /// `raft.log`; the number selects the byte.
    pub rot: Option<(bool, u64)>,
    /// Tells whether the state of the host is correct.
    pub state: StateHealth,
    /// The identity and first members of its cluster. `None` while the host is blank.
    pub genesis: Option<Genesis>,
    /// The process, unless it has stopped or crashed.
    pub process: Option<Process>,
    /// The configuration that the previous process used last. Its responses may still be on their
    /// way.
    pub previous_membership: Option<Membership>,
}

/// A running process.
pub struct Process {
    /// The code under test.
    pub replica: Replica,
    /// The steps that this boot has granted.
    pub steps: Steps,
    /// The timed locks that this boot has granted.
    pub locks: TimedGrants,
    /// The view that readers see.
    pub view: Arc<RwLock<View>>,
    /// The peers from which it accepts links.
    pub known_peers: Arc<Mutex<KnownPeers>>,
    /// `raft.log`. `None` while the process waits for space on its disk.
    pub raft_store: Option<RaftStore>,
    /// `state.redb`. `None` while the process waits for space on its disk.
    pub state_store: Option<StateStore>,
    /// True if the last write found the disk full.
    pub raft_full: bool,
    /// True if the last save found the disk full.
    pub state_full: bool,
    /// The log as all batches handed to the disk make it, durable or not.
    pub issued: ExpectedLog,
    /// The write in progress.
    pub writing: Option<(PersistToken, LogBatch)>,
    /// The writes that wait for the one in progress.
    pub writes: VecDeque<(PersistToken, LogBatch)>,
    /// The work on `state.redb`. The first item is in progress.
    pub state_work: VecDeque<StateWork>,
    /// The snapshots that are being read from `state.redb`.
    pub open_snapshots: OpenSnapshots,
    /// True if a poll is planned because of an event.
    pub poll_planned: bool,
    /// True time of the poll that is planned for the replica's own deadline.
    pub wake: Option<u64>,
    /// Number of polls in a row after which the next deadline had already passed.
    pub stuck: u32,
    /// The lease deadlines that holders have fetched.
    pub polls: Polls,
    /// Set once the process was asked to stop.
    pub stopping: Option<Stopping>,
    /// Requests without a response. Each must get exactly one response.
    pub waiting: BTreeSet<Ticket>,
}

/// The content of a host's files at a start.
struct Files {
    raft_store: RaftStore,
    /// The log as `raft.log` held it.
    found: ExpectedLog,
    log: RecoveredLog,
    state_store: StateStore,
    machine: StateMachine,
}

impl Node {
    /// Creates a host that was never started.
    pub fn new(id: NodeId, name: String, clock: Clock) -> Self {
        Self {
            id,
            name,
            clock,
            raft_disk: Disk::new(),
            state_disk: Disk::new(),
            durable: ExpectedLog::default(),
            saved: Index(0),
            shown: Index(0),
            boot: 0,
            paused: false,
            inbox: Vec::new(),
            full: false,
            slowness: 1,
            fsync: None,
            hangs_until: 0,
            downtime_min: 1_000,
            faulty_disk: false,
            rot: None,
            state: StateHealth::default(),
            genesis: None,
            process: None,
            previous_membership: None,
        }
    }

    /// Returns true if the host belongs to no cluster yet.
    pub fn blank(&self) -> bool {
        self.genesis.is_none()
    }

    /// Returns true if the process exists and handles events.
    pub fn runs(&self) -> bool {
        self.process.is_some() && !self.paused
    }

    /// Starts the process from the content of its disks. Returns an error if a simulated disk fault
    /// prevents the start.
    ///
    /// `inflight` is the batch whose write a crash interrupted. The log must hold either all of it
    /// or nothing.
    pub fn start(
        &mut self,
        now: u64,
        options: &Options,
        inflight: Option<&LogBatch>,
        rng: &mut Rng,
    ) -> Result<(), StorageError> {
        if !self.faulty_disk {
            self.maybe_crash_while_opening(rng);
        }
        let files = match self.open(&self.raft_disk, &self.state_disk) {
            Ok(files) => files,
            Err(StartError::Storage(error @ StorageError::Full { .. })) => return Err(error),
            Err(StartError::Storage(error)) if self.faulty_disk => {
                self.replace_disks(rng, Disk::crash);
                self.faulty_disk = false;
                return Err(error);
            }
            Err(error) => panic!("invariant starts: n{} does not start: {error:?}", self.id),
        };
        self.boot += 1;
        self.check_rot(&files);
        let Files { raft_store, found, log, state_store, machine } = files;
        self.check_recovered(&found, inflight);
        self.durable = ExpectedLog::of(&log);
        self.check_saved(&machine);
        let recovery = Recovery { log, machine: Some(machine) };
        let at: Instant = self.clock.instant(now);
        let replica = Replica::recover(recovery, options.clone(), rng.fork(), at)
            .unwrap_or_else(|error| panic!("invariant starts: n{}: {error}", self.id));
        let applied = crate::workload::read(&replica.shared_view()).machine.applied_index();
        let known = self.shown.max(self.durable.hard_state.commit);
        crate::ensure!(
            applied >= known,
            "reads_kept",
            "n{} knew {known}, and shows {applied}",
            self.id
        );
        self.process = Some(Process {
            open_snapshots: OpenSnapshots::beside(replica.shared_view()),
            view: replica.shared_view(),
            known_peers: replica.shared_known_peers(),
            locks: TimedGrants::new(self.id, replica.status().boot),
            steps: Steps::new(self.id, replica.status().boot),
            replica,
            raft_store: Some(raft_store),
            state_store: Some(state_store),
            raft_full: false,
            state_full: false,
            issued: self.durable.clone(),
            writing: None,
            writes: VecDeque::new(),
            state_work: VecDeque::new(),
            poll_planned: false,
            wake: None,
            stuck: 0,
            polls: Polls::default(),
            stopping: None,
            waiting: BTreeSet::new(),
        });
        Ok(())
    }

    /// Makes this stopped host the only member of a new cluster. Returns its new log.
    pub fn recover(&mut self, cluster: ClusterId, start: EpochStart) -> RecoveredLog {
        let files = self.open(&self.raft_disk, &self.state_disk).expect("the disks are sound");
        let Files { mut raft_store, log, machine, state_store, .. } = files;
        let last = LastMember::new(log, Some(machine)).expect("the log is complete");
        let (genesis, batch) = last.new_cluster(cluster, start, &format!("{}:1", self.name));
        raft_store.start_cluster(&genesis, &batch).expect("the disks are sound");
        drop((raft_store, state_store));
        let log = self.open(&self.raft_disk, &self.state_disk).expect("the disks are sound").log;
        (self.genesis, self.durable) = (Some(genesis), ExpectedLog::of(&log));
        log
    }

    fn open(&self, raft: &Disk, state: &Disk) -> Result<Files, StartError> {
        let genesis = self.genesis.as_ref().expect("a blank host is not started");
        let identity = self.identity();
        let opened = RaftStore::create_or_open(raft.clone(), || identity.clone());
        let (mut raft_store, mut log) = opened.map_err(StartError::Storage)?;
        if log.genesis.is_none() {
            raft_store.set_genesis(genesis).map_err(StartError::Storage)?;
            log.genesis = Some(genesis.clone());
        }
        let found = ExpectedLog::of(&log);
        let opened = StateStore::create_or_open(state.clone(), &identity);
        let (state_store, rows) = opened.map_err(StartError::Storage)?;
        let meta = rows.iter().find_map(|(_, row)| match row {
            Row::Meta(meta) => Some(*meta),
            _ => None,
        });
        finish_install(&mut raft_store, &mut log, &state_store).map_err(StartError::Storage)?;
        check(&log, meta.as_ref()).map_err(StartError::Storage)?;
        let machine = if rows.is_empty() {
            genesis.first_state()
        } else {
            StateMachine::restore(rows).map_err(StartError::State)?
        };
        Ok(Files { raft_store, found, log, state_store, machine })
    }

    /// Changes one byte in a copy of a file and opens the copy. This must fail, or give the same
    /// content because the byte has no meaning. The host continues with the original file.
    fn check_rot(&mut self, sound: &Files) {
        let Some((of_state, place)) = self.rot.take() else { return };
        let disk = if of_state { &self.state_disk } else { &self.raft_disk };
        let mut content = disk.content();
        let at = (place % content.len() as u64) as usize;
        content[at] ^= 1 << (place % 8);
        let rotten = Disk::with_content(content);
        let copy = |disk: &Disk| Disk::with_content(disk.content());
        let opened = if of_state {
            self.open(&copy(&self.raft_disk), &rotten)
        } else {
            self.open(&rotten, &copy(&self.state_disk))
        };
        let Ok(files) = opened else { return };
        let same = ExpectedLog::of(&files.log) == ExpectedLog::of(&sound.log)
            && files.log.cut == sound.log.cut
            && files.machine.digest() == sound.machine.digest();
        crate::ensure!(
            same,
            "rot_found",
            "n{}: byte {at} of {} (state: {of_state}) was changed, and the file has other content",
            self.id,
            disk.content().len()
        );
    }

    fn check_recovered(&self, found: &ExpectedLog, inflight: Option<&LogBatch>) {
        let mut after = self.durable.clone();
        if let Some(batch) = inflight {
            after.apply(batch);
        }
        crate::ensure!(
            found.equals_except_commit(&self.durable) || found.equals_except_commit(&after),
            "log_survives_crash",
            "n{}: the log was {:?}, or {:?} with the interrupted write, and is {:?}",
            self.id,
            (self.durable.hard_state, self.durable.entries.keys().last()),
            (after.hard_state, after.entries.keys().last()),
            (found.hard_state, found.entries.keys().last())
        );
    }

    /// Checks that a start finds at least the state that was last saved.
    fn check_saved(&mut self, machine: &StateMachine) {
        let found = machine.applied_index();
        crate::ensure!(
            found >= self.saved,
            "applied_monotone",
            "n{} had saved its state at {} and starts at {found}",
            self.id,
            self.saved
        );
        self.saved = found;
    }

    fn end_process(&mut self) -> Option<Process> {
        let process = self.process.take()?;
        self.previous_membership = Some(process.replica.raft().membership().clone());
        Some(process)
    }

    /// Cuts the power, which also loses what a killed process has left in the page cache. Returns
    /// the batch whose write was in progress.
    pub fn crash(&mut self, rng: &mut Rng) -> Option<LogBatch> {
        self.interrupt(rng, Disk::crash)
    }

    /// Kills the process. Its unsynced writes stay in the page cache. Returns the batch whose write
    /// was in progress.
    pub fn kill(&mut self, rng: &mut Rng) -> Option<LogBatch> {
        self.interrupt(rng, |disk, _| disk.kill())
    }

    /// Ends the process in the middle of its writes. `left` returns what remains of a disk.
    fn interrupt(&mut self, rng: &mut Rng, left: fn(&Disk, &mut Rng) -> Disk) -> Option<LogBatch> {
        let Some(mut process) = self.end_process() else {
            self.replace_disks(rng, left);
            return None;
        };
        let inflight = process.writing.take().map(|(_, batch)| batch);
        if let Some(batch) = &inflight
            && let Some(store) = &mut process.raft_store
            && rng.chance(2, 3)
        {
            // Most batches need one write and one sync, and those that grow the file need more.
            self.raft_disk.power_off_after(if rng.chance(1, 2) { 1 } else { rng.below(12) });
            // The write fails at the moment the power fails, or has just become durable.
            let _ = store.write(batch);
        }
        if let Some(work) = process.state_work.pop_front()
            && let Some(store) = &mut process.state_store
            && rng.chance(2, 3)
        {
            self.state_disk.power_off_after(rng.below(24));
            let _ = match &work {
                StateWork::Save(changes) => store.save(changes),
                StateWork::Snapshot(job) => process.open_snapshots.perform(store, job).map(|_| ()),
            };
        }
        self.replace_disks(rng, left);
        self.ended();
        inflight
    }

    fn replace_disks(&mut self, rng: &mut Rng, left: fn(&Disk, &mut Rng) -> Disk) {
        for disk in [&mut self.raft_disk, &mut self.state_disk] {
            *disk = left(disk, rng);
            disk.set_full(self.full);
        }
    }

    /// May cut the power while a start opens the files. This is most likely if a killed process has
    /// left a write to the log in the page cache.
    fn maybe_crash_while_opening(&mut self, rng: &mut Rng) {
        match rng.below(if self.raft_disk.is_synced() { 6 } else { 1 }) {
            0 if rng.chance(3, 4) => self.raft_disk.power_off_after(rng.below(3)),
            1 | 2 => self.state_disk.power_off_after(rng.below(8)),
            _ => return,
        }
        let identity = self.identity();
        let opened = RaftStore::create_or_open(self.raft_disk.clone(), || identity.clone())
            .map(|log| (log, StateStore::create_or_open(self.state_disk.clone(), &identity)));
        self.replace_disks(rng, Disk::crash);
        drop(opened);
    }

    /// Shuts the process down cleanly: it writes all batches that were handed to the disk, and
    /// closes the files.
    pub fn stop(&mut self) {
        let Some(mut process) = self.end_process() else { return };
        self.raft_disk.sound();
        self.state_disk.sound();
        let started = process.writing.take();
        for (_, batch) in started.into_iter().chain(process.writes.drain(..)) {
            let Some(store) = &mut process.raft_store else { break };
            if store.write(&batch).is_err() {
                break;
            }
            self.durable.apply(&batch);
        }
        // As in the daemon, a full disk only makes the next start show less.
        if let Some(store) = &mut process.raft_store
            && store.write(&process.replica.last_write()).and_then(|()| store.flush()).is_ok()
        {
            self.shown = crate::workload::read(&process.view).machine.applied_index();
        }
        drop(process);
        self.ended();
    }

    fn ended(&mut self) {
        self.paused = false;
        self.faulty_disk = false;
        self.state.applies_wrongly = false;
        self.inbox.clear();
    }
}

/// The reason why a process does not start.
#[derive(Debug)]
#[allow(dead_code, reason = "the panic message shows them through Debug")]
enum StartError {
    Storage(StorageError),
    State(RestoreError),
}
