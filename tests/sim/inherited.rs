//! Ends the grants from before a sidecar's restart, as `server/sidecar/inherited.rs` does.

use quorumd_base::{Feature, NodeId};
use quorumd_engine::replica::{Survey, Worker};
use quorumd_engine::state::{Owner, Sidecar};

use crate::clocks::Clock;
use crate::cluster::Cluster;
use crate::timed_locks::Submitted;
use crate::workload::read;

/// Returns who relies on a grant from this start of a sidecar.
pub fn owner(clock: &Clock, start: u64, worker: Option<Worker>) -> Owner {
    // Each boot of a kernel has another offset.
    let sidecar = Sidecar { kernel: clock.instant(0).as_micros(), start };
    Owner { sidecar, number: None, process: worker.map(process_name), deadline: None }
}

pub fn process_name(worker: Worker) -> String {
    worker.0.to_string()
}

impl Cluster {
    /// A daemon catches up before it surveys its own host. From format 9 on, the state machine
    /// voids each release that a stale state could cause, which is tested by leaving that out.
    pub(crate) fn may_survey(&self, host: usize) -> bool {
        self.nodes[host].process.as_ref().is_some_and(|process| {
            let machine = &read(&process.view).machine;
            Feature::UnsharedLeases.is_in(machine.format())
                || machine.applied_index() >= self.oracle.truth.machine().applied_index()
        })
    }

    /// Lets a member serve the survey of a sidecar on `host`.
    pub(crate) fn inherit(&mut self, member: usize, host: NodeId, clock: &Clock, start: u64) {
        if !self.serves_steps(member) {
            return;
        }
        let (sidecar, now) = (owner(clock, start, None).sidecar, clock.moment(self.now).into());
        let mut survey = Survey { sidecar, now, exited: None, candidate: None };
        let releases = {
            let machine =
                &read(&self.nodes[member].process.as_ref().expect("it serves").view).machine;
            let mut watched = survey.inheritance(host, machine).processes.into_iter();
            survey.exited = watched.find(|process| self.candidates.exits.contains_key(process));
            survey.releases(host, machine)
        };
        for release in releases {
            self.candidates.count("inherited grants ended");
            if self.serves_steps(member) {
                self.submit_timed(member, Submitted::Removal, release, None);
            }
        }
    }
}
