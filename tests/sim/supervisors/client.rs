//! Simulates the client of a supervisor: it gets a lease, enters the queue, and renews the lease.

use std::time::Duration;

use quorumd_base::{LeaseId, Priority, Span, Token};
use quorumd_client::{BootInstant, Condition, HexId, HoldState, Loss, Place, StopCause};
use quorumd_engine::replica::{self, Reporting, RequestError, Standing, Submitter, Ticket, Waiter};
use quorumd_engine::state::{Acquire, QueueEntry, QueueKind, QueueName};
use quorumd_engine::state::{Bind, Holder, Mode, NewLease, Operation, Outcome, WaitPolicy};
use quorumd_supervisor::Event;
use quorumd_supervisor::policy::QueueEntries;

use super::Role;
use crate::cluster::{Cluster, SimEvent};
use crate::lockers::{Lock, enter};
use crate::workload::read;

/// The default timeout of the API.
const TIMEOUT: Span = Span::from_secs(5);

/// What a supervisor knows about its lease and its queue entry.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// The description of the lease, which has the priority.
    pub(super) info: String,
    pub(super) wants_lock: bool,
    pub(super) lease: Option<LeaseId>,
    pub(super) token: Option<Token>,
    /// The last token that the daemon has found too low for a new holder.
    low_token: Option<Token>,
    /// True once the daemon has seen that the turn of the queue entry has come.
    is_first: bool,
    /// True once a renewal has confirmed that.
    pub(super) is_held: bool,
    /// Set by each renewal.
    pub(super) was_renewed: bool,
    pub(super) valid_until: BootInstant,
}

#[derive(Debug)]
pub(super) struct Request {
    node: usize,
    role: Role,
    is_keepalive: bool,
    was_first: bool,
}

enum Call {
    Keepalive(LeaseId),
    Submit(Operation),
}

impl Cluster {
    /// Only an election can be unmanaged.
    pub(super) fn work_lock(&self, name: &'static str) -> Lock {
        let kind =
            if self.supervisors.markers.is_empty() { QueueKind::Lock } else { QueueKind::Election };
        Lock { queue: QueueName { kind, name: name.into() }, slots: 1, mode: Mode::Exclusive }
    }

    /// Returns the queue as the daemon of a host knows it, and the lease of that host.
    pub(super) fn queue_entries(&self, node: usize) -> Option<(QueueEntries, HexId)> {
        let own = self.supervisors.hosts[&node].client.lease?;
        if self.nodes[node].state.may_differ {
            return None;
        }

        let view = read(&self.nodes[node].process.as_ref()?.view);
        let place = |entry: &QueueEntry| {
            let mut place = Place::new(entry.token.get(), HexId(entry.lease.get()));
            let lease = view.machine.lease(entry.lease);
            place.set_info(lease.map(|it| it.info.clone()).unwrap_or_default());
            place
        };
        let lock = self.work_lock(self.supervisors.hosts[&node].service.name);
        let queue = view.machine.listed_queue(&lock.queue)?;
        let holders = queue.holders.iter().map(place).collect();
        let waiters = queue.waiters.iter().map(place).collect();
        Some((QueueEntries { slots: queue.slots as usize, holders, waiters }, HexId(own.get())))
    }

    /// Returns the waiting request of a host, and what the code of its daemon says about it.
    fn waiting_request(&self, node: usize) -> Option<(Waiter, Standing)> {
        let host = &self.supervisors.hosts[&node];
        let Lock { queue, mode, .. } = self.work_lock(host.service.name);
        let (lease, token) = (host.client.lease?, host.client.token?);
        let waiter =
            Waiter { queue, lease, mode, token, deadline: None, reporting: Reporting::Once };

        let view = read(&self.nodes[node].process.as_ref()?.view);
        let standing = waiter.standing(&view, self.nodes[node].clock.instant(self.now));
        Some((waiter, standing))
    }

    /// Sends the next request at once if the turn of a host has come. A renewal must confirm the
    /// lock, and a token from before a rise must be replaced first.
    pub(super) fn notice_turn(&mut self, node: usize) {
        let Some((waiter, standing)) = self.waiting_request(node) else { return };
        let now = self.now;
        let host = self.host(node);
        let is_new = match standing {
            Standing::Held(_) | Standing::NeedsRenewal => {
                !std::mem::replace(&mut host.client.is_first, true)
            }
            Standing::NeedsNewToken => {
                host.client.low_token.replace(waiter.token) != Some(waiter.token)
            }
            _ => false,
        };
        if is_new {
            host.supervisor.renew_at = Some(now);
        }
    }

    /// Requests a lease, then the lock, and from then on renews the lease.
    pub(super) fn send_next_request(&mut self, node: usize, role: Role) {
        let host = &self.supervisors.hosts[&node];
        if self.now < host.unheard_until {
            return;
        }

        let Some(lease) = host.client.lease else {
            let ttl = Span::from_duration(host.service.ttl);
            let info = host.client.info.clone();
            let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: 7, info, process: None };
            return self.request(node, role, Call::Submit(Operation::GrantLease(lease)));
        };
        if host.client.wants_lock && host.client.token.is_none() {
            let lock = self.work_lock(host.service.name);
            let mut acquire = enter(&lock, Holder::Existing(lease), WaitPolicy::Wait);
            if let Operation::Acquire(Acquire { value, .. }) = &mut acquire
                && host.service.has_address
            {
                *value = host.service.claim().to_value("host").into();
            }
            self.request(node, role, Call::Submit(acquire));
        } else if let Some((waiter, Standing::NeedsNewToken)) = self.waiting_request(node) {
            self.request(node, role, Call::Submit(waiter.requeue()));
        }
        self.request(node, role, Call::Keepalive(lease));
    }

    /// Revokes the lease of a host once. If that fails, the lease expires.
    pub(super) fn revoke_work_lease(&mut self, node: usize, role: Role, cause: Option<StopCause>) {
        let Some(lease) = self.host(node).client.lease else { return };
        if self.nodes[node].process.is_none() {
            return;
        }

        let revoke = match cause {
            Some(StopCause { text, has_failed }) => {
                Operation::RevokeWithCause { lease, by: 7, cause: text, has_failed }
            }
            None => Operation::RevokeLeases { leases: vec![lease], by: Some(7) },
        };
        self.request(node, role, Call::Submit(revoke));
    }

    /// Makes sure that no response about an earlier lease is taken for one about the next.
    pub(super) fn forget_requests(&mut self, node: usize) {
        self.supervisors.requests.retain(|_, request| request.node != node);
    }

    fn request(&mut self, node: usize, role: Role, call: Call) {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.waiting.insert(ticket);

        let is_keepalive = matches!(call, Call::Keepalive(_));
        let was_first = self.host(node).client.is_first;
        self.supervisors.requests.insert(ticket, Request { node, role, is_keepalive, was_first });

        let deadline = match self.plan.is_quiet() {
            true => self.nodes[node].clock.instant(self.now) + TIMEOUT,
            false => self.deadline(node),
        };
        let event = match call {
            Call::Keepalive(lease) => replica::Event::Keepalive { ticket, lease, deadline },
            Call::Submit(operation) => replica::Event::Submit {
                ticket,
                operation,
                submitter: Submitter::default(),
                priority: Priority::Supervisor,
                deadline,
            },
        };
        self.handle(node, event);
    }

    /// Returns the lease deadline of a host, as a local read finds it.
    fn read_lease_deadline(&self, node: usize) -> BootInstant {
        let view = read(&self.nodes[node].process.as_ref().expect("it has responded").view);
        let now = self.nodes[node].clock.instant(self.now);
        let lease = self.supervisors.hosts[&node].client.lease;
        let lease_deadline = lease.and_then(|lease| view.deadlines.lease_deadline(lease, now));
        let valid_for = lease_deadline
            .map_or(Duration::ZERO, |lease_deadline| lease_deadline.valid_for.as_duration());
        self.boottime(node).plus_validity(valid_for)
    }

    /// Passes a response to the supervisor or guard that waits for it, if there is one.
    pub(crate) fn respond_to_supervisor(
        &mut self,
        node: usize,
        ticket: Ticket,
        result: &Result<Outcome, RequestError>,
    ) {
        let Some(request) = self.supervisors.requests.remove(&ticket) else { return };
        let valid_until = self.read_lease_deadline(node);
        let client = &mut self.host(node).client;

        let mut state = None;
        match *result {
            Ok(Outcome::Granted { lease, .. }) => client.lease = client.lease.or(Some(lease)),
            Ok(Outcome::Acquired { token, .. }) => client.token = client.token.max(Some(token)),
            Ok(Outcome::Done { .. }) if request.is_keepalive => {
                client.is_held |= request.was_first;
                client.was_renewed = true;
                client.valid_until = client.valid_until.max(valid_until);
                state = Some(HoldState { condition: Condition::Held, valid_until });
            }
            Ok(Outcome::Refused(_)) if client.is_held => {
                let condition = Condition::Lost(Loss::Reported { reason: String::new() });
                state = Some(HoldState { condition, valid_until: BootInstant::default() });
            }
            // A waiter gets a new lease.
            Ok(Outcome::Refused(_)) => {
                let Client { info, wants_lock, .. } = std::mem::take(client);
                *client = Client { info, wants_lock, ..Client::default() };
                self.forget_requests(node);
            }
            _ => {}
        }

        let host = self.host(node);
        if host.has_work() {
            host.process(request.role).inbox.extend(state.map(Event::Lease));
        }
        self.plan(0, SimEvent::Supervise(node));
    }
}
