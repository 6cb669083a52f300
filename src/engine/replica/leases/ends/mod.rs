//! Decides when the grants of a sidecar are over, for daemons and agents, steps and timed locks.
//!
//! A running sidecar keeps one [`GrantEnds`] for each queue entry. Where memory is not enough,
//! because a response was lost or the sidecar has restarted, `proofs.rs` decides from the log.
//! `processes.rs` keeps other processes away from a candidate until its steps are over.
//!
//! The lease's owner has up to three facts, and each alone is enough to release the entry:
//!
//! | all grants | the entry is released when | needed after |
//! |---|---|---|
//! | went through one agent, under one number | the agent has given it up | a lost response |
//! | have named one process | that process has exited | a restart |
//! | are over at a certain time | both of the sidecar's clocks have passed it | a restart |
//!
//! A fact must hold for every grant under the lease. Suppose that the lease names process A, and
//! A's child B requests a step with the same `id` and its own `pid`. If B got that step at once, a
//! restarted sidecar could see A exit, and release the entry while B still works. So B's request
//! first writes a claim, which removes the process from the owner. In the same way, a claim with a
//! different number removes the number, and a claim with a later end postpones the stored time. A
//! removed fact never returns.
//!
//! Most steps write nothing, so a restarted sidecar knows only their *bounds*: the length of the
//! longest one, and the watched processes that have one. It assumes that such a step has just been
//! granted. A daemon keeps the bounds in the lease, and an agent in the candidate's file.

#[cfg(test)]
mod ends_test;
pub(crate) mod processes;
pub(crate) mod proofs;

use quorumd_base::mutant;

use crate::replica::Worker;

/// The end of a grant.
pub(super) trait End: Copy {
    /// Returns when this grant and a later one are both over.
    fn or_later(self, later: Self) -> Self;
}

/// The grants under one queue entry. An exit ends those since the last one that has named another
/// process or none, as `guarantees.md` says.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GrantEnds<T> {
    /// The end of the grants that last their time.
    lasting: Option<T>,
    /// The process that was named last, and the end of its grants.
    latest: Option<(Worker, Option<T>)>,
    has_exited: bool,
}

impl<T: End> GrantEnds<T> {
    /// Notes the process of a request, whose exit ends a wait. During a grant, only another grant
    /// counts: the last request of a process that has just died can no longer name it.
    pub(super) fn request(&mut self, worker: Option<Worker>) {
        if self.has_exited || self.end_without_exit().is_none() {
            self.name(worker);
        }
    }

    fn name(&mut self, worker: Option<Worker>) {
        if self.worker() != worker {
            let latest = worker.map(|worker| (worker, None));
            *self = Self { lasting: self.end(), latest, has_exited: false };
        }
    }

    /// Adds a grant, before its caller learns of it.
    pub(super) fn grant(&mut self, worker: Option<Worker>, end: T) {
        self.name(worker);
        let own = self.latest.as_mut().map_or(&mut self.lasting, |(_, own)| own);
        *own = both(*own, Some(end));
    }

    /// Removes the grants that an exit would end, and returns their end.
    pub(super) fn take_latest(&mut self) -> Option<T> {
        self.latest.as_mut().filter(|_| !self.has_exited)?.1.take()
    }

    /// Ends the grants of a process that has exited.
    pub(super) fn exited(&mut self, worker: Worker) {
        if self.worker() == Some(worker) {
            self.has_exited = true;
            mutant!(ExitEndsAllGrants, self.lasting = None);
        }
    }

    /// Returns the process whose exit ends grants.
    pub(super) fn worker(&self) -> Option<Worker> {
        self.latest.map(|(worker, _)| worker)
    }

    pub(super) fn has_exited(&self) -> bool {
        self.has_exited
    }

    /// Returns when all grants are over. `None` if there is none, or if an exit has ended all.
    pub(super) fn end(&self) -> Option<T> {
        if self.has_exited { self.lasting } else { self.end_without_exit() }
    }

    /// Returns when all grants would be over if the process still ran.
    pub(super) fn end_without_exit(&self) -> Option<T> {
        both(self.lasting, self.latest.and_then(|(_, end)| end))
    }
}

fn both<T: End>(earlier: Option<T>, later: Option<T>) -> Option<T> {
    earlier.into_iter().chain(later).reduce(End::or_later)
}
