//! Starts the threads and tasks of a node, and handles the end of each thread.
//!
//! Start at `runner.rs`, the thread that owns the replica. `node/mod.rs` has a table of all
//! threads.

pub(super) mod addresses;
mod alarm;
mod audit;
pub(super) mod consensus_thread;
mod courier;
mod defragment;
pub(super) mod disk;
mod disk_wait;
pub(super) mod diverged_file;
#[cfg(test)]
mod failed_disk_test;
mod pauses;
mod runner;
mod saver;
mod writer;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc;
use std::sync::{Arc, Mutex, RwLock};
use std::thread;

use quorumd_base::{Priority, read_lock};
use quorumd_engine::replica::{OpenSnapshots, Replica};
use quorumd_engine::storage::{Identity, RaftStore, StateStore};
use quorumd_engine::watch::MessageCache;
use tokio::sync::mpsc::{Receiver, unbounded_channel};
use tokio::sync::watch;

use crate::node::handle::introduce::Introducer;
use crate::node::handle::mailbox::Mailbox;
use crate::node::handle::wakeups::Wakeups;
use crate::node::handle::{Node, NodeInner};
use crate::node::process::clock::Clock;
use crate::node::process::error::Ended;
use crate::node::process::heap;
use crate::node::process::housekeeping::sleep_at_most;
use crate::node::process::options::Options;
use crate::node::process::timings::{RoundTrips, Timings};
use crate::peer::{Inbound, Links};
use audit::Auditor;
use consensus_thread::ConsensusThread;
use defragment::Defragmenter;
use disk::DiskMonitor;
use pauses::Pauses;
use runner::{Facts, Gauges, Runner, collect};
use saver::Saver;
use writer::Writer;

/// The two open files, and the identity of the node that they belong to.
pub(super) struct Stores {
    pub(super) raft: RaftStore,
    pub(super) state: StateStore,
    /// The size of the store that was loaded from `state`, before the log was replayed.
    pub(super) saved_bytes: u64,
    pub(super) identity: Identity,
}

/// Starts the threads and tasks around `replica`; see the table in `mod.rs`.
pub(super) fn spawn(
    options: Options,
    replica: Replica,
    stores: Stores,
    links: Links,
    introducer: Introducer,
    consensus: ConsensusThread,
    inbound: Receiver<Inbound>,
) -> Node {
    let raft_path = options.data_dir.join("raft.log");
    let state_path = options.data_dir.join("state.redb");
    let (mailbox, inbox) = Mailbox::new();
    let gauges = measure(&options.data_dir);
    let facts = facts(&options);
    let (auditor, save_audited) = Auditor::open(&options.data_dir, stores.identity.node);
    let shared = share(&mailbox, &facts, &gauges, &replica, introducer);

    let (running, stopped) = mpsc::channel();
    let monitor = DiskMonitor::new(options.data_dir, options.reserve_bytes, &gauges, &mailbox);
    // A stop does not wait for this thread, which may hang with its disk and has nothing to finish.
    supervise("disk", &shared, move || {
        monitor.run(&stopped);
        Ok(())
    });

    tokio::spawn(collect_heaps());

    let (courier, responses) = unbounded_channel();
    tokio::spawn(courier::run(responses));

    let (writes, write_queue) = mpsc::channel();
    let writer = Writer {
        store: stores.raft,
        path: raft_path,
        identity: stores.identity.clone(),
        queue: write_queue,
        next: VecDeque::new(),
        mailbox: mailbox.clone(),
        last_write: Arc::clone(&gauges.last_write_micros),
        durations: shared.timings.log_write.clone(),
    };
    let disk_wait = gauges.disk_wait.clone();
    let writer = supervise("writer", &shared, move || writer.run(&disk_wait));

    let (saves, save_queue) = mpsc::channel();
    let saver = Saver {
        store: stores.state,
        path: state_path,
        identity: stores.identity,
        queue: save_queue,
        open_snapshots: OpenSnapshots::beside(replica.shared_view()),
        mailbox,
    };
    let saver = supervise("saver", &shared, move || saver.run());
    let audit = supervise("audit", &shared, save_audited);

    let runner = Runner {
        replica,
        shared: Arc::clone(&shared),
        inbox,
        inbound,
        courier,
        writes,
        saves,
        links: Arc::new(links),
        gauges,
        facts,
        contacts: BTreeMap::new(),
        waiting: HashMap::new(),
        waiting_for_members: HashMap::new(),
        status_due: Clock.instant(),
        defragmenter: Defragmenter::new(stores.saved_bytes),
        pauses: Pauses::default(),
        round_trips: RoundTrips::default(),
        auditor,
        stop_by: None,
        _running: running,
    };
    finish_when_stopped(vec![consensus.run(runner), writer, saver, audit], &shared);
    Node { shared, priority: Priority::System, agent: None }
}

/// Returns the unused memory of the callers' threads, of whichever one runs this task.
async fn collect_heaps() {
    loop {
        sleep_at_most(disk::SHRINK_INTERVAL).await;
        heap::collect();
    }
}

fn facts(options: &Options) -> Facts {
    Facts {
        name: options.name.clone(),
        cluster_name: options.cluster_name.clone(),
        data_dir: options.data_dir.display().to_string(),
        reserve_bytes: options.reserve_bytes,
        store_bytes_max: options.replica.store_bytes_max,
        started: Clock.instant(),
    }
}

fn measure(data_dir: &std::path::Path) -> Gauges {
    let gauges = Gauges::default();
    let free = disk::free_bytes(data_dir).unwrap_or(u64::MAX);
    gauges.free_bytes.store(free, std::sync::atomic::Ordering::Relaxed);
    gauges
}

fn share(
    mailbox: &Mailbox,
    facts: &Facts,
    gauges: &Gauges,
    replica: &Replica,
    introducer: Introducer,
) -> Arc<NodeInner> {
    let first = {
        let view = replica.shared_view();
        let view = read_lock(&view);
        collect(facts, gauges, replica.status(), &view, Vec::new(), false)
    };

    Arc::new(NodeInner {
        mailbox: mailbox.clone(),
        view: replica.shared_view(),
        wakeups: Wakeups::default(),
        renders: Mutex::new(MessageCache::default()),
        status: RwLock::new(Arc::new(first)),
        timings: Timings::default(),
        draining: AtomicBool::new(false),
        polls: Mutex::default(),
        concerns: Default::default(),
        introducer,
        tickets: AtomicU64::new(0),
        ended: watch::Sender::new(None),
        stopped: watch::Sender::new(false),
    })
}

/// Starts a thread. If the thread fails or panics, the node ends with that reason.
fn supervise(
    name: &'static str,
    shared: &Arc<NodeInner>,
    body: impl FnOnce() -> Result<(), Ended> + Send + 'static,
) -> thread::JoinHandle<()> {
    let shared = Arc::clone(shared);
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || report_end(name, &shared, body))
        .expect("a thread can be started unless the system is out of resources")
}

/// Runs the body of a thread. If it fails or panics, the node ends with that reason.
pub(super) fn report_end(
    name: &'static str,
    shared: &NodeInner,
    body: impl FnOnce() -> Result<(), Ended>,
) {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
    let reason = match result {
        Ok(Ok(())) => return,
        Ok(Err(reason)) => reason,
        Err(_) => Ended::Thread(name),
    };
    shared.ended.send_if_modified(|current| {
        let is_first = current.is_none();
        if is_first {
            *current = Some(Arc::new(reason));
        }
        is_first
    });
}

/// Waits for all threads, then reports the end. The replica thread ends first. That closes the
/// queues of the other two, which then end too.
fn finish_when_stopped(threads: Vec<thread::JoinHandle<()>>, shared: &Arc<NodeInner>) {
    let stopped = shared.stopped.clone();
    thread::Builder::new()
        .name("finish".to_owned())
        .spawn(move || {
            for thread in threads {
                // `report_end` has already reported a panic.
                let _ = thread.join();
            }
            stopped.send_replace(true);
        })
        .expect("a thread can be started unless the system is out of resources");
}
