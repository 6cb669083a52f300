//! Applies committed entries to the view, publishes the changes, and responds to this node's
//! callers.
//!
//! Applying cannot fail. An entry that this program does not understand stops the process, because
//! a replica that skipped it would end up with another state than the others.

use bytes::Bytes;
use quorumd_base::{Index, Instant, LeaseId, Term, log, mutant, write_lock};

use super::leases::released::ReleasedLeases;
use super::{Action, Gate, Replica, View, audit};
use crate::raft::{Entry, Payload};
use crate::state::{Applied, Bind, Claim, Command, LeaseChange, Operation, Outcome, StateMachine};
use crate::watch::History;
use crate::wire::decode_stamped;

impl Replica {
    pub(super) fn apply(&mut self, now: Instant, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        if self.stopped || self.raft.is_retired() {
            return;
        }

        // Readers wait for the whole batch, and so never see a part of an entry.
        let shared = self.shared_view();
        let mut view = write_lock(&shared);
        let mut new_membership = None;
        let mut began_to_lead = false;
        for entry in entries {
            self.checkpoint.applied(entry.size_bytes(), now);
            match entry.payload {
                Payload::Command(bytes) => {
                    if !self.apply_command(&mut view, now, entry.index, entry.term, &bytes) {
                        return;
                    }
                }
                Payload::Empty => {
                    view.machine.skip(entry.index, entry.term);
                    // Leases that the following entries grant must not count as inherited.
                    if self.leadership.leads && entry.term == self.raft.term() {
                        self.open_expiry(&view.machine, now);
                        began_to_lead = true;
                    }
                }
                Payload::Membership(membership) => {
                    view.machine
                        .change_members(entry.index, entry.term, |it| membership.contains(it));
                    new_membership = Some((entry.index, membership));
                }
            }
            self.note_digest(&view.machine);
        }
        drop(view);
        self.raft.applied(last);

        // These steps lock the view themselves.
        if began_to_lead {
            self.expire_removed_hosts(now);
            self.published.status = true;
        }
        if let Some((index, membership)) = new_membership {
            self.members_applied(now, index, &membership);
        }
    }

    /// Applies one command, and passes its effects on to watchers, leases and the caller. Returns
    /// false if the process must stop.
    fn apply_command(
        &mut self,
        view: &mut View,
        now: Instant,
        index: Index,
        term: Term,
        bytes: &Bytes,
    ) -> bool {
        let (stamp, command) = match decode_stamped(bytes) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.stopped = true;
                self.actions.push(Action::Fatal(format!(
                    "entry {index} of the log cannot be understood ({error}): it was written by a \
                     newer version; upgrade this daemon and start it again"
                )));
                return false;
            }
        };

        let takeovers = audit::takeovers(&command, &view.machine);
        let released = ReleasedLeases::target(&command.operation, &view.machine);
        let mut applied = view.machine.apply(index, term, stamp, &command);
        view.released.note(released, &view.machine);
        if !self.follow_format(view.machine.format()) || !self.check_sole_daemon(&view.machine) {
            return false;
        }
        self.follow_gate(view, &applied);
        self.admission.applied(&command.request);
        self.note_raised_numbers(&command.operation);
        if index > self.own_membership.joined {
            self.published.audit.extend(audit::record(index, stamp, &command, takeovers, &applied));
        }

        // The watchers' history gains the new revision, and loses what the store has compacted.
        if let Some(events) = applied.events.take() {
            self.admission.keys_changed(&events);
            view.history.push(events.clone());
            self.published.events.push(events);
        }
        let (before, after) = (view.history.newest(), view.machine.revision());
        match applied.compacted {
            _ if after > before && matches!(command.operation, Operation::Rise { .. }) => {
                view.history.rise_to(after);
                self.published.rises.push(before..after);
            }
            _ if after > before => {
                let epoch = view.machine.epoch();
                log::info!(revision = %after, %epoch, "a new epoch has begun");
                view.history = History::of(self.options.watch_history(), &view.machine);
                self.published.installed = Some(after);
            }
            Some(revision) => {
                view.history.trim(revision);
                self.begin_grace(revision, now);
            }
            // This follows a compaction, whose own revision may contain the forgotten values.
            None if matches!(command.operation, Operation::Forget { .. }) => {
                let revision = view.machine.compact_revision();
                view.history.forget(revision);
                self.begin_grace(revision, now);
            }
            None => {}
        }

        self.apply_to_leases(view, now, &applied);
        view.claims.apply(&command, &applied, &view.machine, now);
        self.complete_early_claims(view, now, &applied);
        self.published.queues.append(&mut applied.queues);
        self.complete_own_request(view, now, &command, applied);
        true
    }

    fn follow_gate(&mut self, view: &mut View, applied: &Applied) {
        let mut events = applied.events.iter().flat_map(|it| &it.events);
        if view.gate != Gate::Open || events.any(|event| Gate::depends_on(&event.record.key)) {
            let before = std::mem::replace(&mut view.gate, Gate::of(&view.machine));
            self.published.status |= view.gate != before;
        }
    }

    /// Returns false, and stops the process, if another daemon has made requests as this node.
    ///
    /// With the same boot, this daemon would revoke the other one's leases as its own orphans. With
    /// a lower boot, all its requests would be stale. A restart raises the boot.
    pub(super) fn check_sole_daemon(&mut self, machine: &StateMachine) -> bool {
        if !machine.has_reached(self.requests.next_id()) {
            return true;
        }
        self.stopped = true;
        self.actions.push(Action::Fatal(
            "another daemon has made requests as this member: one of the two data directories is a \
             copy; stop the copy, and start the original again"
                .to_owned(),
        ));
        false
    }

    /// Starts the deadlines of this node's early claims that the entry has applied.
    fn complete_early_claims(&mut self, view: &mut View, now: Instant, applied: &Applied) {
        for &(id, request) in &applied.early_claims {
            let lease = view.machine.lease(id).expect("a claimed lease is alive after its entry");
            let is_known = view.claims.knows_early_claim(id);
            match view.claims.take_early(id) {
                Some((noted, sent)) if noted == request => {
                    mutant!(EarlyClaimCountsFromTurn, let sent = now);
                    view.deadlines.keep(lease, sent);
                    view.claims.note_sent(id, sent);
                }
                // Nobody was told of the waiter, and the claim has voided its removal.
                None if !is_known && (request.node, request.boot) == (self.node, self.boot) => {
                    mutant!(EarlyClaimIsLeftBehind, continue);
                    let Some((queue, token)) = view.machine.timed_lock_of(id) else { continue };
                    let forgo = Operation::Forgo { queue, token, generation: Claim::FIRST };
                    self.requests.submit_own(forgo, now);
                }
                // A request that knows the waiter claims again, or removes it.
                _ => {}
            }
        }
    }

    /// Responds to the caller, if the entry is a request of this node.
    fn complete_own_request(
        &mut self,
        view: &mut View,
        now: Instant,
        command: &Command,
        mut applied: Applied,
    ) {
        let request = &command.request;
        if (request.node, request.boot) != (self.node, self.boot) {
            return;
        }

        // If the entry has applied only a part of a large request, the caller waits for the rest.
        let finished = self.requests.applied(request.sequence);
        if let Some(rest) = applied.rest.take() {
            self.requests.submit_rest(finished, rest, command, now);
            return;
        }

        let new_lease = new_lease(&applied);
        let caller_waits = finished.as_ref().is_some_and(|finished| finished.ticket.is_some());
        let is_bound = |id| view.machine.lease(id).is_some_and(|lease| lease.parent.is_some());
        if let Some(id) = new_lease
            && is_bound(id)
            && !caller_waits
        {
            // The caller was told "unknown" or has left, so nobody would ever end this lease. The
            // host's keepalives would keep it alive as long as this daemon runs.
            self.requests.submit_own(Operation::RevokeLeases { leases: vec![id], by: None }, now);
            return;
        }

        // Nobody was told of this timed lock.
        if let Operation::AcquireTimed { acquire, .. } = &command.operation
            && let Outcome::Acquired { token, .. } = applied.outcome
            && !caller_waits
            && let Some(lease) = new_lease.and_then(|id| view.machine.lease(id))
        {
            let (queue, generation) = (acquire.queue.clone(), lease.generation);
            self.requests.submit_own(Operation::Forgo { queue, token, generation }, now);
            return;
        }

        if let Operation::Claim(claim) = &command.operation
            && let Some(lease) = view.machine.entry_lease(&claim.queue, claim.token)
            && lease.generation == Claim::NONE_YET
        {
            view.claims.note_known_waiter(lease);
        }

        let Some(finished) = finished else { return };
        if let Operation::AdoptLeases { leases } = &command.operation {
            self.start_adopted_deadlines(view, leases, finished.received);
        }

        // The lease deadline counts from the request and not from now, because the leader may have
        // started the lease at any time in between.
        let received = finished.received;
        mutant!(DeadlineFromResponse, let received = now);
        if let Some(id) = new_lease {
            let lease = view.machine.lease(id).expect("a new lease is alive after its entry");
            if lease.bind == Bind::Restart {
                self.restart_announced(view, id, received, now);
            } else {
                view.deadlines.keep(lease, received);
                view.claims.note_sent(id, received);
            }
            self.keepalives.send_earlier(view.deadlines.shortest_bound_ttl(), received);
        }

        if let Some(ticket) = finished.ticket {
            if let Outcome::Acquired { lease, ahead: 1.., .. } = applied.outcome
                && let Some(lease) = view.machine.lease(lease)
            {
                view.claims.note_sent_early(lease, *request, received);
            }
            self.respond(ticket, Ok(applied.outcome));
        }
    }

    /// Starts the deadlines of leases of earlier boots that this boot has adopted. The entry gave
    /// them their full time to live on every leader's clock. This node requested the entry at
    /// `since`, so the deadlines count from then, as for a grant.
    fn start_adopted_deadlines(&mut self, view: &mut View, leases: &[LeaseId], since: Instant) {
        let own = (self.node, self.boot);
        for lease in leases.iter().filter_map(|&id| view.machine.lease(id)) {
            // The entry has skipped a lease that was taken over, even one that was adopted before.
            let is_own = lease.bind == Bind::Process && (lease.node, lease.boot) == own;
            if is_own && !lease.is_taken_over() {
                view.deadlines.keep(lease, since);
                self.published.deadlines.push(lease.id);
            }
        }
        self.keepalives.send_earlier(view.deadlines.shortest_bound_ttl(), since);
    }
}

/// Returns the lease that this entry granted to its caller. Returns `None` if the outcome only
/// repeats an earlier one under an idempotency key: that lease was granted before the retry, so a
/// deadline that counts from the retry would last too long.
fn new_lease(applied: &Applied) -> Option<LeaseId> {
    let (Outcome::Acquired { lease: id, .. } | Outcome::Granted { lease: id, .. }) =
        applied.outcome
    else {
        return None;
    };
    applied.leases.contains(&LeaseChange::Began(id)).then_some(id)
}
