//! Sends requests and reads to the leader. If this node leads, it appends the requests
//! to its own log. Without a leader they wait.

use quorumd_base::{Index, Instant, NodeId, Sequence, Span, WallMillis, limits, mutant, read_lock};

use super::admission::{Accepted, Pressure};
use super::reservations::Origin;
use crate::raft::{Body, Payload, ProposeError, Raft, Role, Urgency};
use crate::replica::core::{CAUGHT_UP, Leadership, NEVER, earliest};
use crate::replica::history::epoch::NewEpoch;
use crate::replica::history::late_holders::LateHolders;
use crate::replica::log_clock::stamp;
use crate::replica::retention::Retention;
use crate::replica::{Action, Now, Replica, RequestError, Ticket};
use crate::state::{Operation, Outcome, Stamp, StateMachine};
use crate::wire::{ForwardRefusal, ForwardedCommand, PeerMessage, decode_stamp, stamp_command};

/// How long nothing is forwarded to a node that replied that it does not lead, unless the leader
/// changes first. Without this pause, rejections and retries would follow each other in a fast
/// loop.
const FORWARDING_PAUSE: Span = Span::from_millis(20);

/// When requests are sent again.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    /// No request is forwarded before this time, because the receiver said that it does not lead.
    paused_until: Option<Instant>,
    /// The next time at which requests without a response are sent again.
    resend_at: Option<Instant>,
}

impl Retries {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        earliest(self.paused_until, self.resend_at)
    }
}

impl Replica {
    /// Ends the pause of forwarding, and resends requests without a response, if that is due.
    pub(crate) fn retry_due(&mut self, now: Instant) {
        self.retries.paused_until.take_if(|until| *until <= now);
        if self.retries.resend_at.take_if(|due| *due <= now).is_some() {
            self.resend(now - self.options.resend_interval);
        }

        // An idle node needs no timer.
        if self.retries.resend_at.is_none() && self.callers.len() + self.requests.own() > 0 {
            self.retries.resend_at = Some(now + self.options.resend_interval);
        }
    }

    /// Handles a change of leader, term or role since the last call.
    pub(crate) fn notice_leadership(&mut self, now: Instant) {
        let leads = self.raft.role() == Role::Leader;
        let current = Leadership { leader: self.raft.leader(), term: self.raft.term(), leads };
        if current == self.leadership {
            return;
        }

        if !leads {
            self.admission.reset();
            self.expiry = None;
            // The next leader may refuse this node's compaction, so nothing must wait for it.
            self.retention = Retention::default();
            self.late_holders = LateHolders::default();
        }
        if (current.leads, current.term) != (self.leadership.leads, self.leadership.term) {
            self.restart_snapshots();
        }

        self.leadership = current;
        self.leases.role_since = now;
        self.format.proposed = 0;
        self.retries.paused_until = None;
        self.published.status = true;

        self.compare_histories();
        self.abandon_new_epoch();
        self.judge_election(now);
        self.consider_new_epoch();

        self.resend_all(now);
        self.transfer.leader_changed(now);
        self.restart_pings(now);
        self.check_caught_up();
    }

    /// Starts the read that shows whether this node has caught up, unless it succeeded before.
    pub(crate) fn check_caught_up(&mut self) {
        let is_done_or_pending = self.caught_up || self.callers.contains(CAUGHT_UP);
        if !is_done_or_pending && self.leadership.leader.is_some() {
            self.callers.add(CAUGHT_UP, NEVER);
            self.reads.queue(CAUGHT_UP);
        }
    }

    pub(crate) fn has_applied_own_term(&self) -> bool {
        self.view().machine.applied_term() == self.raft.term()
    }

    /// Sends everything again that has no response. It may be lost with the previous leader or
    /// connection.
    pub(crate) fn resend_all(&mut self, now: Instant) {
        self.reads.restart();
        self.resend(NEVER);
        self.keepalives.restart(now);
    }

    /// Sends everything again that was sent before `sent_before` and has no response. Requests keep
    /// their numbers. Reads are repeated by Raft.
    pub(crate) fn resend(&mut self, sent_before: Instant) {
        self.requests.resend(sent_before);
        self.reads.retain(&self.callers);
        self.keepalives.resend(sent_before, &self.callers);
        self.lease_times.resend(&self.callers);
        self.members.resend(sent_before);
    }

    /// Proposes what the leader itself decides: expiry of overdue leases, compaction of the
    /// history, and a newer format.
    pub(crate) fn propose_leader_commands(&mut self, now: Now) {
        let Some(expiry) = &mut self.expiry else { return };
        let view = read_lock(&self.view);
        let overdue = expiry.take_overdue(&self.leases.times, &view.machine, now.instant);

        // All leases of a host may expire at once, but one entry can end only a limited number.
        for part in overdue.chunks(limits::ENTRY_CHANGES_MAX) {
            let leases = part
                .iter()
                .filter_map(|&id| view.machine.lease(id))
                .map(|lease| (lease.id, lease.generation))
                .collect();
            let term = self.raft.term();
            self.requests.submit_own(Operation::ExpireLeases { term, leases }, now.instant);
        }

        for release in self.late_holders.due(&view.machine, now.instant) {
            self.requests.submit_own(release, now.instant);
        }

        // Retention compares the ages of revisions, which are on the clock of the log.
        let newest = newest_stamp(&self.raft, &view.machine);
        let now = Now { wall: self.admission.log_time(newest, now), ..now };
        let due = self.retention.due(&view.machine, &self.options, now);
        drop(view);
        if let Some(revision) = due {
            self.requests.submit_own(Operation::Compact { revision }, now.instant);
        }

        self.raise_format(now.instant);
    }

    /// Sends the queued requests to the leader, or appends them if this node leads.
    pub(crate) fn route_requests(&mut self, now: Now) {
        let applied = self.view().machine.applied_index();
        if self.leadership.leads {
            if self.raft.transferring().is_some() {
                // The requests wait until another node leads, or until the leadership transfer
                // fails.
                return;
            }
            self.release_backlog(now.instant);

            // The leader's own requests pass the same checks as forwarded ones. One call of
            // `take_queued` returns no more requests than a message may have.
            let mut commands = self.requests.take_queued(usize::MAX, now.instant);
            while self.requests.has_queued() {
                commands.extend(self.requests.take_queued(usize::MAX, now.instant));
            }
            let node = self.node;
            self.receive_forwarded(node, &commands, applied);
            self.append_accepted(now);
            return;
        }

        // Without a leader the requests stay queued.
        let Some(leader) = self.leadership.leader else { return };
        if self.retries.paused_until.is_some() {
            return;
        }
        while self.requests.has_queued() {
            let commands = self.requests.take_queued(limits::APPEND_BYTES_MAX, now.instant);
            if commands.is_empty() {
                break;
            }

            // The leader responds only to refuse. This node learns the outcome when it applies the
            // entry (`complete_own_request` in `apply.rs`).
            self.send(leader, PeerMessage::Forward { commands, applied });
        }
    }

    /// Checks requests from a peer or from this node. Accepted ones wait to be appended. Rejected
    /// ones are certainly not applied, because nothing of them is in the log.
    pub(crate) fn receive_forwarded(
        &mut self,
        from: NodeId,
        commands: &[ForwardedCommand],
        applied: Index,
    ) {
        // A membership change can make the state forget which requests of a node were applied. This
        // call and `detects_duplicates` keep those from being applied twice (`removed.rs`).
        self.return_outdated_requests();

        // A leader uses `NotLeader` too, for "not yet": this refusal makes the sender retry.
        if !self.leadership.leads || !self.may_serve() || !self.detects_duplicates(from, applied) {
            self.raft.expedite(from, self.raft.membership_index());
            let attempts = commands.iter().map(|it| (it.sequence, it.attempt)).collect();
            self.refuse(from, attempts, ForwardRefusal::NotLeader);
            return;
        }
        if from != self.node && !self.has_applied_own_term() && self.has_reservations() {
            // Unapplied entries of earlier terms may contain more reservations. They must hold from
            // the first request of this term.
            let attempts = commands.iter().map(|it| (it.sequence, it.attempt)).collect();
            self.refuse(from, attempts, ForwardRefusal::NotLeader);
            return;
        }

        let pressure = Pressure {
            disk_full: self.disk.full,
            disk_low: self.disk.low,
            now: self.now,
            log_full: self.raft.log_bytes() >= limits::LOG_BYTES_MAX,
            store_bytes_max: self.options.store_bytes_max,
        };

        // The refusals are sent after the block, because the view's lock borrows `self`.
        let mut refused = Vec::new();
        {
            let view = read_lock(&self.view);
            let origin = origin(&self.raft, self.node, from);
            for command in commands {
                if let Err(reason) = self.admission.offer(origin, command, &view.machine, pressure)
                {
                    refused.push((reason, (command.sequence, command.attempt)));
                }
            }
        }
        for (reason, attempt) in refused {
            self.refuse(from, vec![attempt], reason);
        }
    }

    /// Returns true if the node may administer the cluster.
    pub(crate) fn may_administer(&mut self, node: NodeId) -> bool {
        let view = read_lock(&self.view);
        let origin = origin(&self.raft, self.node, node);
        self.admission.reservations(&view.machine).allow_administration(origin)
    }

    fn has_reservations(&mut self) -> bool {
        let view = read_lock(&self.view);
        !self.admission.reservations(&view.machine).is_empty()
    }

    /// Lets the waiting writes pass for which the log has room now.
    fn release_backlog(&mut self, now: Instant) {
        if self.disk.full {
            self.refuse_accepted(ForwardRefusal::DiskFull);
        } else if !self.transfer.is_slow {
            self.admission.release_backlog(self.raft.uncommitted_bytes(), now);
        }
    }

    /// Refuses the requests that were accepted, and are not in the log yet.
    pub(super) fn refuse_accepted(&mut self, reason: ForwardRefusal) {
        for Accepted { request, attempt, .. } in self.admission.reject_accepted() {
            self.refuse(request.node, vec![(request.sequence, attempt)], reason);
        }
    }

    /// Proposes the accepted requests to Raft, unless they wait for others (`group_commit.rs`).
    fn append_accepted(&mut self, now: Now) {
        if !self.admission.has_accepted() || self.group_deadline().is_some() {
            return;
        }
        let count = match self.new_epoch {
            NewEpoch::Settled => self.admission.accepted().len(),
            // The others wait, because a voter that has connected since may call for a jump.
            NewEpoch::Submitted(request) if self.admission.put_first(request) => 1,
            NewEpoch::Appended(_) | NewEpoch::Submitted(_) | NewEpoch::Undecided => return,
        };

        let stamp = self.next_stamp(now);
        let group = &self.admission.accepted()[..count];
        let stamped = group.iter().map(|it| stamp_command(stamp, &it.command)).collect();

        let urgency = group.iter().map(|it| it.urgency).max();
        let urgency = urgency.unwrap_or(Urgency::Urgent);

        match self.raft.propose_with(now.instant, stamped, urgency) {
            Ok(proposed) => {
                if urgency == Urgency::Routine {
                    // A node learns the outcome of its request from the entry.
                    for accepted in group {
                        self.raft.expedite(accepted.request.node, proposed.last);
                    }
                }
                self.admission.appended(count, now.instant);
                if matches!(self.new_epoch, NewEpoch::Submitted(_)) {
                    self.new_epoch = NewEpoch::Appended(proposed.first);
                }
            }
            Err(error) => {
                let reason = match error {
                    ProposeError::TooMuchUncommitted { .. } => ForwardRefusal::Overloaded,
                    // The node retries with the next leader, or this one again a little later.
                    _ => ForwardRefusal::NotLeader,
                };
                self.refuse_accepted(reason);
            }
        }
    }

    /// Returns the time for the entries that this leader appends next. It is part of each entry, so
    /// that all replicas apply the entry with the same time.
    pub(crate) fn next_stamp(&mut self, now: Now) -> Stamp {
        let newest = newest_stamp(&self.raft, &self.view().machine);
        stamp(self.admission.log_time(newest, now), now.wall)
    }

    /// Tells the node `to` that these attempts, each a request number and an attempt number, were
    /// not appended.
    pub(crate) fn refuse(
        &mut self,
        to: NodeId,
        requests: Vec<(Sequence, u32)>,
        reason: ForwardRefusal,
    ) {
        if requests.is_empty() {
            return;
        }
        if to == self.node {
            self.receive_refusal(requests, reason);
        } else {
            self.send(to, PeerMessage::ForwardRefused { requests, reason });
        }
    }

    /// Handles the leader's refusal of these attempts of this node.
    pub(crate) fn receive_refusal(
        &mut self,
        requests: Vec<(Sequence, u32)>,
        reason: ForwardRefusal,
    ) {
        for (sequence, attempt) in requests {
            // A node may always end its own leases, but a leader whose state is wrong may take them
            // for another node's. The request is then sent again like a lost one. If it were
            // dropped, this node's keepalives would renew the leases forever.
            if reason == ForwardRefusal::Forbidden && self.ends_own_leases(sequence) {
                continue;
            }

            if let Some((ticket, error)) = self.requests.refused(sequence, attempt, reason) {
                self.respond(ticket, Err(error));
            }
        }
    }

    /// Returns true if this node itself has asked to revoke leases, of which some still exist, and
    /// all of those are its own.
    fn ends_own_leases(&self, sequence: Sequence) -> bool {
        let operation = self.requests.own_operation(sequence);
        let Some(Operation::RevokeLeases { leases, .. }) = operation else { return false };

        let view = self.view();
        let mut existing = leases.iter().filter_map(|&id| view.machine.lease(id)).peekable();
        existing.peek().is_some() && existing.all(|lease| lease.node == self.node)
    }

    pub(crate) fn pause_forwarding(&mut self, now: Instant) {
        self.retries.paused_until = Some(now + FORWARDING_PAUSE);
    }

    /// Requests one read index for all waiting reads and keepalives. For that, a quorum confirms
    /// that the leader still leads.
    pub(crate) fn request_read_index(&mut self, now: Instant) {
        let has_keepalives = self.expiry.is_some() && self.admission.has_keepalives();
        if self.leadership.leader.is_none() || !(self.reads.has_unsent() || has_keepalives) {
            return;
        }
        if self.awaits_epoch() {
            return;
        }

        let context = self.next_context();
        if self.raft.read(now, context).is_err() {
            return;
        }
        let applied = self.view().machine.applied_index();
        self.reads.requested(context, applied);
        if has_keepalives {
            self.admission.await_confirmation(context);
        }
        mutant!(KeepaliveWithoutQuorum, self.keepalives_confirmed(context, Index(0)));
    }

    /// Completes the reads whose index or revision is now in the view. Refuses the reads and
    /// keepalives that wait for entries which this node cannot store.
    pub(crate) fn serve_reads(&mut self) {
        let (applied, revision) = {
            let view = self.view();
            (view.machine.applied_index(), view.machine.revision())
        };
        let served: Vec<Ticket> = self.reads.take_served(applied, revision);
        for ticket in served {
            self.respond(ticket, Ok(Outcome::Done { revision }));
        }
        if let Some(reason) = self.falls_behind() {
            let reads = self.reads.waiting_beyond(self.raft.durable().max(applied));
            let reads: Vec<Ticket> = reads.filter(|ticket| *ticket != CAUGHT_UP).collect();
            for ticket in reads.into_iter().chain(self.keepalives.take_behind()) {
                self.respond(ticket, Err(RequestError::Unavailable(reason)));
            }
        }
    }

    pub(crate) fn send(&mut self, to: NodeId, message: PeerMessage) {
        assert!(to != self.node, "a node must not send a message to itself");
        if self.lost_history.separates_from(to) {
            return;
        }
        let message = match message {
            PeerMessage::Raft(message) if matches!(message.body, Body::AppendRequest { .. }) => {
                self.with_changes(message)
            }
            PeerMessage::Raft(message) => {
                self.time_heartbeat(to, &message.body);
                self.with_leases(message)
            }
            other => other,
        };
        self.actions.push(Action::Send { to, message });
    }
}

/// Describes `node`, which asks the leader `own` to append an entry.
fn origin(raft: &Raft, own: NodeId, node: NodeId) -> Origin<'_> {
    let membership = raft.membership();
    Origin {
        node,
        name: membership.members().get(&node).map(|member| member.name.as_str()),
        votes: membership.is_voter(node),
        leads: node == own,
        term: raft.term(),
    }
}

/// Returns the newest time stamp in the log: that of the last unapplied command, or else that of
/// the state.
fn newest_stamp(raft: &Raft, machine: &StateMachine) -> WallMillis {
    let mut index = raft.last_index();
    while index > machine.applied_index() {
        if let Some(Payload::Command(bytes)) = raft.entry(index).map(|entry| &entry.payload)
            && let Ok(stamp) = decode_stamp(bytes)
        {
            return stamp.max(machine.wall());
        }
        index = index.previous();
    }
    machine.wall()
}
