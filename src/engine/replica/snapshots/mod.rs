//! Sends the whole state as a snapshot to members that lag behind the start of the leader's log,
//! and installs received snapshots.
//!
//! The leader's side is in `confirmation.rs` and `sender.rs`, the receiver's side
//! in `receiver.rs`, and the work on `state.redb` in `job.rs`. This file connects
//! them with the core, the view and waiting callers.
//!
//! While a snapshot arrives, the own state is not saved, because all rows of the snapshot are in
//! one transaction on `state.redb`. A complete snapshot is installed only if this node's log does
//! not contain its last entry. From then until it is installed, nothing is appended. So the
//! installed state is always newer than the state that it replaces.

pub(super) mod checkpoint;
pub(super) mod confirmation;
pub(super) mod job;
pub(super) mod receiver;
pub(super) mod sender;
#[cfg(test)]
mod snapshot_test;

use std::collections::BTreeSet;

use quorumd_base::{
    Index, Instant, LeaseId, NodeId, RequestId, limits, log, mutant, read_lock, write_lock,
};

use crate::raft::LogStart;
use crate::replica::snapshots::receiver::OfferContext;
use crate::replica::snapshots::sender::TransferAction;
use crate::replica::{Action, Gate, Replica, RequestError, SnapshotDone, SnapshotJob, View};
use crate::state::{Bind, Claim, Lease, LeaseChange, Meta, Operation, Outcome, StateMachine};
use crate::watch::History;
use crate::wire::{PeerMessage, SnapshotMessage, SnapshotOffer, SnapshotRefusal, decode_command};

/// The status of one snapshot, incoming or outgoing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The other member.
    pub member: NodeId,
    /// True if this node sends the snapshot.
    pub outgoing: bool,
    /// The current phase of the transfer.
    pub phase: SnapshotPhase,
    /// The applied index of the state. Zero while it is not known.
    pub index: Index,
    /// Number of rows in the snapshot.
    pub rows: u64,
    /// Number of rows that the receiver has.
    pub rows_done: u64,
    /// Why the last snapshot was rejected. `None` after one has succeeded.
    pub refusal: Option<SnapshotRefusal>,
}

/// The phase of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SnapshotPhase {
    /// Rejected or given up. The leader will try again.
    Failed,
    /// The receiver replaces its state by the snapshot.
    Installing,
    /// Chunks are being sent.
    Transferring,
    /// The snapshot has not started, because other members are served first, or because the voters
    /// have not confirmed the leader's state yet.
    Waiting,
}

impl Replica {
    /// Queues snapshots for the members that the core names: the log no longer has the entries that
    /// they need.
    pub(super) fn snapshots_needed(&mut self, members: Vec<NodeId>) {
        for to in members {
            self.sender.need(to);
            // A late acknowledgement may have made the core forget a transfer that still runs.
            if let Some(index) = self.sender.open_index(to) {
                self.raft.snapshot_started(to, index);
            }
        }
    }

    /// Gives up all transfers of the previous term, because the term or the leader changed.
    pub(super) fn restart_snapshots(&mut self) {
        let steps = self.sender.abort();
        self.perform_steps(Instant::ZERO, steps);
        self.receiver.term_began();
    }

    /// Performs the due steps of all transfers, and starts the install of a complete snapshot.
    pub(super) fn advance_snapshots(&mut self, now: Instant) {
        self.confirm_snapshots(now);
        let steps = self.sender.advance(self.options.snapshot_bytes_per_second, now);
        self.perform_steps(now, steps);
        self.receiver.forget_idle(now);
        self.discard_outdated_snapshot();
        let jobs = self.receiver.take_leftover().into_iter().chain(self.receiver.take_complete());
        self.actions.extend(jobs.map(Action::Snapshot));
    }

    /// Discards a complete snapshot that is older than this node's log. This node may receive the
    /// missing entries while the snapshot arrives. If the log has the snapshot's last entry,
    /// installing it would undo applied entries. The leader is told that the snapshot is done.
    fn discard_outdated_snapshot(&mut self) {
        mutant!(OutdatedSnapshotInstalled, return);
        let Some(offer) = self.receiver.complete() else { return };
        let id = offer.id;
        let start = &offer.start;
        let is_held = self.raft.term_at(start.index) == Some(start.term);
        if !is_held && start.index > self.raft.commit() {
            return;
        }
        if let Some(from) = self.receiver.discard_complete() {
            let done = SnapshotMessage::Progress { id, next: 0, done: true };
            self.send(from, PeerMessage::Snapshot(done));
        }
    }

    /// Returns when to call [`advance_snapshots`](Self::advance_snapshots) next.
    pub(super) fn snapshot_deadline(&self) -> Option<Instant> {
        let deadlines = [self.sender.next_deadline(), self.receiver.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Handles a snapshot message from another member.
    pub(super) fn snapshot_message(
        &mut self,
        now: Instant,
        from: NodeId,
        message: SnapshotMessage,
    ) {
        let bytes_max = self.options.snapshot_bytes_max();
        match message {
            SnapshotMessage::Chunk(chunk) => {
                let disk_full = self.disk.refuses_snapshot();
                let step = self.receiver.chunk(from, chunk, bytes_max, disk_full, now);
                self.perform_steps(now, [step]);
            }
            SnapshotMessage::Offer(offer) => {
                self.disk.snapshot_offered(&offer);
                let context = OfferContext {
                    term: self.raft.term(),
                    leader: self.raft.leader(),
                    commit: self.raft.commit(),
                    disk_full: self.disk.refuses_snapshot(),
                    is_saving: self.checkpoint.is_saving(),
                };
                if let Some(response) = self.receiver.offer(from, offer, context, now) {
                    self.send(from, PeerMessage::Snapshot(response));
                }
            }
            SnapshotMessage::Progress { id, next, done } => {
                let steps = self.sender.progress(from, (id, next, done), now);
                self.perform_steps(now, steps);
            }
            SnapshotMessage::Refused { id, reason } => {
                let steps = self.sender.refused(from, id, reason, now);
                self.perform_steps(now, steps);
            }
        }

        self.published.status = true;
    }

    /// Handles the result of a snapshot job.
    pub(super) fn snapshot_done(&mut self, now: Instant, done: SnapshotDone) {
        match done {
            SnapshotDone::Installed { id, result } => self.install_finished(now, id, result),
            SnapshotDone::Opened { id, opened } => {
                let Some(to) = self.sender.member(id) else { return };
                if let Some(offer) = opened.and_then(|(meta, rows)| self.offer(id, &meta, rows)) {
                    self.raft.snapshot_started(to, offer.start.index);
                    self.hold_offer(now, to, offer);
                } else {
                    let steps = self.sender.opened(to, None, now);
                    self.perform_steps(now, steps);
                }
            }
            SnapshotDone::Read { id, chunk } => {
                let Some(to) = self.sender.member(id) else { return };
                let steps = self.sender.read(to, chunk, now);
                self.perform_steps(now, steps);
            }
            SnapshotDone::Received { id, number, result } => {
                let step = self.receiver.chunk_written(id, number, result);
                self.perform_steps(now, step);
            }
        }

        self.published.status = true;
    }

    /// Returns the offer for a saved state. The log is cut only up to the saved state, so the core
    /// usually knows the term and configuration at that index. Returns `None` if it does not.
    fn offer(&self, id: u64, meta: &Meta, rows: u64) -> Option<SnapshotOffer> {
        let start = self.raft.log_start(meta.applied_index)?;
        assert_eq!(start.term, meta.applied_term, "entry {} has two terms", start.index);
        let term = self.raft.term();
        let digest = meta.digest;
        let epoch = meta.epoch;
        Some(SnapshotOffer { term, id, start, digest, epoch, rows, is_needed: false })
    }

    pub(super) fn perform_steps(
        &mut self,
        now: Instant,
        steps: impl IntoIterator<Item = TransferAction>,
    ) {
        for step in steps {
            match step {
                TransferAction::Ended(to) => self.raft.snapshot_ended(now, to),
                TransferAction::Job(job) => self.actions.push(Action::Snapshot(job)),
                TransferAction::Send(to, message) => self.send(to, PeerMessage::Snapshot(message)),
            }
        }
    }

    fn install_finished(
        &mut self,
        now: Instant,
        id: u64,
        result: Result<Box<StateMachine>, SnapshotRefusal>,
    ) {
        let Some((from, offer)) = self.receiver.take(id) else { return };
        let response = match result {
            Ok(machine) => {
                self.install(now, *machine, offer.start);
                SnapshotMessage::Progress { id, next: 0, done: true }
            }
            Err(reason) => self.receiver.refused(from, id, reason),
        };
        self.send(from, PeerMessage::Snapshot(response));
    }

    /// Replaces the view by the installed state, and everything that was derived from the previous
    /// one. `start` is where the log now begins.
    fn install(&mut self, now: Instant, machine: StateMachine, start: LogStart) {
        let index = start.index;
        let term = start.term;
        let membership = start.membership.clone();
        if !self.raft.install(now, start) {
            // Nothing was appended since the snapshot was complete, so only a faulty leader can
            // cause this.
            self.stopped = true;
            self.actions.push(Action::Fatal(format!(
                "a state at entry {index} was installed, but the log already has newer entries: \
                 restart this daemon to repair it"
            )));
            return;
        }
        if !self.check_sole_daemon(&machine) {
            return;
        }

        log::info!(%index, "a state from the leader was installed");
        self.checkpoint.installed(index);
        self.state_installed((term, index));
        self.admission.reset();
        self.expiry = None;
        self.leases.install(&machine, now);
        self.digests = Default::default();

        let history = History::of(self.options.watch_history(), &machine);
        let former = {
            let mut view = write_lock(&self.view);
            view.gate = Gate::of(&machine);
            view.history = history;
            std::mem::replace(&mut view.machine, machine)
        };

        self.leases_replaced(now, &former);
        self.complete_skipped_requests(former.applied_index());
        self.members_applied(now, index, &membership);

        let view = read_lock(&self.view);
        let queues = former.queue_names().chain(view.machine.queue_names());
        self.published.queues.extend(queues.cloned());
        self.published.installed = Some(view.machine.revision());
        self.published.status = true;
        self.actions.push(Action::Snapshot(SnapshotJob::Free(Box::new(former))));
    }

    /// Handles the leases that began, changed or ended in entries that this node never applied.
    fn leases_replaced(&mut self, now: Instant, former: &StateMachine) {
        let shared = self.shared_view();
        let mut view = write_lock(&shared);
        let View { machine, deadlines, claims, .. } = &mut *view;
        let own = (self.node, self.boot);
        let is_unknown_waiter = |lease: &&Lease| {
            let sender = lease.early_claim.as_ref().map(|it| (it.request.node, it.request.boot));
            sender == Some(own) && !claims.knows_early_claim(lease.id)
        };
        // As in `complete_early_claims`.
        for waiter in former.leases().filter(is_unknown_waiter) {
            if let Some((queue, token)) = machine.timed_lock_of(waiter.id) {
                let forgo = Operation::Forgo { queue, token, generation: Claim::FIRST };
                self.requests.submit_own(forgo, now);
            }
        }
        claims.assume_unseen(machine, now);
        self.keepalives.install(machine.leases());

        let before: BTreeSet<LeaseId> = former.leases().map(|lease| lease.id).collect();
        let mut host = None;
        let mut orphans = Vec::new();
        let mut adopted = Vec::new();
        for lease in machine.leases() {
            let is_own = (lease.node, lease.boot) == own;
            if lease.bind == Bind::Node && is_own {
                host = Some(lease.id);
            }
            if deadlines.end_if_shortened(lease) {
                self.published.deadlines.push(lease.id);
            }
            if !before.contains(&lease.id) {
                self.published.leases.push(LeaseChange::Began(lease.id));
                // The caller that requested this lease gets `OutcomeUnknown`. Nobody would ever end
                // the lease, so it is revoked.
                if is_own && lease.parent.is_some() {
                    orphans.push(lease.id);
                }
                if is_own
                    && lease.last_claim.is_some()
                    && let Some((queue, token)) = machine.timed_lock_of(lease.id)
                {
                    let forgo = Operation::Forgo { queue, token, generation: Claim::FIRST };
                    self.requests.submit_own(forgo, now);
                }
            } else if is_own && former.lease(lease.id).is_some_and(|it| it.boot != lease.boot) {
                // An entry that this node never applied has adopted this lease. Adopt it again, so
                // that there is a time from which its deadline counts.
                adopted.push(lease.id);
            }
        }

        for lease in before.into_iter().filter(|&lease| machine.lease(lease).is_none()) {
            self.published.leases.push(LeaseChange::Ended(lease));
            if deadlines.end(lease) {
                self.published.deadlines.push(lease);
            }
        }
        self.revoke_run_out(&view, view.deadlines.lost());
        drop(view);

        self.keepalives.set_host(host, now);
        for part in orphans.chunks(limits::BOUND_LEASES_BATCH_MAX) {
            self.requests
                .submit_own(Operation::RevokeLeases { leases: part.to_vec(), by: None }, now);
        }
        for part in adopted.chunks(limits::BOUND_LEASES_BATCH_MAX) {
            self.requests.submit_own(Operation::AdoptLeases { leases: part.to_vec() }, now);
        }
    }

    /// Responds to this node's requests that were applied by entries which it never received. Their
    /// effects are in the state. Their outcomes are known only for requests with an idempotency
    /// key. This node had applied the log up to `applied` before the snapshot.
    fn complete_skipped_requests(&mut self, applied: Index) {
        let node = self.node;
        let boot = self.boot;
        let responses: Vec<_> = {
            let view = read_lock(&self.view);
            // A skipped entry may have removed this node. Then the state no longer knows which of
            // the requests were applied, and none of them may be sent again.
            let is_forgotten = view.machine.remembers_requests_since(node) > applied;
            let is_finished = |sequence| {
                is_forgotten || view.machine.is_finished(RequestId { node, boot, sequence })
            };
            let skipped = self.requests.finish_skipped(is_finished);

            let outcome = |command: &bytes::Bytes| {
                let outcome = view.machine.repeated_outcome(&decode_command(command).ok()?)?;
                // A granted lease is revoked instead, because no lease deadline was set for it.
                let grants = matches!(outcome, Outcome::Acquired { .. } | Outcome::Granted { .. });
                (!grants).then_some(outcome)
            };
            let result_of = |command| outcome(command).ok_or(RequestError::OutcomeUnknown);

            for (_, command) in skipped.iter().filter(|(ticket, _)| ticket.is_none()) {
                let Ok(command) = decode_command(command) else { continue };
                // Perhaps only some of several leases were revoked, and nobody else revokes the
                // others. The node's own operations do no harm if they are repeated.
                let has_parts = matches!(
                    &command.operation,
                    Operation::RevokeLeases { leases, .. } if leases.len() > 1
                );
                if has_parts || is_forgotten {
                    self.requests.submit_own(command.operation, self.now);
                }
            }

            let waiting =
                skipped.iter().filter_map(|(ticket, command)| Some(((*ticket)?, command)));
            waiting.map(|(ticket, command)| (ticket, result_of(command))).collect()
        };

        for (ticket, response) in responses {
            self.respond(ticket, response);
        }
    }
}
