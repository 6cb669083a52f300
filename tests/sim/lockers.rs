//! Simulates clients that acquire locks. Their leases end with a connection, end with a process, or
//! are kept alive by the client.
//!
//! After each step of a node, the checks record what lock holders may rely on. This file decides
//! when a client releases a lock: by a request, by closing its connection, or by letting its lease
//! expire.

use bytes::Bytes;
use quorumd::base::{LeaseId, Span, Token};
use quorumd::replica::{Event, PromiseState};
use quorumd::state::{
    Acquire, Bind, Condition, Holder, Mode, NewLease, Operation, Outcome, QueueKind, QueueName,
    WaitPolicy,
};

use crate::cluster::{Cluster, SimEvent};
use crate::invariants::histories::Requested;
use crate::workload::{Purpose, read};

/// The state of a client that acquires locks.
#[derive(Debug, Default)]
pub struct Locker {
    session: Option<Session>,
    /// The lock, binding and time to live of the request in progress.
    wanted: Option<(Lock, Bind, Span)>,
}

#[derive(Clone, Debug)]
struct Session {
    lease: LeaseId,
    lock: Lock,
    token: Option<Token>,
    node: usize,
    bind: Bind,
    ttl: Span,
    /// True time at which the client releases the lock, in microseconds.
    until: u64,
}

/// A lock, semaphore, election or barrier, with the way in which it is acquired.
#[derive(Clone, Debug)]
struct Lock {
    queue: QueueName,
    slots: u32,
    mode: Mode,
}

/// Returns an exclusive lock, a lock that readers share, a semaphore, an election or a barrier.
fn lock(number: u64, reads: bool) -> Lock {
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

fn new_lease(client: usize, ttl: Span, bind: Bind) -> NewLease {
    let process = (bind == Bind::Process).then(|| format!("process of c{client}"));
    NewLease { ttl, bind, pid: None, uid: 7, info: String::new(), process }
}

fn enter(lock: &Lock, holder: Holder, wait_policy: WaitPolicy) -> Operation {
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
        let ttl = Span::from_millis(self.rng.between(1_000, 3_000));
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
        } else if bind == Bind::None
            && client.is_multiple_of(2)
            && self.oracle.truth.machine().format() >= 2
        {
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

    fn session_step(&mut self, client: usize, node: usize, session: Session) {
        let (now, lease) = (self.now, session.lease);
        if self.oracle.has_ended(lease) {
            self.locker(client).session = None;
            self.plan(1_000, SimEvent::Client(client));
            return;
        }
        if now >= session.until || self.workload.is_stopped {
            self.release_session(client, node, session);
            return;
        }
        if session.token.is_none() {
            self.locker(client).wanted = Some((session.lock.clone(), session.bind, session.ttl));
            let operation = enter(&session.lock, Holder::Existing(lease), WaitPolicy::Wait);
            self.numbered_submit(client, node, Purpose::Acquire, operation);
            return;
        }
        if session.bind != Bind::None {
            self.plan(session.until - now, SimEvent::Client(client));
            return;
        }
        if self.rng.chance(1, 5) {
            self.use_lease(client, node, &session);
            return;
        }
        self.workload.last_number += 1;
        let op = self.workload.last_number;
        let ticket = self.begin_request(client, node, op, Requested::Other, Purpose::Keepalive);
        self.log(|| format!("c{client} asks n{} {ticket:?}: keep {lease}", self.nodes[node].id));
        let deadline = self.deadline(node);
        self.handle(node, Event::Keepalive { ticket, lease, deadline });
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
        let is_bound = session.bind != Bind::None;
        if !is_bound && how == 0 && session.token.is_some() {
            // The client only stops its keepalives. Earlier promises stay valid until they expire.
            self.plan(1_000_000, SimEvent::Client(client));
            return;
        }
        self.oracle.holders.forget_promise(lease);
        let at = session.node;
        match (is_bound, session.token) {
            // The lease was created with the place, and ends with it.
            (true, Some(token)) if how == 0 && session.bind == Bind::Connection => {
                self.handle(at, Event::LeaveQueue { queue: session.lock.queue.clone(), token });
            }
            (true, Some(token)) if how >= 2 => {
                let queue = session.lock.queue.clone();
                // The second request removes the place only if it still waits.
                let operation = match how {
                    3 => Operation::Release { queue, token, by: None },
                    _ => Operation::CancelWait { queue, token },
                };
                if self.nodes[at].runs() {
                    self.numbered_submit(client, at, Purpose::Release, operation);
                }
                self.handle(at, Event::EndLeases(vec![lease]));
            }
            (true, _) => self.handle(at, Event::EndLeases(vec![lease])),
            (false, _) => {
                let operation = Operation::RevokeLeases { leases: vec![lease], by: None };
                self.numbered_submit(client, node, Purpose::Release, operation);
            }
        }
        if !self.workload.clients[client].waits {
            let think = self.rng.below(self.workload.think_max);
            self.plan(think, SimEvent::Client(client));
        }
    }

    /// Records the lease or the place that a client was granted.
    pub fn record_grant(&mut self, client: usize, node: usize, outcome: &Outcome) {
        let until = self.now + self.rng.between(200_000, 4_000_000);
        let locker = self.locker(client);
        let Some((lock, bind, ttl)) = locker.wanted.take() else { return };
        match *outcome {
            Outcome::Acquired { lease, token, .. } => match &mut locker.session {
                Some(session) => session.token = Some(token),
                None => {
                    let token = Some(token);
                    locker.session = Some(Session { lease, lock, token, node, bind, ttl, until });
                }
            },
            Outcome::Granted { lease, .. } => {
                let token = None;
                locker.session = Some(Session { lease, lock, token, node, bind, ttl, until });
            }
            _ => {}
        }
    }

    /// Ends the client's session if its keepalive was refused.
    pub fn kept_alive(&mut self, client: usize, outcome: &Outcome) {
        if let Outcome::Refused(_) = outcome {
            self.locker(client).session = None;
        }
    }

    /// Returns true if the process that the lease is bound to still runs on this host.
    pub fn process_lives(&self, node: usize, lease: LeaseId) -> bool {
        self.session_of(lease) == Some(node)
    }

    /// Returns the node at which a client holds this lease.
    pub fn session_of(&self, lease: LeaseId) -> Option<usize> {
        let lockers = self.workload.clients.iter().filter_map(|client| client.locker.as_ref());
        let mut sessions = lockers.filter_map(|locker| locker.session.as_ref());
        sessions.find(|session| session.lease == lease).map(|session| session.node)
    }

    /// Ends the sessions that are bound to connections of a node that is about to end. With the
    /// host, the sessions that are bound to its processes end too.
    pub fn end_sessions(&mut self, node: usize, with_host: bool) {
        for client in 0..self.workload.clients.len() {
            let Some(locker) = &mut self.workload.clients[client].locker else { continue };
            let is_lost = |session: &mut Session| {
                let hangs_on_it = match session.bind {
                    Bind::Connection => true,
                    Bind::Process => with_host,
                    Bind::Node | Bind::None | Bind::Restart => false,
                };
                hangs_on_it && session.node == node
            };
            if let Some(session) = locker.session.take_if(is_lost) {
                self.oracle.holders.forget_promise(session.lease);
                self.plan(50_000, SimEvent::Client(client));
            }
        }
    }

    /// Records what this node would promise to each lock holder now.
    pub fn record_promises(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let view = read(&process.view);
        let (clock, now) = (&self.nodes[node].clock, self.now);
        let local = clock.instant(now);
        for client in &self.workload.clients {
            let session = client.locker.as_ref().and_then(|locker| locker.session.as_ref());
            let Some(session) = session.filter(|s| s.bind == Bind::None || s.node == node) else {
                continue;
            };
            let Some(promise) = view.promises.promise(session.lease, local) else { continue };
            if promise.state == PromiseState::Lost {
                continue;
            }
            let until = clock.truth(local + promise.valid_for);
            self.oracle.holders.promised(now, session.lease, until);
            let Some(token) = session.token else { continue };
            let lock = &session.lock;
            let place = view.machine.place(&lock.queue, token);
            let holds = place.is_some_and(|it| it.ahead == 0 && it.lease == session.lease);
            if holds && lock.queue.kind != QueueKind::Barrier {
                let (holders, lease) = (&mut self.oracle.holders, session.lease);
                holders.held(now, (&lock.queue, lock.slots, lock.mode), lease, token);
            }
        }
    }
}
