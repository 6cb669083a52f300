//! Decides which requests a leader appends, and holds keepalives until they are confirmed.
//!
//! Limits are checked here, before an entry exists. Applying must not depend on a limit of one
//! node, because nodes with different limits would then have different states. A request that is in
//! the log but not yet applied is not appended again, however often it is sent. One that was
//! already applied is dropped by `state/`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{
    Instant, LeaseId, NodeId, Priority, ReadContext, RequestId, WallMillis, mutant,
};

use super::attachments::Attachments;
use super::backlog::{Backlog, skips_backlog};
use super::capacity::{Demand, InFlight};
use super::group_commit::{Group, patience};
use super::reservations::{Origin, PREFIX, Reservations};
use crate::raft::Urgency;
use crate::replica::Now;
use crate::replica::log_clock::LogClock;
use crate::replica::members::routine::urgency;
use crate::state::{Command, Operation, RevisionEvents, StateMachine};
use crate::wire::{ForwardRefusal, ForwardedCommand, KeepaliveRequest, decode_command};

/// Requests and keepalives that a leader is processing in its term.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    in_flight: InFlight,
    /// Filled only while there are reservations.
    attachments: Attachments,
    /// The commands of the next append.
    accepted: Vec<Accepted>,
    backlog: Backlog,
    last_group: Option<Group>,
    keepalives: Vec<ReceivedKeepalive>,
    awaiting_confirmation: BTreeMap<ReadContext, Vec<ReceivedKeepalive>>,
    /// The reservations in the applied state; `None` if they may have changed since they were read.
    reservations: Option<Reservations>,
    clock: LogClock,
}

/// A request that has passed the checks, and is not in the log yet.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) request: RequestId,
    pub(crate) attempt: u32,
    pub(crate) command: Bytes,
    pub(crate) urgency: Urgency,
    /// Until when the request may wait for another one to share its append (`group_commit.rs`).
    pub(crate) waits_until: Option<Instant>,
}

impl Accepted {
    pub(super) fn bytes(&self) -> u64 {
        self.command.len() as u64
    }
}

/// A keepalive with its sender and its time of arrival.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedKeepalive {
    pub(crate) from: NodeId,
    pub(crate) at: Instant,
    pub(crate) request: KeepaliveRequest,
    /// The children that the leader has added to `request.except`.
    pub(crate) unknown: Vec<LeaseId>,
}

/// Conditions on this node that may make the leader refuse new entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pressure {
    pub(crate) disk_full: bool,
    /// True if the free space is below the reserve.
    pub(crate) disk_low: bool,
    pub(crate) log_full: bool,
    /// The time of the last poll.
    pub(crate) now: Instant,
    pub(crate) store_bytes_max: u64,
}

/// The result of the permission check.
enum Verdict {
    Allowed,
    Forbidden,
    /// The request counts as lost. Its node sends it again, and at last reports an unknown outcome.
    Ignored,
}

impl Admission {
    /// Checks a forwarded command. An accepted command waits to be appended.
    pub(crate) fn offer(
        &mut self,
        origin: Origin<'_>,
        forwarded: &ForwardedCommand,
        machine: &StateMachine,
        pressure: Pressure,
    ) -> Result<(), ForwardRefusal> {
        let command = decode_command(&forwarded.command).map_err(|_| ForwardRefusal::Malformed)?;
        if command.request.node != origin.node || command.request.sequence != forwarded.sequence {
            return Err(ForwardRefusal::Malformed);
        }

        // A member that lags sends its request until it has applied the entry. Another entry would
        // only make the log longer, and the member lag more.
        let is_finished = machine.is_finished(command.request);
        mutant!(AppliedRequestAppended, let is_finished = false);
        if is_finished || self.in_flight.contains(&command.request) {
            return Ok(());
        }

        let origin = origin.or_agent(command.agent);
        match self.verdict(origin, &command, machine) {
            Verdict::Allowed => {}
            Verdict::Forbidden => return Err(ForwardRefusal::Forbidden),
            Verdict::Ignored => return Ok(()),
        }

        let demand = self.check(origin, &command, forwarded.priority, machine, pressure)?;

        let request = command.request;
        let accepted = Accepted {
            request,
            attempt: forwarded.attempt,
            command: forwarded.command.clone(),
            urgency: urgency(&command.operation),
            waits_until: patience(&command.operation, machine).map(|it| pressure.now + it),
        };
        // Locks and leases must not wait behind bulk writes (`backlog.rs`).
        if !demand.adds_data() && skips_backlog(forwarded, &command.operation) {
            self.accepted.push(accepted);
        } else if self.backlog.is_full() {
            return Err(ForwardRefusal::Overloaded);
        } else if let Some(passed) = self.backlog.pass_or_queue(accepted) {
            self.accepted.push(passed);
        }
        self.in_flight.insert(request, demand);
        if !self.reservations(machine).is_empty() {
            self.attachments.insert(request, &command.operation);
        }
        Ok(())
    }

    /// Checks the permissions of a command. A retry needs them too, because its idempotency key may
    /// be forgotten before the entry is applied.
    fn verdict(
        &mut self,
        origin: Origin<'_>,
        command: &Command,
        machine: &StateMachine,
    ) -> Verdict {
        let Command { operation, idempotency, .. } = command;
        let reservations = self.reservations.get_or_insert_with(|| Reservations::read(machine));

        if !reservations.allow(origin, operation, machine) {
            // To refuse a retry would claim that the write was not applied, although it was.
            let is_retry =
                idempotency.as_ref().is_some_and(|key| machine.idempotent_outcome(key).is_some());
            return if is_retry { Verdict::Ignored } else { Verdict::Forbidden };
        }
        if self.attachments.may_forbid(origin, operation, reservations, machine) {
            return Verdict::Ignored;
        }
        Verdict::Allowed
    }

    /// Returns what the command can add to the state, or why it is refused.
    fn check(
        &mut self,
        origin: Origin<'_>,
        command: &Command,
        priority: Priority,
        machine: &StateMachine,
        pressure: Pressure,
    ) -> Result<Demand, ForwardRefusal> {
        if pressure.disk_full {
            return Err(ForwardRefusal::DiskFull);
        }
        if pressure.log_full && !matches!(command.operation, Operation::ExpireLeases { .. }) {
            return Err(ForwardRefusal::Overloaded);
        }

        let idempotency = command.idempotency.as_ref();
        if idempotency.is_some_and(|key| machine.idempotent_outcome(key).is_some()) {
            // The entry will change nothing and repeat the former outcome. A refusal would claim
            // that the write was not applied, although it was.
            return Ok(Demand::default());
        }

        // The disk's reserve is there for coordination, and for what frees space.
        let demand = Demand::of(origin.node, &command.operation, machine);
        let is_restore = matches!(command.operation, Operation::RestoreKeys { .. });
        if pressure.disk_low && (demand.adds_data() || is_restore) {
            return Err(ForwardRefusal::DiskFull);
        }
        mutant!(
            ReserveRefusesExpiry,
            if pressure.disk_low {
                return Err(ForwardRefusal::DiskFull);
            }
        );

        let now = self.clock.steady(machine.wall(), pressure.now);
        // A backup replaces the current keys, so each of the two has the whole quota. It gets an
        // eighth more, because the last writes to a full store have exceeded the quota.
        if is_restore && machine.staged_bytes(now) / 9 * 8 >= pressure.store_bytes_max {
            return Err(ForwardRefusal::Quota);
        }
        let quota = pressure.store_bytes_max;
        self.in_flight.check_room(&command.operation, &demand, priority, machine, quota)?;
        if idempotency.is_some_and(|key| !machine.has_room_for(key, priority, now)) {
            return Err(ForwardRefusal::IdempotencyKeys);
        }
        Ok(demand)
    }

    /// Returns the reservations in force.
    pub(crate) fn reservations(&mut self, machine: &StateMachine) -> &Reservations {
        self.reservations.get_or_insert_with(|| Reservations::read(machine))
    }

    /// Forgets the reservations that were read if one of them changed.
    pub(crate) fn keys_changed(&mut self, events: &RevisionEvents) {
        if events.events.iter().any(|event| event.record.key.starts_with(PREFIX)) {
            self.reservations = None;
        }
    }

    /// Returns the time on the clock of the log. `newest` is the newest stamp in the log.
    pub(crate) fn log_time(&mut self, newest: WallMillis, now: Now) -> WallMillis {
        self.clock.read(newest, now)
    }

    /// Adds the waiting writes to the next append, as far as the log has room for them.
    pub(crate) fn release_backlog(&mut self, uncommitted_bytes: u64, now: Instant) {
        let accepted_bytes: u64 = self.accepted.iter().map(Accepted::bytes).sum();
        self.backlog.set_uncommitted(uncommitted_bytes + accepted_bytes, now);
        while let Some(write) = self.backlog.take_next() {
            self.accepted.push(write);
        }
    }

    /// Returns true if accepted commands wait to be appended.
    pub(crate) fn has_accepted(&self) -> bool {
        !self.accepted.is_empty()
    }

    /// Returns the accepted commands that are not appended yet, in order.
    pub(crate) fn accepted(&self) -> &[Accepted] {
        &self.accepted
    }

    /// Moves a request ahead of all other commands. Returns false if it is not accepted yet.
    pub(crate) fn put_first(&mut self, request: RequestId) -> bool {
        let found = self.accepted.iter().position(|accepted| accepted.request == request);
        found.inspect(|&position| self.accepted[..=position].rotate_right(1)).is_some()
    }

    /// Returns the commands that were appended last in this term.
    pub(crate) fn last_group(&self) -> Option<Group> {
        self.last_group
    }

    /// Notes that so many of the accepted commands are in the log now.
    pub(crate) fn appended(&mut self, entries: usize, now: Instant) {
        self.last_group = Some(Group { entries, at: now });
        self.accepted.drain(..entries);
    }

    /// Removes the accepted commands and the backlog, because they cannot be appended. The caller
    /// informs their senders.
    pub(crate) fn reject_accepted(&mut self) -> Vec<Accepted> {
        let mut rejected = std::mem::take(&mut self.accepted);
        rejected.extend(self.backlog.take_all());
        for accepted in &rejected {
            self.in_flight.remove(&accepted.request);
            self.attachments.remove(&accepted.request);
        }
        rejected
    }

    /// Notes that the entry of this request was applied.
    pub(crate) fn applied(&mut self, request: &RequestId) {
        self.in_flight.remove(request);
        self.attachments.remove(request);
    }

    /// Queues a keepalive.
    pub(crate) fn keepalive(&mut self, received: ReceivedKeepalive) {
        self.keepalives.push(received);
    }

    /// Returns true if keepalives wait for a confirmation that has not been requested yet.
    pub(crate) fn has_keepalives(&self) -> bool {
        !self.keepalives.is_empty()
    }

    /// Makes the queued keepalives wait for the quorum's confirmation of `context`.
    pub(crate) fn await_confirmation(&mut self, context: ReadContext) {
        self.awaiting_confirmation.insert(context, std::mem::take(&mut self.keepalives));
    }

    /// Returns the keepalives that wait for the confirmation of a quorum.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = &KeepaliveRequest> + Clone {
        self.awaiting_confirmation.values().flatten().map(|received| &received.request)
    }

    /// Removes and returns the keepalives that waited for `context`, whether the quorum has
    /// confirmed it or not.
    pub(crate) fn take_keepalives(&mut self, context: ReadContext) -> Vec<ReceivedKeepalive> {
        self.awaiting_confirmation.remove(&context).unwrap_or_default()
    }

    /// Forgets everything, because this node no longer leads. The senders send their requests
    /// again.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}
