//! Keeps the requests of this node's callers: numbers them, queues them for the leader, and reports
//! the outcome of each exactly once.
//!
//! A request keeps its number in every attempt. So it is applied once, however often it is sent:
//! `state/` drops the repetitions. If a request times out without an outcome, its result is
//! *unknown* exactly if some attempt was sent and not rejected. Otherwise it is certainly not
//! applied.
//!
//! `routing.rs` sends the requests to the leader. `admission.rs` decides whether the leader accepts
//! them.

pub(super) mod admission;
mod attachments;
mod backlog;
pub(super) mod callers;
mod capacity;
#[cfg(test)]
mod capacity_test;
#[cfg(test)]
mod forwarded_test;
pub(super) mod group_commit;
pub(super) mod reads;
pub(super) mod removed;
#[cfg(test)]
mod removed_test;
pub(super) mod reservations;
#[cfg(test)]
mod reservations_test;
#[cfg(test)]
mod revocation_test;
pub(super) mod routing;
#[cfg(test)]
mod slow_link_test;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorumd_base::{Boot, Instant, NodeId, Priority, RequestId, Sequence, Span, limits, mutant};

use crate::raft::transfer_time;
use crate::replica::{RequestError, Ticket, UnavailableReason};
use crate::state::{Command, Fence, IdempotencyKey, Operation};
use crate::wire::{ForwardRefusal, ForwardedCommand, decode_command, encode_command};

/// A request that names this many leases is a *batch*.
const BATCH_LEASES_MIN: usize = 100;
/// Maximum number of batches under way. A process or a host may end with 100,000 leases. If all
/// their entries committed together, applying them would take longer than an election timeout.
const PENDING_BATCHES_MAX: usize = 2;

/// The requests of one boot that are not finished.
///
/// Invariants:
/// - Every request with a number below the floor is finished: its outcome was reported, or its
///   caller no longer waits.
/// - `queue` lists the requests that wait for their next attempt. It may still list finished ones.
/// - `open_attempts` lists the attempts that may still be appended to the log. It is empty for the
///   node's own requests, because nobody needs to know whether they are unknown.
///   Attempt 0 stands for the parts of a large request that are already applied.
/// - `waiting_batches` is empty unless `pending_batches` has reached [`PENDING_BATCHES_MAX`].
#[derive(Debug)]
pub(super) struct PendingRequests {
    node: NodeId,
    boot: Boot,
    next: Sequence,
    pending: BTreeMap<Sequence, Pending>,
    queue: VecDeque<Sequence>,
    tickets: BTreeMap<Ticket, Sequence>,
    pending_batches: BTreeSet<Sequence>,
    /// The node's own batches that have no number yet, each with the time of its submission.
    waiting_batches: VecDeque<(Operation, Instant)>,
}

#[derive(Debug)]
struct Pending {
    /// The caller that waits. `None` for the node's own requests, which are retried until they
    /// succeed.
    ticket: Option<Ticket>,
    command: Bytes,
    priority: Priority,
    received: Instant,
    attempts: u32,
    /// The numbers of the attempts that were sent and not rejected.
    open_attempts: Vec<u32>,
    sent_at: Option<Instant>,
    /// The last reason why the leader rejected the request.
    refusal: Option<RequestError>,
}

/// Returns the number before the first one that a boot gives to its requests, reads and keepalives.
/// Each boot has its own range of numbers. `peer/` keeps a few messages for a node that is down, so
/// this boot may receive responses that were meant for the previous one.
pub(super) fn first_number(boot: Boot) -> u64 {
    boot.get() << 32
}

/// What a [`Command`] says about its caller. The node's own requests have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Submitter {
    /// The caller's own name for the request, which makes retries safe.
    pub idempotency: Option<IdempotencyKey>,
    /// The user whom the changed keys remember.
    pub uid: Option<u32>,
    /// The host of the agent that has sent the write.
    pub agent: Option<NodeId>,
    /// The token that the caller must hold when the write is applied.
    pub fence: Option<Box<Fence>>,
}

/// A request that is finished.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FinishedRequest {
    /// The caller's ticket. `None` for a request of the node itself.
    pub(super) ticket: Option<Ticket>,
    /// When this node received the request.
    pub(super) received: Instant,
}

impl PendingRequests {
    pub(super) fn new(node: NodeId, boot: Boot) -> Self {
        Self {
            node,
            boot,
            next: Sequence(first_number(boot)).next(),
            pending: BTreeMap::new(),
            queue: VecDeque::new(),
            tickets: BTreeMap::new(),
            pending_batches: BTreeSet::new(),
            waiting_batches: VecDeque::new(),
        }
    }

    /// Returns the number of unfinished requests of the node itself.
    pub(super) fn own(&self) -> usize {
        self.pending.len() - self.tickets.len()
    }

    /// Adds a request of a caller.
    pub(super) fn submit(
        &mut self,
        ticket: Ticket,
        operation: Operation,
        submitter: Submitter,
        priority: Priority,
        now: Instant,
    ) -> Result<(), RequestError> {
        // The state remembers only a limited range of numbers above the floor to detect duplicates.
        let window = self.next.get() - self.floor().get();
        let max = priority.limit(limits::PENDING_REQUESTS_MAX, limits::PENDING_REQUESTS_RESERVE);
        if self.pending.len() >= max || window >= limits::DEDUPE_WINDOW_MAX as u64 {
            return Err(RequestError::TooManyRequests);
        }
        self.add(operation, submitter, priority, now, Some(ticket));
        Ok(())
    }

    /// Adds the rest of a large request, after an entry has applied a part of it. The rest gets its
    /// own number, and the same caller waits for it. The caller is never told that nothing was
    /// applied. Without a caller, the rest is retried until it succeeds.
    pub(super) fn submit_rest(
        &mut self,
        finished: Option<FinishedRequest>,
        rest: Operation,
        part: &Command,
        now: Instant,
    ) {
        let ticket = finished.and_then(|finished| finished.ticket);
        // No limit may stop a request of which a part is applied.
        let priority = Priority::System;
        let submitter = Submitter {
            idempotency: part.idempotency.clone(),
            uid: part.uid,
            agent: part.agent,
            fence: None,
        };
        let sequence = self.add(rest, submitter, priority, now, ticket);
        let pending = self.pending.get_mut(&sequence).expect("the request was just added");
        if ticket.is_some() {
            // No rejection names attempt 0, so the caller can never be told "not applied".
            pending.open_attempts.push(0);
        }
    }

    /// Adds a request of the node itself, which is retried until it has an outcome. A batch waits
    /// for the earlier ones, while all other requests overtake it.
    pub(super) fn submit_own(&mut self, operation: Operation, now: Instant) {
        if is_batch(&operation) {
            self.waiting_batches.push_back((operation, now));
            self.start_next_batch();
        } else {
            self.add(operation, Submitter::default(), Priority::System, now, None);
        }
    }

    fn start_next_batch(&mut self) {
        if self.pending_batches.len() < PENDING_BATCHES_MAX
            && let Some((operation, submitted)) = self.waiting_batches.pop_front()
        {
            self.add(operation, Submitter::default(), Priority::System, submitted, None);
        }
    }

    /// Returns the operation of an unfinished request of the node itself.
    fn own_operation(&self, sequence: Sequence) -> Option<Operation> {
        let pending = self.pending.get(&sequence).filter(|it| it.ticket.is_none())?;
        Some(decode_command(&pending.command).ok()?.operation)
    }

    /// Stops sending the node's own requests for such operations. They may still be applied.
    pub(super) fn cancel_own(&mut self, is_meant: impl Fn(&Operation) -> bool) {
        let sequences = self.pending.keys().copied();
        let meant = sequences.filter(|&it| self.own_operation(it).is_some_and(|it| is_meant(&it)));
        for sequence in Vec::from_iter(meant) {
            self.finish(sequence);
        }
    }

    /// Returns the id that the next request will get.
    pub(super) fn next_id(&self) -> RequestId {
        RequestId { node: self.node, boot: self.boot, sequence: self.next }
    }

    /// Returns a command of the node itself, for a leader that appends it and never repeats it.
    pub(super) fn encode_once(&mut self, operation: Operation) -> Bytes {
        self.encode_next(operation, Submitter::default())
    }

    /// Gives the next number to a command.
    fn encode_next(&mut self, operation: Operation, submitter: Submitter) -> Bytes {
        let Submitter { idempotency, uid, agent, fence } = submitter;
        let (request, floor) = (self.next_id(), self.floor());
        self.next = self.next.next();
        encode_command(&Command { request, floor, idempotency, agent, fence, uid, operation })
    }

    fn add(
        &mut self,
        operation: Operation,
        submitter: Submitter,
        priority: Priority,
        now: Instant,
        ticket: Option<Ticket>,
    ) -> Sequence {
        let sequence = self.next;
        if ticket.is_none() && is_batch(&operation) {
            self.pending_batches.insert(sequence);
        }

        let pending = Pending {
            ticket,
            command: self.encode_next(operation, submitter),
            priority,
            received: now,
            attempts: 0,
            open_attempts: Vec::new(),
            sent_at: None,
            refusal: None,
        };
        self.pending.insert(sequence, pending);
        self.queue.push_back(sequence);
        if let Some(ticket) = ticket {
            self.tickets.insert(ticket, sequence);
        }
        sequence
    }

    /// Returns the first number that is not finished.
    fn floor(&self) -> Sequence {
        self.pending.first_key_value().map_or(self.next, |(&first, _)| first)
    }

    /// Returns true if a request has to be sent.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Removes queued requests to send them, at least one and up to `bytes_max` bytes. Each counts
    /// as a new attempt.
    pub(super) fn take_queued(&mut self, bytes_max: usize, now: Instant) -> Vec<ForwardedCommand> {
        let mut taken = Vec::with_capacity(self.queue.len());
        let mut bytes = 0;
        while let Some(&sequence) = self.queue.front() {
            let Some(pending) = self.pending.get_mut(&sequence) else {
                // The request has finished while it was queued.
                self.queue.pop_front();
                continue;
            };

            // The 32 bytes allow for the other fields of a `ForwardedCommand`.
            bytes += pending.command.len() + 32;
            // With the reserve, more requests can be pending than one message may have.
            let is_full = bytes > bytes_max || taken.len() == limits::PENDING_REQUESTS_MAX;
            if is_full && !taken.is_empty() {
                break;
            }

            self.queue.pop_front();
            pending.attempts += 1;
            if pending.ticket.is_some() {
                pending.open_attempts.push(pending.attempts);
            }
            pending.sent_at = Some(now);
            taken.push(ForwardedCommand {
                sequence,
                attempt: pending.attempts,
                command: pending.command.clone(),
                priority: pending.priority,
            });
        }
        taken
    }

    /// Puts requests without an outcome back into the queue, if they were sent before
    /// `sent_before`. The requests of callers also get the time that a slow link needs for all of
    /// them, or their copies would jam that link.
    pub(super) fn resend(&mut self, sent_before: Instant) {
        let link_time = transfer_time(self.pending.values().map(|it| it.command.len()).sum());
        for (&sequence, pending) in &mut self.pending {
            let extra_wait = if pending.ticket.is_some() { link_time } else { Span::ZERO };
            if pending.sent_at.is_some_and(|sent_at| sent_at + extra_wait < sent_before) {
                pending.sent_at = None;
                self.queue.push_back(sequence);
            }
        }

        // The leader appends requests in this order. Callers expect their requests in the order
        // sent.
        self.queue.make_contiguous().sort_unstable();
    }

    /// Handles the rejection of one attempt, of which nothing was appended. Returns the response
    /// for the caller if the request is certainly not applied and will not be retried. A repeated
    /// rejection is ignored.
    pub(super) fn refused(
        &mut self,
        sequence: Sequence,
        attempt: u32,
        refusal: ForwardRefusal,
    ) -> Option<(Ticket, RequestError)> {
        let pending = self.pending.get_mut(&sequence)?;
        let is_own = pending.ticket.is_none();
        mutant!(RepeatedRejectionCounts, let attempt = *pending.open_attempts.last()?);
        match pending.open_attempts.iter().position(|&open| open == attempt) {
            Some(position) => {
                pending.open_attempts.swap_remove(position);
            }
            // The attempts of the node's own requests are not listed.
            None if is_own => {}
            // This attempt was rejected before.
            None => return None,
        }

        // The rejection of an older attempt must not cause a retry while a newer one is under way.
        let is_latest = attempt == pending.attempts && pending.sent_at.is_some();
        if is_latest {
            pending.sent_at = None;
        }

        let error = match refusal {
            ForwardRefusal::NotLeader => {
                if is_latest {
                    self.queue.push_back(sequence);
                }
                return None;
            }
            ForwardRefusal::Forbidden => RequestError::Forbidden,
            ForwardRefusal::DiskFull => RequestError::Unavailable(UnavailableReason::DiskFull),
            ForwardRefusal::Malformed => RequestError::Unavailable(UnavailableReason::Malformed),
            ForwardRefusal::IdempotencyKeys => {
                RequestError::Unavailable(UnavailableReason::IdempotencyKeys)
            }
            ForwardRefusal::Leases => RequestError::Unavailable(UnavailableReason::Leases),
            ForwardRefusal::Queue => RequestError::Unavailable(UnavailableReason::Queue),
            ForwardRefusal::Overloaded => RequestError::Unavailable(UnavailableReason::Overloaded),
            ForwardRefusal::Quota => RequestError::QuotaExceeded,
        };
        pending.refusal = Some(error);

        // A forbidden request is not retried, not even one of the node itself. The one exception,
        // the end of its own leases, never gets here: see `Replica::receive_refusal`.
        let must_succeed = is_own && error != RequestError::Forbidden;
        if !pending.open_attempts.is_empty() || must_succeed {
            // An earlier attempt may still be applied, or the node itself needs the request: retry
            // later. With a time in `sent_at`, `resend` queues the request again.
            if is_latest {
                pending.sent_at = Some(pending.received);
            }
            return None;
        }

        let ticket = pending.ticket;
        self.finish(sequence);
        ticket.map(|ticket| (ticket, error))
    }

    /// Finishes a request of this boot whose entry was applied.
    pub(super) fn applied(&mut self, sequence: Sequence) -> Option<FinishedRequest> {
        self.finish(sequence)
    }

    /// Finishes the requests whose entries this node never applied, because a snapshot replaced its
    /// state. Returns their tickets and commands.
    pub(super) fn finish_skipped(
        &mut self,
        is_finished: impl Fn(Sequence) -> bool,
    ) -> Vec<(Option<Ticket>, Bytes)> {
        let mut skipped = Vec::new();
        for (&sequence, pending) in &self.pending {
            if pending.attempts > 0 && is_finished(sequence) {
                skipped.push((sequence, pending.command.clone()));
            }
        }

        let mut finished = Vec::with_capacity(skipped.len());
        for (sequence, command) in skipped {
            let ticket = self.finish(sequence).and_then(|request| request.ticket);
            finished.push((ticket, command));
        }
        finished
    }

    /// Finishes the request of a caller that gets no outcome. Returns the error for the caller:
    /// `OutcomeUnknown` if the request may still be applied, otherwise `error`. Without `error`,
    /// the request has timed out.
    pub(super) fn give_up(
        &mut self,
        ticket: Ticket,
        error: Option<RequestError>,
    ) -> Option<RequestError> {
        let sequence = *self.tickets.get(&ticket)?;
        let pending = &self.pending[&sequence];
        let refusal = error.or(pending.refusal).unwrap_or(RequestError::NoLeader);
        let error =
            if pending.open_attempts.is_empty() { refusal } else { RequestError::OutcomeUnknown };
        mutant!(UnknownReportedAsRefused, let error = refusal);
        self.finish(sequence);
        Some(error)
    }

    fn finish(&mut self, sequence: Sequence) -> Option<FinishedRequest> {
        let Pending { ticket, received, .. } = self.pending.remove(&sequence)?;
        if let Some(ticket) = ticket {
            self.tickets.remove(&ticket);
        }
        if self.pending_batches.remove(&sequence) {
            self.start_next_batch();
        }
        Some(FinishedRequest { ticket, received })
    }
}

fn is_batch(operation: &Operation) -> bool {
    let leases = match operation {
        Operation::AdoptLeases { leases }
        | Operation::RevokeIdle { leases, .. }
        | Operation::RevokeLeases { leases, .. }
        | Operation::TakeOverLeases { leases, .. } => leases.len(),
        Operation::ExpireLeases { leases, .. } => leases.len(),
        _ => 0,
    };
    leases >= BATCH_LEASES_MIN
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, Instant, LeaseId, NodeId, Priority, Term, limits};
    use quorumd_testkit::caught_by;

    use super::{PendingRequests, Submitter};
    use crate::replica::{RequestError, Ticket};
    use crate::state::Operation;
    use crate::wire::ForwardRefusal;

    fn handed_over(boot: u64) -> (PendingRequests, crate::wire::ForwardedCommand) {
        let mut requests = PendingRequests::new(NodeId(1), Boot(boot));
        let operation = Operation::NodeBooted;
        requests
            .submit(
                Ticket(1),
                operation,
                Submitter::default(),
                Priority::Application,
                Instant::ZERO,
            )
            .expect("there is room");
        let mut taken = requests.take_queued(usize::MAX, Instant::ZERO);
        let taken = taken.pop().expect("it waited");
        (requests, taken)
    }

    #[test]
    fn pending_requests_of_applications_leave_a_reserve() {
        let mut requests = PendingRequests::new(NodeId(1), Boot(1));
        let mut tickets = (1..).map(Ticket);
        let accepted = [Priority::Application, Priority::Supervisor, Priority::System].map(|it| {
            let submit = |ticket| {
                requests
                    .submit(ticket, Operation::NodeBooted, Submitter::default(), it, Instant::ZERO)
                    .ok()
            };
            tickets.by_ref().map_while(submit).count()
        });
        assert_eq!(accepted, [16_384, 2_048, 2_048]);
        let message = requests.take_queued(usize::MAX, Instant::ZERO);
        assert_eq!(message.len(), limits::PENDING_REQUESTS_MAX);
    }

    #[test]
    fn batches_of_leases_take_turns_and_other_requests_overtake_them() {
        let leases: Vec<LeaseId> = (1..=500).map(LeaseId).collect();
        let overdue = leases.iter().map(|&lease| (lease, 1)).collect();
        for batch in [
            Operation::AdoptLeases { leases: leases.clone() },
            Operation::ExpireLeases { term: Term(1), leases: overdue },
            Operation::RevokeLeases { leases, by: None },
        ] {
            let mut requests = PendingRequests::new(NodeId(1), Boot(1));
            for _ in 0..7 {
                requests.submit_own(batch.clone(), Instant::ZERO);
            }
            let single = Operation::RevokeLeases { leases: vec![LeaseId(501)], by: None };
            requests.submit_own(single, Instant::ZERO);

            let mut sent_per_round = Vec::new();
            while requests.has_queued() {
                let sent = requests.take_queued(usize::MAX, Instant::ZERO);
                sent_per_round.push(sent.len());
                for command in sent {
                    requests.applied(command.sequence);
                }
            }
            assert_eq!(sent_per_round, [3, 2, 2, 1]);
        }
    }

    #[test]
    fn a_large_request_is_not_repeated_while_a_slow_link_may_still_carry_it() {
        let (mut requests, _) = handed_over(1);
        requests.pending.values_mut().for_each(|it| it.command = vec![0; 1 << 20].into());
        requests.resend(Instant::from_micros(5_000_000));
        assert!(!requests.has_queued());
        requests.resend(Instant::from_micros(9_000_000));
        assert!(requests.has_queued());
    }

    #[test]
    fn rejection_for_the_previous_boot_is_ignored() {
        let (_, before) = handed_over(1);
        let (mut requests, _) = handed_over(2);
        let refusal = ForwardRefusal::Overloaded;
        assert_eq!(requests.refused(before.sequence, before.attempt, refusal), None);
        let unknown = Some(RequestError::OutcomeUnknown);
        assert_eq!(requests.give_up(Ticket(1), None), unknown, "the attempt may be applied");
    }

    #[test]
    fn repeated_rejection_does_not_count_for_other_attempts() {
        // The first attempt reaches a leader that appends it and is then replaced. The second
        // attempt is rejected by a node that does not lead, and this rejection arrives twice. An
        // earlier version counted rejections instead of naming attempts, and reported "certainly
        // not applied". Found by the simulator.
        let (mut requests, first) = handed_over(1);
        requests.resend(Instant::from_micros(1));
        let second = requests
            .take_queued(usize::MAX, Instant::ZERO)
            .pop()
            .expect("the request is queued again");
        assert_eq!((first.attempt, second.attempt), (1, 2));
        for _ in 0..2 {
            let refusal = ForwardRefusal::NotLeader;
            assert_eq!(requests.refused(second.sequence, second.attempt, refusal), None);
        }
        let unknown = Some(RequestError::OutcomeUnknown);
        assert_eq!(requests.give_up(Ticket(1), None), unknown, "the first attempt may be applied");
    }

    caught_by!(RepeatedRejectionCounts, repeated_rejection_does_not_count_for_other_attempts());
}
