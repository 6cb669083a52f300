//! Simulates clients that acquire locks. Their leases end with a connection, end with a process, or
//! are kept alive by the client.
//!
//! A reported validity is void only when its client releases the lock, closes its connection or
//! exits, or when somebody else sends `DELETE`, as `--now` does.
//! `lock_requests.rs` has the daemon's side.

use bytes::Bytes;
use quorumd_base::{LeaseId, Span, Token};
use quorumd_engine::replica::{Event, RequestEnd, Standing};
use quorumd_engine::state::{
    Acquire, Bind, Condition, Holder, Mode, NewLease, Operation, Outcome, QueueKind, QueueName,
    WaitPolicy,
};

use crate::cluster::{Cluster, SimEvent};
use crate::invariants::histories::Requested;
use crate::lock_requests::LockRequest;
use crate::run::Lean;
use crate::workload::Purpose;

/// The state of a client that acquires locks.
#[derive(Debug, Default)]
pub struct Locker {
    pub session: Option<Session>,
    /// The lock, binding and time to live of the request in progress.
    wanted: Option<(Lock, Bind, Span)>,
    /// The leases that the client's process has given up without ending them, each with its host.
    given_up: Vec<(LeaseId, usize)>,
}

/// A lease of a client, with the lock for which it is meant.
#[derive(Clone, Debug)]
pub struct Session {
    pub lease: LeaseId,
    pub lock: Lock,
    /// Set once the client was told that it holds.
    pub token: Option<Token>,
    pub request: Option<LockRequest>,
    /// True if the request for the lock has created the lease.
    pub is_own: bool,
    pub node: usize,
    pub bind: Bind,
    pub ttl: Span,
    /// True time at which the client releases the lock, in microseconds.
    pub until: u64,
}

/// A lock, semaphore, election or barrier, with the way in which it is acquired.
#[derive(Clone, Debug)]
pub struct Lock {
    pub queue: QueueName,
    pub slots: u32,
    pub mode: Mode,
}

/// Returns an exclusive lock, a lock that readers share, a semaphore, an election or a barrier.
pub fn lock(number: u64, reads: bool) -> Lock {
    let (kind, name, slots, shared) = match number {
        0 => (QueueKind::Lock, "l0", 1, false),
        1 => (QueueKind::Lock, "l1", 1, reads),
        2 => (QueueKind::Lock, "s0", 2, false),
        3 => (QueueKind::Election, "e0", 1, false),
        _ => (QueueKind::Barrier, "b0", 2, false),
    };
    let mode = if shared { Mode::Shared } else { Mode::Exclusive };
    Lock { queue: QueueName { kind, name: Bytes::from(name) }, slots, mode }
}

pub fn new_lease(client: usize, ttl: Span, bind: Bind) -> NewLease {
    let process = (bind == Bind::Process).then(|| format!("process of c{client}"));
    NewLease { ttl, bind, pid: None, uid: 7, info: String::new(), process }
}

pub fn enter(lock: &Lock, holder: Holder, wait_policy: WaitPolicy) -> Operation {
    Operation::Acquire(Acquire {
        queue: lock.queue.clone(),
        holder,
        slots: lock.slots,
        mode: lock.mode,
        value: Bytes::new(),
        wait_policy,
    })
}

impl Cluster {
    fn locker(&mut self, client: usize) -> &mut Locker {
        self.workload.clients[client].locker.as_mut().expect("this caller locks")
    }

    pub(crate) fn session(&self, client: usize) -> Option<&Session> {
        self.workload.clients[client].locker.as_ref()?.session.as_ref()
    }

    pub(crate) fn session_mut(&mut self, client: usize) -> &mut Session {
        self.locker(client).session.as_mut().expect("this client has a lease")
    }

    /// Returns the longest time to live in milliseconds. Leases must outlast several leaders to
    /// show that elections do not restart their count.
    fn ttl_max(&self) -> u64 {
        if self.plan.lean == Lean::Damage { 9_000 } else { 3_000 }
    }

    /// Runs the next step of a client that acquires locks.
    pub fn locker_step(&mut self, client: usize) {
        let Some(node) = self.any_running() else {
            self.plan(100_000, SimEvent::Client(client));
            return;
        };
        if let Some(session) = self.locker(client).session.clone() {
            self.session_step(client, node, session);
            return;
        }
        if self.workload.is_stopped {
            return;
        }
        let lock = lock(self.rng.below(self.workload.locks), self.rng.chance(2, 3));
        let ttl = Span::from_millis(self.rng.between(1_000, self.ttl_max()));
        let bind = match self.rng.below(6) {
            0..=2 => Bind::Connection,
            3 => Bind::None,
            _ => Bind::Process,
        };
        self.locker(client).wanted = Some((lock.clone(), bind, ttl));
        let lease = new_lease(client, ttl, bind);
        let (purpose, operation) = if bind == Bind::Connection {
            let wait = if self.rng.chance(1, 4) { WaitPolicy::Try } else { WaitPolicy::Wait };
            (Purpose::Acquire, enter(&lock, Holder::New(lease), wait))
        } else if bind == Bind::None && client.is_multiple_of(2) {
            let id = LeaseId(u64::MAX - self.workload.last_number);
            (Purpose::Grant, Operation::GrantChosenLease { id, lease })
        } else {
            (Purpose::Grant, Operation::GrantLease(lease))
        };
        self.numbered_submit(client, node, purpose, operation);
    }

    fn numbered_submit(
        &mut self,
        client: usize,
        node: usize,
        purpose: Purpose,
        operation: Operation,
    ) {
        self.workload.last_number += 1;
        let op = self.workload.last_number;
        self.submit(client, node, (op, Requested::Other, purpose), operation, None);
    }

    fn session_step(&mut self, client: usize, any: usize, session: Session) {
        let (now, lease) = (self.now, session.lease);
        if now >= session.until || self.workload.is_stopped {
            return self.release_session(client, any, session);
        }
        self.locker(client).wanted = None;
        let node = if session.bind == Bind::None { any } else { session.node };
        let standing = session.request.as_ref().and_then(|request| self.standing(request));
        match session.request {
            None if session.token.is_none() && self.nodes[node].runs() => {
                let operation = enter(&session.lock, Holder::Existing(lease), WaitPolicy::Wait);
                return self.numbered_submit(client, node, Purpose::Acquire, operation);
            }
            Some(LockRequest { node, waiter, .. }) if standing == Some(Standing::TimedOut) => {
                let operation = Operation::CancelWait { queue: waiter.queue, token: waiter.token };
                return self.numbered_submit(client, node, Purpose::Cancel, operation);
            }
            Some(LockRequest { node, waiter, .. })
                if standing == Some(Standing::NeedsNewToken) && session.token.is_none() =>
            {
                self.workload.requeued += 1;
                return self.numbered_submit(client, node, Purpose::Acquire, waiter.requeue());
            }
            // The client loses patience, most of all with a daemon that does not respond.
            Some(_)
                if !session.is_own
                    && self.rng.chance(1, if standing.is_some() { 8 } else { 2 }) =>
            {
                let request = self.session_mut(client).request.take();
                self.end_lock_request(request, RequestEnd::CallerLeft);
            }
            _ if session.token.is_some() && self.rng.chance(1, 40) => {
                return self.force_takeover(client, any, &session);
            }
            _ => {}
        }
        if session.bind != Bind::None {
            let pause = self.rng.between(20_000, 400_000);
            return self.plan(pause.min(session.until - now), SimEvent::Client(client));
        }
        if self.rng.chance(1, 5) {
            return self.use_lease(client, node, &session);
        }
        self.workload.last_number += 1;
        let op = self.workload.last_number;
        let purpose = Purpose::Keepalive(lease);
        let ticket = self.begin_request(client, node, op, Requested::Other, purpose);
        self.log(|| format!("c{client} asks n{} {ticket:?}: keep {lease}", self.nodes[node].id));
        let deadline = self.deadline(node);
        self.oracle.lease_ends.renewed(lease);
        self.handle(node, Event::Keepalive { ticket, lease, deadline });
    }

    /// Somebody else ends the client's lock or its lease with `--now`. The client goes on.
    fn force_takeover(&mut self, client: usize, node: usize, session: &Session) {
        self.oracle.holders.forced(session.lease);
        let (queue, by) = (session.lock.queue.clone(), Some(0));
        let operation = match session.token.filter(|_| self.rng.chance(1, 2)) {
            Some(token) => Operation::Release { queue, token, by },
            None => Operation::RevokeLeases { leases: vec![session.lease], by },
        };
        self.numbered_submit(client, node, Purpose::Release, operation);
    }

    /// Ends a session without releasing anything. What was reported about its lease stays valid.
    pub(crate) fn give_up_session(&mut self, client: usize) {
        let locker = self.locker(client);
        if let Some(session) = locker.session.take() {
            locker.given_up.push((session.lease, session.node));
            self.oracle.lease_ends.renewed(session.lease);
        }
    }

    /// Proclaims a new value in an election, or writes a key under the lease.
    fn use_lease(&mut self, client: usize, node: usize, session: &Session) {
        let value = Bytes::from(format!("v{}", self.workload.last_number));
        let name = session.lock.queue.name.clone();
        let operation = match (session.lock.queue.kind, session.token) {
            (QueueKind::Election, Some(token)) => Operation::Proclaim { name, token, value },
            _ => Operation::Put {
                key: Bytes::from(format!("a{client}")),
                value,
                lease: Some(session.lease),
                condition: Condition::None,
            },
        };
        self.numbered_submit(client, node, Purpose::Release, operation);
    }

    fn release_session(&mut self, client: usize, node: usize, session: Session) {
        self.locker(client).session = None;
        let (lease, how) = (session.lease, self.rng.below(4));
        self.log(|| format!("c{client} releases {lease}, variant {how}"));
        self.oracle.lease_ends.renewed(lease);
        let is_bound = session.bind != Bind::None;
        // Otherwise the client only stops its keepalives, and what was reported stays valid.
        if is_bound || how != 0 {
            self.oracle.holders.forget_promise(lease);
        }
        if let Some(token) = session.token.filter(|_| is_bound && how >= 2)
            && self.nodes[session.node].runs()
        {
            let queue = session.lock.queue.clone();
            let operation = Operation::Release { queue, token, by: None };
            self.numbered_submit(client, session.node, Purpose::Release, operation);
        }
        self.end_lock_request(session.request, RequestEnd::CallerLeft);
        match session.bind {
            Bind::Process => self.handle(session.node, Event::EndLeases(vec![lease])),
            Bind::None if how != 0 => {
                let operation = Operation::RevokeLeases { leases: vec![lease], by: Some(0) };
                self.numbered_submit(client, node, Purpose::Release, operation);
            }
            _ => {}
        }
        if !self.workload.clients[client].waits {
            let think = self.rng.below(self.workload.think_max);
            self.plan(think, SimEvent::Client(client));
        }
    }

    /// Records the lease or the queue entry that a client was granted.
    pub fn record_grant(&mut self, client: usize, node: usize, outcome: &Outcome) {
        let until = self.now + self.rng.between(200_000, 1_333 * self.ttl_max());
        let locker = self.locker(client);
        let is_own = matches!(outcome, Outcome::Acquired { .. });
        let session = match (locker.wanted.take(), outcome) {
            (
                Some((lock, bind, ttl)),
                &(Outcome::Acquired { lease, .. } | Outcome::Granted { lease, .. }),
            ) => {
                let (token, request) = (None, None);
                Some(Session { lease, lock, token, request, is_own, node, bind, ttl, until })
            }
            (_, Outcome::Acquired { .. }) => locker.session.take(),
            _ => None,
        };
        let Some(mut session) = session else { return };
        if let Outcome::Acquired { token, .. } = *outcome {
            self.begin_lock_request(&mut session, (node, token), outcome);
        }
        self.locker(client).session = Some(session);
    }

    /// Ends the client's session if its keepalive was refused.
    pub fn kept_alive(&mut self, client: usize, outcome: &Outcome) {
        if let Outcome::Refused(_) = outcome
            && let Some(session) = self.locker(client).session.take()
        {
            self.end_lock_request(session.request, RequestEnd::CallerLeft);
        }
    }

    /// Returns true if the process that the lease is bound to still runs on this host.
    pub fn process_lives(&self, node: usize, lease: LeaseId) -> bool {
        let mut lockers = self.workload.clients.iter().filter_map(|client| client.locker.as_ref());
        self.session_of(lease) == Some(node)
            || lockers.any(|it| it.given_up.contains(&(lease, node)))
    }

    /// Returns the node at which a client holds this lease.
    pub fn session_of(&self, lease: LeaseId) -> Option<usize> {
        let lockers = self.workload.clients.iter().filter_map(|client| client.locker.as_ref());
        let mut sessions = lockers.filter_map(|locker| locker.session.as_ref());
        sessions.find(|session| session.lease == lease).map(|session| session.node)
    }

    /// Ends the requests of a daemon that shuts down. Some clients close their connections first,
    /// and the others still work when the daemon closes them.
    pub fn drain_lock_requests(&mut self, node: usize) {
        for client in 0..self.workload.clients.len() {
            let request = self.session(client).and_then(|session| session.request.as_ref());
            if request.is_none_or(|request| request.node != node) {
                continue;
            }
            let session = self.session_mut(client);
            let (request, lease, is_own) = (session.request.take(), session.lease, session.is_own);
            let closes = is_own && self.rng.chance(1, 2);
            if closes {
                self.oracle.holders.forget_promise(lease);
            }
            let end = if closes { RequestEnd::CallerLeft } else { RequestEnd::ByDaemon };
            self.end_lock_request(request, end);
            if is_own {
                self.give_up_session(client);
            }
        }
    }

    /// Ends the requests of a daemon that is about to end. Its clients go on relying on what it has
    /// reported, unless they end with their host.
    pub fn end_sessions(&mut self, node: usize, with_host: bool) {
        self.workload.guards.remove(&node);
        for client in 0..self.workload.clients.len() {
            let Some(locker) = &mut self.workload.clients[client].locker else { continue };
            if let Some(session) = &mut locker.session {
                session.request.take_if(|request| request.node == node);
                let is_lost = session.bind == Bind::Connection
                    || (session.bind == Bind::Process && with_host);
                if is_lost && session.node == node {
                    self.give_up_session(client);
                }
            }
            let given_up = &mut self.locker(client).given_up;
            let exited = given_up.extract_if(.., |&mut (_, host)| with_host && host == node);
            for (lease, _) in exited.collect::<Vec<_>>() {
                self.oracle.holders.forget_promise(lease);
            }
        }
    }
}
