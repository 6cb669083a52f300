//! Binds leases to processes: watches the processes, and ends their leases as soon as they exit.
//!
//! Nothing is saved here. The record of a lease names its process, and `adopt.rs` finds both again
//! after a restart. `replica/` retries the end of a lease until it is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, Once, Weak};
use std::time::Duration;

use quorumd_base::{LeaseId, Priority, limits, lock, log};
use quorumd_support::os::watch_readable;
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};

use super::fd_store::FdStore;
use super::{Process, ProcessIdentity, priority_for_file};
use crate::node::{Node, sleep_at_most};

/// The leases of this host that are bound to processes. Clones are cheap and share the same table.
#[derive(Clone, Debug)]
pub struct Bindings {
    shared: Arc<BindingsInner>,
}

#[derive(Debug)]
struct BindingsInner {
    node: Node,
    /// An epoll descriptor that contains all pidfds, so that one task can watch thousands of
    /// processes. It is readable when a process has exited. `None` if the kernel refused to create
    /// it.
    exits: Option<OwnedFd>,
    table: Mutex<Table>,
    store: FdStore,
    /// Leases of earlier boots whose processes were not found, by the inode of the pidfd.
    unrecognized: Mutex<BTreeMap<u64, Vec<LeaseId>>>,
    hidden_process_warning: Once,
}

/// The bound leases and their processes.
///
/// Invariants:
/// - Every process in `processes` has at least one lease, and is in the epoll set under its number.
/// - `leases` contains exactly the leases of all processes.
/// - `by_identity` contains the processes whose identity is unique.
#[derive(Debug, Default)]
struct Table {
    next: u64,
    processes: BTreeMap<u64, BoundProcess>,
    by_identity: BTreeMap<ProcessIdentity, u64>,
    leases: BTreeMap<LeaseId, u64>,
}

#[derive(Debug)]
struct BoundProcess {
    process: Arc<Process>,
    leases: BTreeSet<LeaseId>,
}

/// Maximum number of exits to read from the kernel at once.
const EXITS_MAX: usize = 1_024;
/// Time between two searches for leases that ended while their process still runs.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

impl Bindings {
    /// Creates an empty table, and starts the task that watches the processes. The task ends with
    /// the last clone. Needs a running tokio runtime.
    pub(super) fn new(node: Node) -> Self {
        let exits = epoll::create(epoll::CreateFlags::CLOEXEC);
        let exits = exits.inspect_err(|error| {
            log::error!(%error, "cannot watch processes: no lease can be bound to one");
        });
        let shared = BindingsInner {
            node,
            exits: exits.ok(),
            table: Mutex::default(),
            store: FdStore::of_environment(),
            unrecognized: Mutex::default(),
            hidden_process_warning: Once::new(),
        };
        let shared = Arc::new(shared);
        tokio::spawn(watch(Arc::downgrade(&shared)));
        Self { shared }
    }

    /// Ends the lease when the process exits, or at once if it has already exited. Fails if the
    /// kernel cannot watch more processes: the caller must end the lease then.
    pub fn bind(&self, lease: LeaseId, process: &Arc<Process>) -> io::Result<()> {
        self.bind_with_priority(lease, process, Priority::System)
    }

    /// Like [`bind`](Self::bind), but uses only the caller's share of the reserved open files.
    pub(crate) fn bind_with_priority(
        &self,
        lease: LeaseId,
        process: &Arc<Process>,
        priority: Priority,
    ) -> io::Result<()> {
        let mut table = lock(&self.shared.table);
        if table.leases.contains_key(&lease) {
            // A repeated request: the lease stays bound to its first process.
            return Ok(());
        }

        let known = table.by_identity.get(process.identity()).copied();
        let number = match known {
            Some(number) => number,
            None if priority_for_file(process).is_none_or(|lowest| priority < lowest) => {
                return Err(rustix::io::Errno::MFILE.into());
            }
            None => {
                let exits = self.shared.exits.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                let number = table.next;
                let data = epoll::EventData::new_u64(number);
                let flags = epoll::EventFlags::IN;
                epoll::add(exits, process, data, flags)?;
                table.next += 1;
                let bound = BoundProcess { process: process.clone(), leases: BTreeSet::new() };
                table.processes.insert(number, bound);
                if process.identity().is_comparable() {
                    table.by_identity.insert(process.identity().clone(), number);
                }
                self.shared.store.keep(process);
                self.warn_if_hidden(process);
                number
            }
        };

        let bound = table.processes.get_mut(&number).expect("it was found or inserted above");
        bound.leases.insert(lease);
        table.leases.insert(lease, number);
        Ok(())
    }

    /// Warns once if the next daemon cannot find this process by itself.
    fn warn_if_hidden(&self, process: &Process) {
        let identity = process.identity();
        let has_inode = identity.inode().is_some();
        if identity.pid() != 0 || (has_inode && self.shared.store.exists()) {
            return;
        }
        self.shared.hidden_process_warning.call_once(|| {
            let outcome = match has_inode {
                true => "unless the process sends a request within its ttl, as the clients do",
                false => "because Linux before 6.9 cannot identify the process again",
            };
            log::warn!(
                "a lease is bound to a process outside of this daemon's pid namespace, and expires \
                 after a restart of the daemon {outcome}: start the daemon's container with \
                 --pid=host"
            );
        });
    }

    /// Returns true if the lease is bound to this process.
    pub fn is_bound_to(&self, lease: LeaseId, process: &Process) -> bool {
        let table = lock(&self.shared.table);
        let bound = table.leases.get(&lease).and_then(|number| table.processes.get(number));
        bound.is_some_and(|bound| bound.process.identity().is_same_process(process.identity()))
    }

    pub(super) fn unrecognized(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<LeaseId>>> {
        lock(&self.shared.unrecognized)
    }

    /// Returns true if the lease is bound to a process that is watched here.
    pub fn holds(&self, lease: LeaseId) -> bool {
        lock(&self.shared.table).leases.contains_key(&lease)
    }

    /// Returns the number of processes with leases. A process whose leases have ended still counts
    /// for a few seconds.
    pub fn processes(&self) -> usize {
        lock(&self.shared.table).processes.len()
    }

    pub(super) fn node(&self) -> &Node {
        &self.shared.node
    }

    pub(super) fn store(&self) -> &FdStore {
        &self.shared.store
    }
}

impl BindingsInner {
    /// Ends the leases of all processes that have exited. One entry of the log can end many leases.
    fn handle_exits(&self) {
        let Some(exits) = &self.exits else { return };

        let mut events = Vec::with_capacity(EXITS_MAX);
        let at_once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let mut ended = Vec::new();
        loop {
            events.clear();
            match epoll::wait(exits, spare_capacity(&mut events), Some(&at_once)) {
                Ok(0) => break,
                Ok(_) => {}
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => {
                    log::error!(%error, "cannot read which processes have exited");
                    break;
                }
            }

            let mut table = lock(&self.table);
            let before = ended.len();
            for number in events.iter().map(|event| event.data.u64()) {
                if let Some(bound) = self.forget(&mut table, number) {
                    log::info!(
                        pid = bound.process.pid(),
                        leases = bound.leases.len(),
                        "a process has exited: ending its leases"
                    );
                    ended.extend(bound.leases);
                }
            }

            if ended.len() == before {
                // All remaining events are for processes that the kernel failed to remove. Do not
                // read them again and again.
                break;
            }
        }

        for leases in ended.chunks(limits::BOUND_LEASES_BATCH_MAX) {
            self.node.end_leases(leases.to_vec());
        }
    }

    /// Removes a process and its leases from the table, the epoll set and systemd's store.
    fn forget(&self, table: &mut Table, number: u64) -> Option<BoundProcess> {
        let bound = table.processes.remove(&number)?;
        for lease in &bound.leases {
            table.leases.remove(lease);
        }
        let identity = bound.process.identity();
        if table.by_identity.get(identity) == Some(&number) {
            table.by_identity.remove(identity);
        }
        if let Some(exits) = &self.exits
            && let Err(error) = epoll::delete(exits, &bound.process)
        {
            log::error!(%error, "cannot stop watching a process");
        }
        self.store.drop_process(identity);
        Some(bound)
    }

    /// Removes leases that were revoked or released or have expired while their process still runs.
    fn cleanup(&self) {
        let leases: Vec<LeaseId> = lock(&self.table).leases.keys().copied().collect();
        if leases.is_empty() {
            return;
        }
        let gone: Vec<LeaseId> = {
            let view = self.node.view();
            leases.into_iter().filter(|&lease| view.machine.lease(lease).is_none()).collect()
        };
        let mut table = lock(&self.table);
        for lease in gone {
            let Some(number) = table.leases.remove(&lease) else { continue };
            let Some(bound) = table.processes.get_mut(&number) else { continue };
            bound.leases.remove(&lease);
            if bound.leases.is_empty() {
                self.forget(&mut table, number);
            }
        }
    }
}

/// Handles the exits of processes until the last [`Bindings`] is dropped.
async fn watch(bindings: Weak<BindingsInner>) {
    let watched = bindings.upgrade().and_then(|shared| {
        let exits = shared.exits.as_ref()?.try_clone().and_then(watch_readable);
        exits.inspect_err(|error| log::error!(%error, "cannot watch processes")).ok()
    });
    let Some(exits) = watched else { return };

    let mut cleanup = pin!(sleep_at_most(CLEANUP_INTERVAL));
    loop {
        let ready = tokio::select! {
            ready = exits.readable() => Some(ready),
            () = cleanup.as_mut() => None,
        };

        let Some(shared) = bindings.upgrade() else { return };
        match ready {
            Some(Ok(mut ready)) => {
                shared.handle_exits();
                // This only clears the readiness that was reported above, not that of later exits.
                ready.clear_ready();
            }
            Some(Err(error)) => {
                log::error!(%error, "no longer watching processes: their leases do not end");
                return;
            }
            None => {
                shared.cleanup();
                cleanup.set(sleep_at_most(CLEANUP_INTERVAL));
            }
        }
    }
}
