//! Checks that one `id` has one live process, on true time: while a watched process has a step,
//! only that process and its descendants are granted a step under its queue entry, or end it.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::LeaseId;
use quorumd_engine::replica::Worker;

/// The steps that have named a process.
#[derive(Debug, Default)]
pub struct OneProcess {
    /// The true time at which the steps of each process under each lease end.
    steps: BTreeMap<(LeaseId, Worker), u64>,
}

impl OneProcess {
    /// Checks a caller that is granted a step, or whose `DELETE` is accepted. `lineage` has the
    /// caller and its ancestors.
    pub fn served(&self, now: u64, lease: LeaseId, lineage: &BTreeSet<Worker>) {
        for (&(_, worker), &until) in self.steps.iter().filter(|((of, _), _)| *of == lease) {
            crate::ensure!(
                until <= now || lineage.contains(&worker),
                "one_process",
                "{lineage:?} is served, but the step of {worker:?} lasts {} us more",
                until - now
            );
        }
    }

    /// Records a step that lasts until a true time.
    pub fn granted(&mut self, lease: LeaseId, worker: Option<Worker>, until: u64) {
        if let Some(worker) = worker {
            let end = self.steps.entry((lease, worker)).or_default();
            *end = until.max(*end);
        }
    }

    /// Records that a candidate stops its work and sends `DELETE`.
    pub fn leaves(&mut self, lease: LeaseId) {
        self.steps.retain(|(of, _), _| *of != lease);
    }

    pub fn exited(&mut self, worker: Worker) {
        self.steps.retain(|(_, of), _| *of != worker);
    }
}
