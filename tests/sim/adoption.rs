//! Simulates what a daemon does for leases after its restart. As in `host/adopt.rs`, a lease that
//! an earlier boot bound to a process is adopted if the process still runs, and ended otherwise.

use quorumd_base::LeaseId;
use quorumd_engine::replica::{Event, Ticket};

use crate::cluster::{Cluster, SimEvent};
use crate::workload::read;

impl Cluster {
    /// Plans the search for leases of earlier boots.
    pub(crate) fn plan_adoption(&mut self, node: usize, after: u64) {
        let boot = self.nodes[node].boot;
        self.plan(after, SimEvent::Adopt { node, boot });
    }

    /// Submits a linearizable read. Afterwards the node's view holds every lease that was granted
    /// to its earlier boots.
    pub(crate) fn begin_adoption(&mut self, node: usize) {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.adoption_reads.insert(ticket);
        let process = self.nodes[node].process.as_mut().expect("the process runs");
        process.waiting.insert(ticket);
        let deadline = self.deadline(node);
        self.handle(node, Event::Read { ticket, deadline });
    }

    /// Adopts or ends the leases of earlier boots. Submits the read again later if it failed.
    pub(crate) fn adopt(&mut self, node: usize, has_seen: bool) {
        if !has_seen {
            self.plan_adoption(node, 100_000);
            return;
        }
        let (mut alive, ended): (Vec<LeaseId>, Vec<LeaseId>) = {
            let process = self.nodes[node].process.as_ref().expect("the process runs");
            let status = process.replica.status();
            let view = read(&process.view);
            let former = view.machine.leases().filter(|lease| {
                lease.node == status.node
                    && lease.boot < status.boot
                    && lease.process.is_some()
                    && lease.candidate().is_none()
            });
            former.map(|lease| lease.id).partition(|&lease| self.process_lives(node, lease))
        };
        alive.retain(|&lease| !self.workload.lost_leases.contains(&(node, lease)));
        self.log(|| format!("n{} adopts {alive:?}, ends {ended:?}", self.nodes[node].id));
        self.workload.adopted += alive.len() as u64;
        if !alive.is_empty() {
            self.handle(node, Event::AdoptLeases(alive));
        }
        if !ended.is_empty() {
            self.handle(node, Event::EndLeases(ended));
        }
    }
}
