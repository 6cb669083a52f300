//! Connects the parts of the lease protocol with the log, the peers and the callers.
//!
//! | on | file | decides |
//! |---|---|---|
//! | the holder's node | `keepalives.rs` | what is renewed, and when a renewal counts |
//! | the holder's node | `deadlines.rs` | for how long a holder may rely on its lease |
//! | the holder's node | `waiter.rs` | what a waiter or lock holder is told |
//! | the holder's node | `guards.rs` | what is released when a request ends |
//! | the holder's node | `steps.rs`, `step_terms.rs` | when `/v1/lead` grants a step |
//! | the holder's node | `timed/` | when a timed lock is granted, and when it ends |
//! | an agent and any member | `agents/` | the same for the steps of an agent's callers |
//! | each node | `entries.rs` | which entries a renewal must wait for |
//! | each node | `renewal_times.rs` | when each lease was last renewed |
//! | the voters | `elections.rs`, `age_pages.rs` | how these times reach the next leader |
//! | the leader | `expiry.rs` | which leases are overdue |
//!
//! `propose_leader_commands` in `requests/routing.rs` proposes the entry that ends overdue leases.

mod age_pages;
#[cfg(test)]
mod age_pages_test;
pub(super) mod agents;
#[cfg(test)]
mod announcement_test;
pub(super) mod deadlines;
pub(super) mod elections;
pub(super) mod ends;
pub(super) mod entries;
pub(super) mod expiry;
#[cfg(test)]
mod failover_test;
pub(super) mod guards;
pub(super) mod keepalives;
mod latency;
#[cfg(test)]
mod model_test;
pub(super) mod released;
pub(super) mod renewal_times;
pub(super) mod restart;
#[cfg(test)]
mod restart_test;
pub(super) mod step_terms;
pub(super) mod steps;
#[cfg(test)]
mod steps_test;
#[cfg(test)]
mod takeover_test;
pub(super) mod time_left;
pub(super) mod timed;
pub(super) mod waiter;

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{
    Index, Instant, LeaseId, NodeId, ReadContext, Term, Token, limits, mutant, read_lock,
    write_lock,
};

use crate::raft::Role;
use crate::replica::leases::age_pages::AgesFetch;
use crate::replica::leases::elections::Vote;
use crate::replica::leases::entries::{Effect, LeaseEntries};
use crate::replica::leases::keepalives::{Renewal, SenderState};
use crate::replica::leases::latency::RenewalLatency;
use crate::replica::leases::renewal_times::RenewalTimes;
use crate::replica::requests::admission::ReceivedKeepalive;
use crate::replica::{DeadlineState, Replica, RequestError, Ticket, UnavailableReason, View};
use crate::state::{
    Applied, Bind, Lease, LeaseChange, LeaseKind, Operation, Outcome, QueueName, Refusal,
    StateMachine, parse_queue_key,
};
use crate::wire::{KeepaliveAnswer, KeepaliveRequest, PeerMessage};

/// The response to a keepalive for a lease that was taken over.
const TAKEN_OVER: RequestError = RequestError::Unavailable(UnavailableReason::TakenOver);

/// What each node remembers about all leases, in case it becomes the leader.
#[derive(Debug)]
pub(super) struct LeaseRecords {
    pub(super) times: RenewalTimes,
    entries: LeaseEntries,
    pub(super) latency: RenewalLatency,
    /// The responses to this node's campaign, by their term and their voter.
    pub(super) votes: BTreeMap<(Term, NodeId), Vote>,
    /// The peers whose ages this node is fetching.
    fetches: BTreeMap<NodeId, AgesFetch>,
    /// The last term whose leader has received this node's ages.
    pub(super) ages_sent: Term,
    /// When this node's role or its leader last changed.
    pub(super) role_since: Instant,
    /// When this node last led or received a heartbeat; the start of its clock if it never has.
    pub(super) leader_seen: Instant,
    /// The newest configuration when this node last looked.
    pub(super) membership: Index,
    /// Its index in this node's log, which also changes when the log is cut.
    pub(super) members_in_log: Index,
    /// The contexts of keepalives that a quorum has confirmed, each with its read index.
    confirmed: Vec<(ReadContext, Index)>,
}

impl LeaseRecords {
    /// Returns the records of a state whose entries this process has not applied itself.
    pub(super) fn of(machine: &StateMachine, now: Instant) -> Self {
        Self {
            times: RenewalTimes::unknown(machine.leases(), now),
            entries: LeaseEntries::after(machine.applied_index()),
            latency: RenewalLatency::default(),
            votes: BTreeMap::new(),
            fetches: BTreeMap::new(),
            leader_seen: Instant::ZERO,
            ages_sent: Term(0),
            role_since: now,
            membership: Index(0),
            members_in_log: Index(0),
            confirmed: Vec::new(),
        }
    }

    /// Continues with the state of a snapshot. If the snapshot has other members,
    /// [`Replica::notice_members`] then discards the renewal times.
    pub(super) fn install(&mut self, machine: &StateMachine, now: Instant) {
        let mut times = std::mem::take(&mut self.times);
        times.install(machine.leases(), now);
        *self = Self { times, membership: self.membership, ..Self::of(machine, now) };
    }
}

impl Replica {
    /// Follows what an applied entry has done to leases.
    pub(super) fn apply_to_leases(&mut self, view: &mut View, now: Instant, applied: &Applied) {
        let index = view.machine.applied_index();
        for &change in &applied.leases {
            match change {
                LeaseChange::Began(id) => {
                    let Some(lease) = view.machine.lease(id) else { continue };
                    self.leases.times.begin(lease, now);
                    if view.deadlines.end_if_shortened(lease) {
                        self.published.deadlines.push(id);
                    }
                    if let Some(expiry) = &mut self.expiry {
                        expiry.schedule(id, now + lease.ttl);
                    }
                    if lease.bind != Bind::Node {
                        self.leases.entries.note(id, lease.parent, index, Effect::Began);
                    } else if (lease.node, lease.boot) == (self.node, self.boot) {
                        self.keepalives.set_host(Some(id), now);
                    }
                }
                LeaseChange::Ended(id) => {
                    let timed = self.leases.times.get(id).copied();
                    if timed.is_some_and(|timed| timed.bind == Bind::Restart) {
                        self.revoke_run_out(view, view.deadlines.lost());
                        if let Some(expiry) = &mut self.expiry {
                            expiry.restart_ended(&self.leases.times, id);
                        }
                    }

                    let parent = timed.and_then(|timed| timed.parent);
                    self.leases.entries.note(id, parent, index, Effect::Ended);
                    self.leases.times.end(id);
                    self.keepalives.lease_ended(id);
                    if let Some(expiry) = &mut self.expiry {
                        expiry.end(id);
                    }

                    if view.deadlines.end(id) {
                        self.published.deadlines.push(id);
                    }
                    if self.keepalives.host() == Some(id) {
                        self.keepalives.set_host(None, now);
                    }
                }
            }
        }

        for lease in applied.affected.iter().filter_map(|&id| view.machine.lease(id)) {
            self.leases.entries.note(lease.id, lease.parent, index, Effect::Changed);
            self.keepalives.lease_changed(lease);
            if lease.is_taken_over() {
                self.published.deadlines.push(lease.id);
            }
        }
        self.published.leases.extend(applied.leases.iter().copied());
    }

    /// Notes that this node has caught up since its start.
    pub(super) fn leases_caught_up(&mut self) {
        if !self.leadership.leads {
            self.leases.times.caught_up(self.now);
            mutant!(CatchUpRestartsLeases, self.leases.times.may_have_missed(self.now));
        }
        self.cancel_former_waiters();
    }

    /// Queues a caller's keepalive. A bound lease can be renewed only on its own node, and only
    /// until it is lost there.
    pub(super) fn queue_keepalive(&mut self, ticket: Ticket, lease: LeaseId, now: Instant) {
        let is_refused = {
            let view = self.view();
            let lease_deadline = view.deadlines.lease_deadline(lease, now);
            view.machine.lease(lease).is_some_and(|lease| lease.bind != Bind::None)
                && lease_deadline
                    .is_none_or(|lease_deadline| lease_deadline.state == DeadlineState::Lost)
        };
        let unblocked = self.view().gate.check_not_blocked();
        let is_taken_over = self.view().machine.lease(lease).is_some_and(Lease::is_taken_over);
        if is_taken_over {
            self.respond(ticket, Err(TAKEN_OVER));
        } else if is_refused {
            self.respond(ticket, Ok(Refusal::LeaseNotFound { lease }.into()));
        } else if let Err(error) = unblocked {
            self.respond(ticket, Err(error));
        } else {
            self.keepalives.queue(ticket, lease);
        }
    }

    /// Sends the keepalives that are due.
    pub(super) fn route_keepalives(&mut self, now: Instant) {
        for ticket in self.keepalives.take_refused() {
            self.respond(ticket, Err(TAKEN_OVER));
        }
        let Some(leader) = self.leadership.leader else { return };

        let view = read_lock(&self.view);
        let applied = view.machine.applied_index();
        // A new leader first needs the ages of all other voters.
        let is_settled = now.since(self.leases.role_since) >= self.options.raft.heartbeat_interval;
        // The ages of a voter count in the next election even if it never catches up.
        let lacks_grants =
            self.falls_behind().is_some() && self.raft.membership().is_voter(self.node);
        let wants_ages = self.raft.role() == Role::Follower
            && is_settled
            && (lacks_grants || self.leases.times.is_estimate());
        mutant!(LaggingVoterLacksAges, let wants_ages = wants_ages && self.caught_up);

        let state = if wants_ages {
            SenderState::WantsAges(applied)
        } else {
            SenderState::Applied(applied)
        };

        let Some(request) = self.keepalives.take_due(&view.deadlines, state, now) else { return };
        drop(view);
        if leader == self.node {
            self.receive_keepalive(leader, request, now);
        } else {
            self.send(leader, PeerMessage::Keepalive(request));
        }
    }

    /// Queues a keepalive until a quorum confirms that this node leads.
    pub(super) fn receive_keepalive(
        &mut self,
        from: NodeId,
        mut request: KeepaliveRequest,
        at: Instant,
    ) {
        if self.leadership.leads {
            let view = self.view();
            let unknown =
                self.leases.entries.unknown_children(&request, |it| view.machine.children(it));
            drop(view);
            request.except.extend(&unknown);
            let at = at.max(self.own_renewals_from());
            self.admission.keepalive(ReceivedKeepalive { from, at, request, unknown });
        }
    }

    /// Notes that a quorum has confirmed that this node led when the keepalives of `context`
    /// arrived. The log was committed up to `index` then.
    pub(super) fn keepalives_confirmed(&mut self, context: ReadContext, index: Index) {
        if self.expiry.is_some() {
            self.leases.confirmed.push((context, index));
        }
    }

    /// Renews the leases of the confirmed keepalives, and responds.
    pub(super) fn renew_confirmed(&mut self, now: Instant) {
        if self.leases.confirmed.is_empty() {
            return;
        }

        let applied = self.view().machine.applied_index();
        let ready = self.leases.confirmed.extract_if(.., |&mut (_, index)| index <= applied);
        let ready = ready.flat_map(|(context, _)| self.admission.take_keepalives(context));
        let ready: Vec<_> = ready.collect();

        // Without a response, each holder stops as it would in a partition, whatever its version.
        if self.view().gate.check_not_blocked().is_err() {
            return;
        }
        for received in ready {
            let Some(expiry) = &self.expiry else { return };
            let LeaseRecords { times, entries, .. } = &mut self.leases;
            let request = &received.request;
            let gone = [expiry.renew(times, request, received.at), received.unknown].concat();

            let alive = request.leases.iter().copied().filter(|&it| times.get(it).is_some());
            let unapplied = request.applied.map(|applied| entries.unapplied(alive, applied));
            let response = KeepaliveAnswer {
                context: request.context,
                gone,
                unapplied: unapplied.unwrap_or_default(),
                ages: if request.wants_ages { times.ages(now) } else { Vec::new() },
            };

            if received.from == self.node {
                self.receive_keepalive_response(now, &response);
            } else {
                self.send(received.from, PeerMessage::KeepaliveAnswer(response));
            }
        }
    }

    /// Handles the leader's response to a keepalive.
    pub(super) fn receive_keepalive_response(&mut self, now: Instant, response: &KeepaliveAnswer) {
        let shared = self.shared_view();
        let view = read_lock(&shared);
        let Some(result) = self.keepalives.handle_response(response) else { return };
        self.revoke_run_out(&view, result.fell_behind.into_iter());
        drop(view);
        self.leases.latency.record(result.sent, now);
        if result.has_ages && self.expiry.is_none() {
            self.receive_leader_ages(response, result.sent);
        }
        for (ticket, lease) in result.gone {
            self.respond(ticket, Ok(Refusal::LeaseNotFound { lease }.into()));
        }
    }

    /// Extends the lease deadlines for the renewals whose entries this node has applied, and
    /// responds to their callers.
    pub(super) fn extend_deadlines(&mut self, now: Instant) {
        let applied = self.view().machine.applied_index();
        let renewals = self.keepalives.take_renewals(applied);
        if renewals.is_empty() {
            return;
        }
        // A lease whose deadline has passed must be marked as lost before a renewal can revive it.
        self.advance_deadlines(now);
        let shared = self.shared_view();
        let mut view = write_lock(&shared);
        self.revoke_renewed_too_late(&view, &renewals);

        let View { machine, deadlines, .. } = &mut *view;
        for renewal in renewals {
            mutant!(DeadlineFromResponse, let renewal = Renewal { sent: now, ..renewal });
            let outcome = match machine.lease(renewal.lease) {
                Some(lease) if lease.is_taken_over() => Err(TAKEN_OVER),
                Some(lease) => {
                    self.published.deadlines.extend(deadlines.renew(lease, &renewal));
                    Ok(Outcome::Done { revision: machine.revision() })
                }
                None => Ok(Refusal::LeaseNotFound { lease: renewal.lease }.into()),
            };
            for ticket in renewal.callers {
                self.respond(ticket, outcome.clone());
            }
        }
    }

    /// Updates the state of all lease deadlines to `now`.
    pub(super) fn advance_deadlines(&mut self, now: Instant) {
        // The view is locked for writing only if a lease deadline changes, because the lock blocks
        // readers.
        if self.view().deadlines.next_deadline().is_none_or(|due| due > now) {
            return;
        }
        let shared = self.shared_view();
        let mut view = write_lock(&shared);
        let changed = view.deadlines.advance(now);
        self.revoke_run_out(&view, changed.iter().copied());
        self.published.status |= changed.iter().any(|&lease| view.deadlines.has_run_out(lease));
        self.published.deadlines.extend(changed);
    }

    /// Revokes those of `leases` that are lost, and on which nobody can rely any more, if they
    /// would not expire in time, because the leader may count from a renewal that waits for an
    /// entry.
    pub(super) fn revoke_run_out(&mut self, view: &View, leases: impl Iterator<Item = LeaseId>) {
        let leases = leases.filter(|&it| self.keepalives.is_behind(it));
        self.revoke_unused(view, leases.collect());
    }

    /// Revokes the bound leases that were lost while their renewal was under way, for example while
    /// a new leader could not commit yet. The leader counts a whole time to live from that renewal,
    /// although the holder has been told to stop.
    fn revoke_renewed_too_late(&mut self, view: &View, renewals: &[Renewal]) {
        mutant!(UnusableRenewalCounts, return);

        let mut renewed = BTreeSet::new();
        for renewal in renewals {
            if self.keepalives.host() == Some(renewal.lease) {
                let left_out = BTreeSet::from_iter(&renewal.except);
                renewed.extend(view.deadlines.lost().filter(|child| !left_out.contains(child)));
            } else if view.deadlines.is_lost(renewal.lease) {
                renewed.insert(renewal.lease);
            }
        }
        self.revoke_unused(view, Vec::from_iter(renewed));
    }

    /// Revokes those of `leases` on which nobody can rely any more.
    fn revoke_unused(&mut self, view: &View, mut leases: Vec<LeaseId>) {
        // An earlier boot may have told the holder that the lease outlasts an announced restart.
        let is_over = |&lease: &LeaseId| {
            mutant!(LostLeaseIgnoresRestart, return view.deadlines.has_run_out(lease));
            view.deadlines.has_run_out(lease)
                && view.machine.restarts_before(lease).next().is_none()
        };
        leases.retain(is_over);

        for part in leases.chunks(limits::BOUND_LEASES_BATCH_MAX) {
            let operation = Operation::RevokeLeases { leases: part.to_vec(), by: None };
            self.requests.submit_own(operation, self.now);
        }
    }

    /// Never renews a bound lease again.
    pub(super) fn abandon_lease(&mut self, lease: LeaseId) {
        if write_lock(&self.view).deadlines.abandon(lease) {
            self.published.deadlines.push(lease);
            self.published.status = true;
        }
    }

    /// Removes the queue entry of a waiter that has disconnected.
    pub(super) fn withdraw(&mut self, queue: QueueName, token: Token, now: Instant) {
        self.requests.submit_own(Operation::Withdraw { queue, token }, now);
    }

    /// Removes the waiters whose connections ended with an earlier boot of this node. The lock
    /// holders among those callers stay until their leases expire, because they may still work.
    /// So does a waiter that renews its lease itself, because it will repeat its request.
    fn cancel_former_waiters(&mut self) {
        let view = read_lock(&self.view);
        let former = view.machine.leases().filter(|it| it.node == self.node && it.boot < self.boot);
        let former = former.filter(|it| it.kind() != LeaseKind::Plain);
        for lease in former.filter(|it| it.owned_by_place && it.process.is_none()) {
            if lease.keys.len() == 1
                && let Some(key) = lease.keys.first()
                && let Some((queue, ..)) = parse_queue_key(key)
                && let Ok(Some(record)) = view.machine.get(key, None)
                && let token = Token(record.create_revision.get())
                && view.machine.is_waiting(&queue, token)
            {
                self.requests.submit_own(Operation::CancelWait { queue, token }, self.now);
            }
        }
    }
}
