//! Simulates an operator who takes over locks, elections and leases without `--now`.
//!
//! No checker is told, so everything that a holder has learned must stay true. This file only adds
//! the check that a node gives a lease no more time once it knows of the takeover.

use std::collections::BTreeMap;

use quorumd_base::{Feature, Instant, LeaseId, Priority, Rng, limits};
use quorumd_engine::replica::{Event, Submitter, Ticket};
use quorumd_engine::state::{Fence, Operation, QueueKind};

use crate::cluster::{Cluster, SimEvent};
use crate::workload::read;

/// The takeovers of one run.
#[derive(Debug, Default)]
pub struct Takeovers {
    /// When each boot of each node was first seen to know of a takeover, on its own clock.
    known_since: BTreeMap<(usize, u64, LeaseId), Instant>,
    /// Number of takeovers that were requested.
    pub requested: u64,
}

impl Cluster {
    /// Gives every third run an operator. Holders in the other runs keep their locks for longer.
    pub(crate) fn begin_takeovers(&mut self) {
        if self.plan.seed % 3 == 1 {
            self.plan(0, SimEvent::Takeover);
        }
    }

    /// Checks the earlier takeovers, and perhaps begins another one.
    pub(crate) fn takeover_step(&mut self) {
        if self.workload.is_stopped {
            return;
        }
        self.plan(200_000, SimEvent::Takeover);
        for node in self.running() {
            self.check_takeovers(node);
        }

        let rng = Rng::new(self.plan.seed ^ self.now);
        self.with_rng(rng, |cluster| {
            if cluster.rng.chance(1, 4) {
                cluster.take_over();
            }
        });
    }

    fn take_over(&mut self) {
        let Some(node) = self.any_running() else { return };
        let Some(operation) = self.draw_takeover(node) else { return };
        self.workload.takeovers.requested += 1;
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.log(|| format!("an operator asks n{} {ticket:?}: {operation:?}", self.nodes[node].id));

        let deadline = self.deadline(node);
        let submitter = Submitter { uid: Some(0), ..Submitter::default() };
        let priority = Priority::System;
        self.nodes[node].process.as_mut().expect("it is running").waiting.insert(ticket);
        self.handle(node, Event::Submit { ticket, operation, submitter, priority, deadline });
    }

    /// Chooses a holder or a waiter from the lists of this node, which may be out of date.
    fn draw_takeover(&mut self, node: usize) -> Option<Operation> {
        let machine = &read(&self.nodes[node].process.as_ref()?.view).machine;
        let names = machine.queues(QueueKind::Lock).chain(machine.queues(QueueKind::Election));
        let queues = Vec::from_iter(names.filter_map(|name| machine.queue(&name)));
        if queues.is_empty() || !Feature::Takeovers.is_in(machine.format()) {
            return None;
        }

        let view = &queues[self.rng.below(queues.len() as u64) as usize];
        let takes_waiter = !view.waiters.is_empty() && self.rng.chance(1, 4);
        let entries = if takes_waiter { &view.waiters } else { &view.holders };
        let entry = &entries[self.rng.below(entries.len() as u64) as usize];
        let (queue, token) = (view.queue.clone(), entry.token);

        // `lease revoke` is for the lease of a holder. One that protects nothing ends at once.
        let is_told = |client| self.session(client).is_some_and(|it| it.token == Some(token));
        let is_of_holder = machine.holds(&Fence { queue: queue.clone(), token })
            && (machine.lease(entry.lease)?.owned_by_place
                || (0..self.workload.clients.len()).any(is_told));
        Some(if is_of_holder && self.rng.chance(1, 2) {
            Operation::TakeOverLeases { leases: vec![entry.lease], by: 0, spares_queues: false }
        } else {
            Operation::TakeOverEntry { queue, token, by: 0 }
        })
    }

    fn check_takeovers(&mut self, node: usize) {
        let host = &self.nodes[node];
        let Some(process) = host.process.as_ref().filter(|_| !host.state.may_differ) else {
            return;
        };
        let view = read(&process.view);
        let now = host.clock.instant(self.now);

        for lease in view.machine.leases().filter(|lease| lease.is_taken_over()) {
            let known_since = &mut self.workload.takeovers.known_since;
            let since = *known_since.entry((node, host.boot, lease.id)).or_insert(now);
            let restarts = view.machine.restarts_before(lease.id).next().is_some();
            let ttl = if restarts { lease.ttl.max(limits::RESTART_TTL) } else { lease.ttl };
            let lease_deadline =
                view.deadlines.lease_deadline(lease.id, now).filter(|it| !it.is_ending());
            crate::ensure!(
                lease_deadline
                    .is_none_or(|lease_deadline| now + lease_deadline.valid_for <= since + ttl),
                "takeover_stops_renewals",
                "{lease:?} was taken over by {since}, and has {lease_deadline:?} at {now}"
            );
        }
    }
}
