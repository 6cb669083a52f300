//! Stops daemons by the real [`PlannedRestart`], and checks that a planned restart loses no lease.

use quorumd_base::{Instant, LeaseId, Priority, Span};
use quorumd_engine::replica::{Event, PlannedRestart, RestartAction, Submitter, Ticket};
use quorumd_engine::state::{Bind, NewLease, Operation};

use crate::cluster::{Cluster, SimEvent};
use crate::failover::STEP;
use crate::inherited::owner;
use crate::many;
use crate::run::{Lean, Plan};
use crate::workload::read;

const SECOND: u64 = 1_000_000;
/// A holder stops its work when it knows of less time than this.
const TIME_TO_STOP: u64 = SECOND;
/// The time limit of each request.
const PATIENCE: Span = Span::from_secs(10);

/// The phases of a stop, as in `daemon/run.rs`.
pub enum Stopping {
    Announcing(PlannedRestart),
    HandingOver { until: Instant },
    Draining,
}

/// What else happens at the time of the signal.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    None,
    AllHostsRestart,
    AllDisksStall,
    HolderPauses,
}

const TROUBLES: [Trouble; 4] =
    [Trouble::HolderPauses, Trouble::AllDisksStall, Trouble::AllHostsRestart, Trouble::None];

/// A program that renews and polls its lease as our clients do. The times are true times.
#[derive(Debug)]
struct Holder {
    node: usize,
    lease: LeaseId,
    ttl: u64,
    poll_at: u64,
    valid_until: u64,
}

impl Cluster {
    /// Sends SIGTERM to a daemon.
    pub(crate) fn shut_down(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let Some(process) = &mut host.process else { return };
        if process.stopping.is_some() {
            return;
        }

        let boot = process.replica.status().boot;
        let election = self.options.raft.election_timeout.times(2);
        let now = host.clock.instant(self.now);
        let sidecar = owner(&host.clock, host.boot, None).sidecar;
        let restart = PlannedRestart::new(host.id, boot, sidecar, election, now);
        process.stopping = Some(Stopping::Announcing(restart));
        self.continue_stop(node);
    }

    /// Takes the next step of a stop.
    pub(crate) fn continue_stop(&mut self, node: usize) {
        let is_isolated = self.is_isolated(node);
        let host = &mut self.nodes[node];
        let boot = host.boot;
        let process = host.process.as_mut().expect("the process runs");
        let moment = host.clock.moment(self.now);
        let now = moment.instant;

        let mut after = PlannedRestart::STEP_EVERY.as_micros();
        match &mut process.stopping {
            None | Some(Stopping::Draining) => return self.stop(node),
            // This acts as a second signal, because the last checks need all hosts.
            Some(_) if self.faults.is_stopped => return self.stop(node),
            Some(_) if host.paused => {}
            Some(Stopping::Announcing(restart)) => {
                let step =
                    restart.step(&read(&process.view), &process.polls, || is_isolated, moment);
                match step {
                    RestartAction::Announce(operation) => {
                        self.submit_unobserved(node, *operation, now + PATIENCE)
                    }
                    RestartAction::Wait => {}
                    RestartAction::Stop(reason) => {
                        let until = now + self.options.raft.election_timeout.times(4);
                        process.stopping = Some(Stopping::HandingOver { until });
                        self.log(|| format!("n{} hands over: {reason:?}", self.nodes[node].id));
                        self.handle(node, Event::TransferLeadership);
                    }
                }
            }
            Some(Stopping::HandingOver { until }) => {
                if now >= *until || is_isolated || !process.replica.is_handing_over() {
                    process.stopping = Some(Stopping::Draining);
                    self.handle(node, Event::Drain);
                    self.drain_lock_requests(node);
                    after = self.rng.below(SECOND / 2);
                }
            }
        }
        self.plan(after, SimEvent::Stop { node, boot });
    }

    fn is_isolated(&self, node: usize) -> bool {
        let status = self.nodes[node].process.as_ref().expect("the process runs").replica.status();
        let has_link = |id| {
            let peer = self.nodes.iter().position(|host| host.id == id);
            peer.is_some_and(|peer| self.network.is_up(node, peer))
        };
        !status.leader.is_some_and(has_link)
            && !status.membership.is_quorum(|id| id == status.node || has_link(id))
    }

    /// Restarts a daemon of a quiet cluster for longer than the leases last.
    pub(crate) fn restart_as_planned(&mut self) {
        self.run_until(self.now + 3 * SECOND);
        let mut holders = Vec::new();
        for node in 0..self.nodes.len() {
            self.nodes[node].downtime_min = 3 * SECOND;
            let holder = self.new_holder(node);
            holders.push(holder);
            let pause = self.rng.between(STEP, SECOND / 2);
            self.run_holders(&mut holders, pause);
        }

        let node = match self.rng.chance(1, 2) {
            true => self.leader().expect("a quiet cluster has a leader"),
            false => self.rng.below(holders.len() as u64) as usize,
        };
        let trouble = TROUBLES[(self.plan.seed / 5) as usize % TROUBLES.len()];
        self.log(|| format!("n{} restarts, trouble: {trouble:?}", self.nodes[node].id));
        match trouble {
            Trouble::None => {}
            Trouble::AllHostsRestart => (0..holders.len()).for_each(|other| self.shut_down(other)),
            Trouble::AllDisksStall => {
                let until = self.now + self.rng.between(3 * SECOND, 9 * SECOND / 2);
                self.nodes.iter_mut().for_each(|host| host.hangs_until = until);
            }
            Trouble::HolderPauses => holders[node].poll_at = self.now + holders[node].ttl * 3 / 10,
        }
        self.shut_down(node);

        // By then, the last announcement has expired.
        self.run_holders(&mut holders, 17 * SECOND);
        crate::ensure!(self.nodes[node].boot == 2, "restart_keeps_leases", "there was no restart");
    }

    fn new_holder(&mut self, node: usize) -> Holder {
        let ttl = self.rng.between(2_800, 5_000) * 1_000;
        let grant = Operation::GrantLease(NewLease {
            ttl: Span::from_micros(ttl),
            bind: Bind::None,
            pid: None,
            uid: 7,
            info: String::new(),
            process: None,
        });
        let deadline = self.nodes[node].clock.instant(self.now) + PATIENCE;
        self.submit_unobserved(node, grant, deadline);
        while self.nodes[node].process.as_ref().is_some_and(|process| !process.waiting.is_empty()) {
            self.run_until(self.now + STEP);
        }

        let mut leases = self.oracle.truth.machine().leases();
        let own =
            leases.find(|lease| lease.node == self.nodes[node].id && lease.bind == Bind::None);
        let lease = own.expect("a quiet cluster grants a lease").id;
        Holder { node, lease, ttl, poll_at: 0, valid_until: 0 }
    }

    fn run_holders(&mut self, holders: &mut [Holder], duration: u64) {
        let end = self.now + duration;
        while self.now < end {
            for holder in &mut *holders {
                if self.now >= holder.poll_at {
                    holder.poll_at = self.now + holder.ttl / 10;
                    self.renew_and_poll(holder);
                }
                let is_kept = holder.valid_until >= self.now + TIME_TO_STOP
                    && !self.oracle.has_ended(holder.lease);
                crate::ensure!(is_kept, "restart_keeps_leases", "{holder:?} at {}", self.now);
            }
            self.run_until(self.now + STEP);
        }
    }

    fn renew_and_poll(&mut self, holder: &mut Holder) {
        let Holder { node, lease, .. } = *holder;
        let host = &mut self.nodes[node];
        let Some(process) = &mut host.process else { return };
        if matches!(process.stopping, Some(Stopping::Draining)) {
            return;
        }

        let now = host.clock.instant(self.now);
        if let Some(lease_deadline) = process.polls.fetch(&read(&process.view), lease, now) {
            holder.valid_until =
                holder.valid_until.max(host.clock.truth(now + lease_deadline.valid_for));
        }
        let ticket = self.unobserved_ticket(node).expect("the process runs");
        self.handle(node, Event::Keepalive { ticket, lease, deadline: now + PATIENCE });
    }

    pub(crate) fn submit_unobserved(
        &mut self,
        node: usize,
        operation: Operation,
        deadline: Instant,
    ) {
        let Some(ticket) = self.unobserved_ticket(node) else { return };
        let event = Event::Submit {
            ticket,
            operation,
            submitter: Submitter::default(),
            priority: Priority::System,
            deadline,
        };
        self.handle(node, event);
    }

    /// Returns the ticket of a request whose response nobody reads, unless the node is down.
    fn unobserved_ticket(&mut self, node: usize) -> Option<Ticket> {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.nodes[node].process.as_mut()?.waiting.insert(ticket);
        Some(ticket)
    }
}

#[test]
fn a_planned_restart_loses_no_lease() {
    for seed in (4..).step_by(5).take(2 * TROUBLES.len()) {
        let result = many::run_plan(&Plan::leaning(Lean::Failover, seed));
        let report = result.unwrap_or_else(|failure| many::fail(failure));
        assert_eq!(report.get("planned restarts"), 1);
    }
}
