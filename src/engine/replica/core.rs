//! The replica: records events, and turns them into actions once per batch.
//!
//! `handle` updates the replica, but returns no actions; `poll` returns those of all events at
//! once. Under load, many requests therefore share one append, one disk write and one round of
//! heartbeats. Requests are routed in `requests/routing.rs`, the output of the core is carried out
//! in `output.rs`, and entries are applied in `apply.rs`.

use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use quorumd_base::{
    Boot, ClusterId, Index, Instant, NodeId, Priority, ReadContext, Term, lock, read_lock,
};

use super::disk::{Disk, needs_no_outcome};
use super::divergence::Digests;
use super::grace::Grace;
use super::handover::LeadershipTransfer;
use super::history::epoch::{HeldReads, NewEpoch};
use super::history::late_holders::LateHolders;
use super::history::lost::LostHistory;
use super::history::starts::Starts;
use super::lag::Lag;
use super::leases::LeaseRecords;
use super::leases::expiry::ExpiryTable;
use super::leases::keepalives::Keepalives;
use super::leases::renewal_times::ReportedTimes;
use super::leases::time_left::LeaseTimes;
use super::members::Members;
use super::members::own_membership::OwnMembership;
use super::members::upgrade::Format;
use super::output::LogWrites;
use super::requests::admission::Admission;
use super::requests::callers::Callers;
use super::requests::reads::Reads;
use super::requests::routing::Retries;
use super::requests::{PendingRequests, Submitter};
use super::retention::Retention;
use super::snapshots::checkpoint::Checkpoint;
use super::snapshots::receiver::Receiver;
use super::snapshots::sender::Sender;
use super::{
    Action, Event, KnownPeers, MemberStatus, Now, Options, Published, ReplicaStatus, RequestError,
    Ticket, UnavailableReason, View,
};
use crate::raft::{Body, Message, Raft, Role};
use crate::state::{Operation, Outcome};
use crate::wire::{ForwardRefusal, PeerMessage, Unfitness};

/// The ticket of the read by which the replica finds out whether it has caught up. The owner
/// numbers its tickets from 1.
pub(super) const CAUGHT_UP: Ticket = Ticket(0);
/// A time that never comes.
pub(super) const NEVER: Instant = Instant::from_micros(u64::MAX);

/// One member of the cluster.
///
/// Invariants:
/// - Each ticket gets at most one response, and an outcome only after this node's own replica
///   has applied the entry.
/// - The expiry table exists only while this node leads and has applied an entry of its own term.
/// - A message that promises something about the disk is sent only after the write on which it
///   depends is durable.
#[derive(Debug)]
pub struct Replica {
    // Who this is.
    pub(super) node: NodeId,
    pub(super) boot: Boot,
    pub(super) cluster: ClusterId,
    pub(super) options: Options,

    // Consensus, and the state that it replicates.
    pub(super) raft: Raft,
    pub(super) leadership: Leadership,
    pub(super) writes: LogWrites,
    pub(super) view: Arc<RwLock<View>>,

    // Requests: `requests/`.
    pub(super) callers: Callers,
    pub(super) requests: PendingRequests,
    pub(super) retries: Retries,
    pub(super) reads: Reads,
    pub(super) admission: Admission,
    pub(super) contexts_used: u64,

    // Leases: `leases/`.
    pub(super) leases: LeaseRecords,
    pub(super) keepalives: Keepalives,
    pub(super) lease_times: LeaseTimes,
    pub(super) expiry: Option<ExpiryTable>,

    // Members and formats: `members/`.
    pub(super) members: Members,
    pub(super) own_membership: OwnMembership,
    pub(super) known_peers: Arc<Mutex<KnownPeers>>,
    pub(super) format: Format,

    // Saves, snapshots and compaction: `snapshots/`, `retention.rs`, `grace.rs`.
    pub(super) checkpoint: Checkpoint,
    pub(super) sender: Sender,
    pub(super) receiver: Receiver,
    pub(super) retention: Retention,
    pub(super) grace: Option<Grace>,

    // Disks that went back in time: `history/`.
    pub(super) lost_history: LostHistory,
    pub(super) starts: Starts,
    pub(super) new_epoch: NewEpoch,
    pub(super) held_reads: HeldReads,
    pub(super) late_holders: LateHolders,

    // Whether this node is fit to serve and to lead.
    pub(super) caught_up: bool,
    pub(super) disk: Disk,
    pub(super) lag: Lag,
    pub(super) digests: Digests,
    pub(super) transfer: LeadershipTransfer,
    pub(super) draining: bool,
    /// True after `Action::Diverged` or `Action::Fatal`: nothing more is applied, and the owner
    /// ends the process.
    pub(super) stopped: bool,

    // The current batch.
    /// The time of the last event or poll.
    pub(super) now: Instant,
    pub(super) actions: Vec<Action>,
    pub(super) published: Published,
}

/// The leader, the term, and whether this node leads, as used to route requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) leader: Option<NodeId>,
    pub(super) term: Term,
    pub(super) leads: bool,
}

impl Replica {
    /// Records an event. The next [`poll`](Self::poll) returns the resulting actions.
    pub fn handle(&mut self, now: Now, event: Event) {
        let at = now.instant;
        self.now = at;
        match event {
            Event::Abandon(ticket) => {
                self.callers.remove(ticket);
                self.requests.give_up(ticket, None);
                self.members.give_up(ticket, None);
            }
            Event::AbandonLease(lease) => self.abandon_lease(lease),
            Event::AdoptLeases(leases) => self.submit_own(Operation::AdoptLeases { leases }, at),
            Event::ClusterReplaced => self.retire(at),
            Event::Disk { full } => {
                self.published.status |= self.disk.full != full;
                self.disk.full = full;
            }
            Event::DiskLow { low } => {
                self.published.status |= self.disk.low != low;
                self.disk.low = low;
            }
            Event::Drain => self.draining = true,
            Event::TransferLeadership => self.transfer.stop_leading(),
            Event::EndLeases(leases) => {
                self.submit_own(Operation::RevokeLeases { leases, by: None }, at);
            }
            Event::Keepalive { ticket, lease, deadline } => {
                if self.admit(ticket, deadline) {
                    self.queue_keepalive(ticket, lease, at);
                }
            }
            Event::LeaseTime { ticket, lease, deadline } => {
                if self.admit(ticket, deadline) {
                    self.request_lease_time(ticket, lease);
                }
            }
            Event::LeaveQueue { queue, token } => self.withdraw(queue, token, at),
            Event::Members { ticket, order, deadline } => {
                self.callers.add(ticket, deadline);
                match self.refuses() {
                    None => self.members.queue(ticket, order),
                    Some(error) => self.respond_to_members_request(ticket, Err(error)),
                }
            }
            Event::AddressesChanged(changes) => self.change_addresses(at, changes),
            Event::PeerDown { peer } => self.raft.leader_lost(at, peer),
            Event::PeerMessage { from, message } => self.peer_message(at, from, message),
            Event::RemovalReported { removed } => self.removal_reported(removed),
            Event::PeerUp { peer } => self.peer_up(now, peer),
            Event::Read { ticket, deadline } => {
                if self.admit(ticket, deadline) {
                    self.reads.queue(ticket);
                }
            }
            Event::Saved => self.checkpoint.saved(),
            Event::Snapshot(done) => self.snapshot_done(at, done),
            Event::Submit { ticket, operation, submitter, priority, deadline } => {
                if self.admit(ticket, deadline) {
                    self.submit(ticket, operation, submitter, priority, at);
                }
            }
            Event::Timeout => {}
            Event::WaitRevision { ticket, revision, deadline } => {
                if self.admit(ticket, deadline) {
                    self.reads.wait_for(ticket, revision);
                    self.request_revision(revision);
                }
            }
            Event::Written(token) => self.written(at, token),
        }
    }

    /// Acts on all recorded events. The caller must carry out the actions in their order.
    pub fn poll(&mut self, now: Now) -> Vec<Action> {
        self.now = now.instant;
        self.run_timers(now.instant);

        // Applying entries can make more work, such as the rest of a large request. So repeat until
        // Raft has nothing left to write, send or apply.
        loop {
            self.feed_raft(now);
            if !self.raft.has_ready() {
                break;
            }
            let ready = self.raft.ready();
            self.process_ready(now.instant, ready);
        }

        self.follow_applied_state(now);

        // One action for all changes, so that a watcher is woken once for a batch.
        if !self.published.is_empty() {
            let published = std::mem::take(&mut self.published);
            self.actions.push(Action::Published(published));
        }
        std::mem::take(&mut self.actions)
    }

    /// Handles the timeouts. This comes first, so that no overdue request is sent any more.
    fn run_timers(&mut self, now: Instant) {
        // An append that has waited for the disk shows that the leader is alive.
        self.step_deferred(now);
        if self.raft.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.raft.timeout(now);
        }

        self.advance_deadlines(now);
        for ticket in self.callers.overdue(now) {
            self.give_up(ticket, None);
        }
        self.retry_due(now);

        self.notice_hang(now);
        self.ping_voters(now);
    }

    /// Gives Raft, or sends to the leader, all work that has become possible.
    fn feed_raft(&mut self, now: Now) {
        let at = now.instant;

        // Everything below is routed by the leadership that these steps find.
        self.notice_leadership(at);
        self.notice_members(at);
        self.notice_lost_history(at);
        self.follow_starts(now);
        self.advance_new_epoch(now);

        // A leader responds to its own keepalives in the first step, and the second completes them.
        self.renew_confirmed(at);
        self.extend_deadlines(at);

        // A leader that begins a transfer appends nothing more, so this precedes the requests.
        self.report_if_unfit(at);
        self.transfer_if_unfit(at);
        self.continue_change(at);
        self.route_members(at);

        self.leave_old_format(now);
        if self.may_serve() {
            // The leader's own commands join the queue of requests, and share their append.
            self.propose_leader_commands(now);
            self.route_requests(now);

            // One confirmation by a quorum serves all reads and the keepalives that were just
            // routed.
            self.route_keepalives(at);
            self.route_lease_times(at);
            self.request_read_index(at);
        }

        self.request_age_pages(at);
        self.probe_lag(at);
        self.advance_snapshots(at);
    }

    /// Does the work that is needed only once, after the last entry of a batch was applied.
    fn follow_applied_state(&mut self, now: Now) {
        // The action that stops the process must precede the responses to reads.
        let format = self.view().machine.format();
        self.follow_format(format);
        self.stop_if_diverged(now.instant);
        self.serve_reads();

        self.publish_handover();
        self.update_contacts();
        self.publish_own_membership();

        // The view of a retired voter may have uncommitted entries (`replaced.rs`).
        if !self.raft.is_retired() {
            self.state_position();
            self.save_and_cut(now);
        }
        self.end_grace(now.instant);
    }

    /// Returns when [`poll`](Self::poll) must be called even if nothing happens.
    pub fn next_deadline(&self) -> Option<Instant> {
        let mut next = self.raft.next_deadline();
        let mut consider = |deadline| next = earliest(next, deadline);
        consider(self.callers.next_deadline());
        consider(self.retries.next_deadline());
        consider(self.group_deadline());
        consider(self.view().deadlines.next_deadline());
        consider(self.snapshot_deadline());
        consider(self.save_deadline().filter(|_| !self.raft.is_retired()));
        consider(self.transfer.pings.next_deadline());
        consider(self.grace.map(|grace| grace.ends));

        // Work that needs a leader has no deadline while there is none. The owner would otherwise
        // call `poll` in a busy loop, because the work could not be done.
        if self.leadership.leader.is_some() {
            consider(self.keepalives.next_deadline());
        }
        if let Some(expiry) = self.expiry.as_ref().filter(|_| self.may_serve()) {
            consider(expiry.next_deadline());
            consider(self.retention.next_deadline());
            consider(self.late_holders.next_deadline());
        }
        next
    }

    /// Returns the state that others may read. Only the thread of the replica changes it.
    pub fn shared_view(&self) -> Arc<RwLock<View>> {
        Arc::clone(&self.view)
    }

    /// Returns the table of nodes that may connect, for the code that accepts connections.
    pub fn shared_known_peers(&self) -> Arc<Mutex<KnownPeers>> {
        Arc::clone(&self.known_peers)
    }

    /// Returns the consensus core, for reading.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns a copy of the replica's status.
    pub fn status(&self) -> ReplicaStatus {
        let status = self.raft.status();
        let member = |(&node, member): (&NodeId, &crate::raft::Member)| MemberStatus {
            node,
            name: member.name.clone(),
            address: member.address.clone(),
            voter: status.membership.is_voter(node),
            leader: status.leader == Some(node),
            progress: status.progress.get(&node).copied(),
        };

        ReplicaStatus {
            node: self.node,
            boot: self.boot,
            cluster: self.cluster,
            role: status.role,
            term: status.term,
            leader: status.leader,
            commit: status.commit,
            applied: status.applied,
            last_index: status.last_index,
            persisted: status.persisted,
            log_bytes: self.raft.log_bytes(),
            saved: self.checkpoint.saved_index(),
            members: status.membership.members().iter().map(member).collect(),
            joint: status.membership.is_joint(),
            membership: status.membership,
            membership_index: self.members_index(),
            membership_committed: self.raft.committed_membership().0
                == self.raft.membership_index(),
            change: self.change_report(self.now),
            ready: self.caught_up
                && status.leader.is_some()
                && self.behind().is_none()
                && self.falls_behind().is_none()
                && !self.disk.hangs
                && !self.needs_snapshot()
                && self.own_membership.removal().is_none()
                && self.lost_history.own.is_none(),
            behind: self.behind(),
            disk_full: self.disk.refuses_writes(),
            falls_behind: self.falls_behind().is_some(),
            disk_hangs: self.disk.hangs,
            cannot_write: self.transfer.cannot_write(self.now),
            format: self.format.current,
            pending: self.callers.len() + self.requests.own(),
            snapshots: self.receiver.status().into_iter().chain(self.sender.status()).collect(),
            removed: self.own_membership.removal(),
            lost_entry: self.lost_history.own,
            peers_with_lost_entries: self.lost_history.confirmed().map(|(node, _)| node).collect(),
            digests_agreed: self.digests.agreed(),
            election_timeout: self.options.raft.election_timeout,
            is_handing_over: self.is_handing_over(),
            renewal_time: self.leases.latency.median(self.now),
        }
    }

    pub(super) fn view(&self) -> RwLockReadGuard<'_, View> {
        read_lock(&self.view)
    }

    /// Responds to a caller, unless it has left.
    pub(super) fn respond(&mut self, ticket: Ticket, result: Result<Outcome, RequestError>) {
        if !self.callers.remove(ticket) {
            return;
        }
        if ticket == CAUGHT_UP {
            self.caught_up = result.is_ok();
            if self.caught_up {
                self.known_peers().set_absence(None);
            }
            self.published.status = true;
            self.leases_caught_up();
        } else {
            self.actions.push(Action::Answer { ticket, result });
        }
    }

    /// Responds to a caller whose request has no outcome. The response is `error`, or "unknown" if
    /// the request may still be applied. Without `error`, the request has timed out.
    pub(super) fn give_up(&mut self, ticket: Ticket, error: Option<RequestError>) {
        if let Some(error) = self.members.give_up(ticket, error) {
            self.respond_to_members_request(ticket, Err(error));
            return;
        }
        let error = self.requests.give_up(ticket, error).or(error);
        // A read or a keepalive changes nothing, so its outcome is never "unknown".
        let error = error.unwrap_or(match self.raft.leader() {
            Some(_) => RequestError::Timeout,
            None => RequestError::NoLeader,
        });
        self.respond(ticket, Err(error));
    }

    pub(super) fn next_context(&mut self) -> ReadContext {
        self.contexts_used += 1;
        ReadContext(self.contexts_used)
    }

    fn submit(
        &mut self,
        ticket: Ticket,
        operation: Operation,
        submitter: Submitter,
        priority: Priority,
        now: Instant,
    ) {
        // The others would apply the write, and this node would not learn its outcome.
        let submitted = match self.falls_behind() {
            Some(reason) if !needs_no_outcome(&operation) => Err(RequestError::Unavailable(reason)),
            _ => self.requests.submit(ticket, operation, submitter, priority, now),
        };
        if let Err(error) = submitted {
            self.respond(ticket, Err(error));
        }
    }

    fn submit_own(&mut self, operation: Operation, now: Instant) {
        self.requests.submit_own(operation, now);
    }

    fn admit(&mut self, ticket: Ticket, deadline: Instant) -> bool {
        self.callers.add(ticket, deadline);
        let refused = self.refuses();
        if let Some(error) = refused {
            self.respond(ticket, Err(error));
        }
        refused.is_none()
    }

    /// Returns why new requests are refused, or `None` if they are accepted.
    fn refuses(&self) -> Option<RequestError> {
        let reason = match self.own_membership.removal() {
            _ if self.draining => UnavailableReason::ShuttingDown,
            _ if self.raft.is_retired() => UnavailableReason::Replaced,
            _ if self.lost_history.own.is_some() => UnavailableReason::HistoryLost,
            Some(removal) => UnavailableReason::Removed(removal),
            None => return None,
        };
        Some(RequestError::Unavailable(reason))
    }

    fn peer_up(&mut self, now: Now, peer: NodeId) {
        self.compare_history(peer);
        self.note_hello(peer, now);
        self.forget_unapplied_digests(peer);
        self.consider_new_epoch();
        self.raft.connected(now.instant, peer);
        if self.raft.leader() == Some(peer) {
            self.resend_all(now.instant);
        }
    }

    fn peer_message(&mut self, now: Instant, from: NodeId, message: PeerMessage) {
        if self.raft.is_retired() {
            return;
        }
        if self.lost_history.own.is_some() {
            return self.seek_kept_history(now, from, &message);
        }
        if self.lost_history.separates_from(from) {
            return;
        }
        match message {
            PeerMessage::AgesPage(page) => self.receive_age_page(from, &page),
            PeerMessage::AgesRequest(request) => self.send_age_page(from, request),
            PeerMessage::Digest(report) => self.receive_digest(from, report),
            PeerMessage::HistoryLost { index } => self.receive_history_lost(from, index),
            PeerMessage::HistoryQuery { index, fingerprint } => {
                self.receive_history_query(now, from, index, fingerprint);
            }
            // This node has returned already.
            PeerMessage::HistoryKept { .. } => {}
            PeerMessage::Unfit { reason } => self.receive_unfit_report(now, from, reason),
            PeerMessage::UnfitToLead => {
                self.receive_unfit_report(now, from, Unfitness::CannotWrite)
            }
            PeerMessage::Forward { commands, applied } => {
                self.receive_forwarded(from, &commands, applied);
            }
            PeerMessage::ForwardRefused { requests, reason } => {
                if reason == ForwardRefusal::NotLeader {
                    self.pause_forwarding(now);
                }
                self.receive_refusal(requests, reason);
            }
            PeerMessage::Keepalive(request) => self.receive_keepalive(from, request, now),
            PeerMessage::KeepaliveAnswer(response) => {
                self.receive_keepalive_response(now, &response)
            }
            PeerMessage::LeaseTime { context, lease } => {
                self.send_lease_time(now, from, context, lease)
            }
            PeerMessage::LeaseTimeAnswer { context, left } => {
                self.receive_lease_time(context, left)
            }
            PeerMessage::Members(request) => self.receive_change(now, from, &request),
            PeerMessage::MembersAnswer(response) => {
                self.receive_change_reply(response.context, response.reply);
            }
            // Only the daemon needs them, to dial and to report its health.
            PeerMessage::Addresses { .. } | PeerMessage::Concerns { .. } => {}
            PeerMessage::Ping { context } => self.receive_ping(now, from, context),
            PeerMessage::Pong { context, latency } => self.receive_pong(from, context, latency),
            PeerMessage::Snapshot(message) => self.snapshot_message(now, from, message),
            PeerMessage::Heartbeat { message, keepalives } => {
                self.receive_heartbeat(now, &keepalives);
                self.raft_message(now, from, message);
            }
            PeerMessage::WithAges { message, members, ages } => {
                self.receive_vote(&message, members, ReportedTimes::of(&ages, now));
                self.raft_message(now, from, message);
            }
            PeerMessage::WithChanges { mut message, changes } => {
                self.restore_configurations(&mut message, &changes);
                self.peer_message(now, from, PeerMessage::Raft(message));
            }
            PeerMessage::Raft(message) => {
                self.receive_without_leases(now, &message);
                self.raft_message(now, from, message);
            }
        }
    }

    fn raft_message(&mut self, now: Instant, from: NodeId, message: Message) {
        if let Body::ReadRequest { context } = message.body
            && self.awaits_epoch()
        {
            return self.hold_read(context, message);
        }
        self.note_support(&message);
        if let Body::AppendAccepted { matched } = message.body {
            self.mark_acknowledged(from, message.term, matched);
        }
        if matches!(message.body, Body::HeartbeatResponse { .. }) {
            self.heartbeat_acknowledged(now, from);
        }
        if let (Body::Heartbeat { .. }, Role::Learner) = (&message.body, self.raft.role()) {
            self.keepalives.heartbeat_arrived(now);
        }
        if matches!(message.body, Body::Heartbeat { .. }) && message.term >= self.raft.term() {
            self.leases.leader_seen = now;
        }
        self.step_or_defer(now, message);
    }

    fn mark_acknowledged(&mut self, from: NodeId, term: Term, matched: Index) {
        if term != self.raft.term() || self.raft.role() != Role::Leader {
            return;
        }
        if let Some(last_term) = self.raft.term_at(matched) {
            self.known_peers().mark_acknowledged(from, term, (last_term, matched));
        }
    }

    pub(super) fn known_peers(&self) -> std::sync::MutexGuard<'_, KnownPeers> {
        lock(&self.known_peers)
    }
}

/// Returns the earlier of two deadlines, either of which may be absent.
pub(super) fn earliest(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
