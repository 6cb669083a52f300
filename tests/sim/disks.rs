//! Simulates writes and saves: how long they take, and what a full, slow or failing disk does to
//! the process. As in `node/`, the process waits while the disk is full, and then opens the file
//! again. Any other disk error ends the process.

use quorumd_base::{Index, Term};
use quorumd_engine::replica::{Event, SnapshotDone, SnapshotJob, SnapshotStatus};
use quorumd_engine::state::{Row, RowChange};
use quorumd_engine::storage::{Identity, RaftStore, StateStore, StorageError};

use crate::cluster::{Cluster, SimEvent};
use crate::node::{CLUSTER, Node};

/// Microseconds until a write to a full disk is tried again.
const FULL_RETRY: u64 = 200_000;

/// Work on `state.redb`.
#[derive(Debug)]
pub enum StateWork {
    /// Save changed rows.
    Save(Vec<RowChange>),
    /// Read rows for a snapshot that is sent, or install one that was received.
    Snapshot(SnapshotJob),
}

impl Cluster {
    /// Begins to write the next batch, often together with those that wait behind it.
    pub(crate) fn begin_write(&mut self, node: usize) {
        let host = &self.nodes[node];
        let (all, after) = match &host.fsync {
            // Without the daemon's group commit, the queue of such a disk would grow for ever.
            Some(fsync) => (true, self.rng.between(*fsync.start(), *fsync.end())),
            None => (self.rng.chance(2, 3), self.rng.below(self.disk_latency_max) * host.slowness),
        };
        let after = 50 + after + host.hangs_until.saturating_sub(self.now);
        let boot = self.nodes[node].boot;
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.writing.is_some() {
            return;
        }
        let Some((mut token, mut batch)) = process.writes.pop_front() else { return };
        while all
            && let Some((next, more)) =
                process.writes.pop_front_if(|(_, more)| batch.can_merge(more))
        {
            token = next;
            batch.merge(more);
        }
        process.writing = Some((token, batch));
        self.plan(after, SimEvent::Written { node, boot });
    }

    /// Ends the write in progress, which may fail.
    pub(crate) fn written(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let identity = host.identity();
        let Some(process) = &mut host.process else { return };
        let (mut token, mut batch) = process.writing.take().expect("a write is in progress");
        let result = match &mut process.raft_store {
            Some(store) if self.rng.chance(1, 8) => {
                store.shrink(0).and_then(|()| store.write(&batch))
            }
            Some(store) => store.write(&batch),
            None => {
                // Batches that arrived meanwhile become part of this write.
                while let Some((next, more)) =
                    process.writes.pop_front_if(|(_, more)| batch.can_merge(more))
                {
                    token = next;
                    batch.merge(more);
                }
                RaftStore::create_or_open(host.raft_disk.clone(), || identity).and_then(
                    |(mut store, _)| {
                        store.write(&batch)?;
                        process.raft_store = Some(store);
                        Ok(())
                    },
                )
            }
        };
        match result {
            Ok(()) => {
                let was_full = std::mem::take(&mut process.raft_full);
                self.oracle.order.written(host.id, host.saved, &batch);
                host.durable.apply(&batch);
                self.begin_write(node);
                if was_full {
                    self.handle(node, Event::Disk { full: false });
                }
                self.handle(node, Event::Written(token));
            }
            Err(error) => {
                process.writing = Some((token, batch));
                process.raft_store = None;
                process.raft_full = true;
                let sim_event = SimEvent::Written { node, boot: host.boot };
                self.failed(node, &error, sim_event);
            }
        }
    }

    /// Adds work on `state.redb` behind the work that is already planned.
    pub(crate) fn work_on_state(&mut self, node: usize, work: StateWork) {
        let process = self.nodes[node].process.as_mut().expect("it is running");
        let saves = process.state_work.iter().filter(|work| matches!(work, StateWork::Save(_)));
        let first = matches!(work, StateWork::Snapshot(_)) || saves.count() == 0;
        crate::ensure!(first, "one_save", "n{} saves twice at once", self.nodes[node].id);
        process.state_work.push_back(work);
        if process.state_work.len() == 1 {
            self.plan_state_work(node);
        }
    }

    fn plan_state_work(&mut self, node: usize) {
        let host = &self.nodes[node];
        let (boot, slowness) = (host.boot, host.slowness);
        let Some(process) = &host.process else { return };
        let most = match process.state_work.front() {
            None => return,
            Some(StateWork::Snapshot(SnapshotJob::Close { .. } | SnapshotJob::Read { .. })) => 500,
            Some(_) => 4 * self.disk_latency_max,
        };
        let after = 100 + self.rng.below(most) * slowness;
        self.plan(after, SimEvent::Saved { node, boot });
    }

    /// Ends the first piece of work on `state.redb`, which may fail.
    pub(crate) fn saved(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let identity = host.identity();
        let process = host.process.as_mut().expect("it is running");
        let work = process.state_work.pop_front().expect("work is in progress");
        let opened = match process.state_store.take() {
            Some(store) => Ok(store),
            None => StateStore::create_or_open(host.state_disk.clone(), &identity)
                .map(|(store, _)| store),
        };
        let result = opened.and_then(|store| {
            let store = process.state_store.insert(store);
            match &work {
                StateWork::Save(changes) => store.save(changes).map(|()| None),
                StateWork::Snapshot(job) => process.open_snapshots.perform(store, job),
            }
        });
        match result {
            Ok(done) => {
                let was_full = std::mem::take(&mut process.state_full);
                if !matches!(done, Some(SnapshotDone::Installed { result: Err(_), .. })) {
                    self.state_work_done(node, &work);
                }
                if was_full {
                    self.handle(node, Event::DiskLow { low: false });
                }
                match (done, work) {
                    (Some(done), _) => self.handle(node, Event::Snapshot(done)),
                    (None, StateWork::Save(_)) => self.handle(node, Event::Saved),
                    (None, StateWork::Snapshot(_)) => {}
                }
                self.plan_state_work(node);
            }
            Err(error) => {
                process.state_store = None;
                process.state_full = true;
                process.open_snapshots.close_all();
                let work = match work {
                    StateWork::Snapshot(job) if matches!(error, StorageError::Full { .. }) => {
                        self.plan_state_work(node);
                        if let Some(done) = job.failed() {
                            self.handle(node, Event::Snapshot(done));
                        }
                        return;
                    }
                    work => work,
                };
                process.state_work.push_front(work);
                let sim_event = SimEvent::Saved { node, boot: self.nodes[node].boot };
                self.failed(node, &error, sim_event);
            }
        }
    }

    fn state_work_done(&mut self, node: usize, work: &StateWork) {
        let host = &mut self.nodes[node];
        match work {
            StateWork::Save(changes) => {
                if let Some(saved) = position(changes) {
                    self.oracle.order.saved(host.id, saved, &host.durable);
                    host.saved = saved.0;
                }
            }
            StateWork::Snapshot(SnapshotJob::Install { offer, .. }) => {
                let start = &offer.start;
                host.state.applies_wrongly = false;
                self.oracle.installed(host.id, (start.index, start.term), &start.membership);
                host.saved = host.saved.max(start.index);
                self.state_replaced(node, start.index, offer.digest);
                self.expect_catch_up(node, start.index);
            }
            StateWork::Snapshot(_) => {}
        }
    }

    /// Notes that a member has installed a snapshot, if a leader still waits for that. A full disk
    /// is a reason not to keep the log.
    fn expect_catch_up(&mut self, node: usize, index: Index) {
        let member = self.nodes[node].id;
        for replica in self.nodes.iter().filter_map(|host| Some(&host.process.as_ref()?.replica)) {
            let is_it =
                |it: &SnapshotStatus| it.outgoing && (it.member, it.index) == (member, index);
            if !self.faults.may_fill_disks() && replica.status().snapshots.iter().any(is_it) {
                self.oracle.catching_up.installed(member, index, replica.raft());
            }
        }
    }

    fn failed(&mut self, node: usize, error: &StorageError, again: SimEvent) {
        self.log(|| format!("n{}: {error}", self.nodes[node].id));
        if matches!(error, StorageError::Full { .. }) {
            let event = match again {
                SimEvent::Saved { .. } => Event::DiskLow { low: true },
                _ => Event::Disk { full: true },
            };
            self.handle(node, event);
            self.plan(FULL_RETRY, again);
            return;
        }
        crate::ensure!(
            self.nodes[node].faulty_disk,
            "disk_sound",
            "n{}: {error}, but no disk error was simulated",
            self.nodes[node].id
        );
        self.nodes[node].faulty_disk = false;
        self.crash(node);
        let after = 1_000 + self.rng.below(1_000_000);
        self.plan(after, SimEvent::Start(node));
    }

    /// Fills the disks of a node, or frees space on them.
    pub(crate) fn set_full(&mut self, node: usize, full: bool) {
        let host = &mut self.nodes[node];
        host.full = full;
        host.raft_disk.set_full(full);
        host.state_disk.set_full(full);
        self.log(|| format!("the disk of n{} is full: {full}", self.nodes[node].id));
        if !full {
            self.handle(node, Event::Disk { full: false });
        }
    }
}

impl Node {
    /// Returns the identity that the host's files hold.
    pub fn identity(&self) -> Identity {
        Identity { node: self.id, name: self.name.clone(), cluster_name: CLUSTER.to_owned() }
    }
}

/// Returns the applied index and term that a save contains.
fn position(changes: &[RowChange]) -> Option<(Index, Term)> {
    changes.iter().find_map(|change| match &change.row {
        Some(Row::Meta(meta)) => Some((meta.applied_index, meta.applied_term)),
        _ => None,
    })
}
