//! Simulates the requests with which clients wait for locks and hold them. The daemon's own code
//! decides what each request reports (`Waiter`) and what its end cleans up (`Guards`).

use quorumd_base::{Span, Token, limits};
use quorumd_engine::replica::{
    Creates, Event, Guarded, Loss, Reporting, RequestEnd, RequestError, Standing, Waiter,
};
use quorumd_engine::state::{Bind, Outcome, QueueKind};

use crate::cluster::{Cluster, SimEvent};
use crate::lockers::Session;
use crate::workload::read;

/// An open request for a lock.
#[derive(Clone, Debug)]
pub struct LockRequest {
    pub node: usize,
    pub waiter: Waiter,
    guarded: Option<Guarded>,
}

impl Cluster {
    /// Opens the request of a client whose entry is in the queue now.
    pub(crate) fn begin_lock_request(
        &mut self,
        session: &mut Session,
        (node, token): (usize, Token),
        outcome: &Outcome,
    ) {
        let host = &self.nodes[node];
        let view = read(&host.process.as_ref().expect("it has just responded").view);
        let queue = session.lock.queue.clone();
        // A request that is open already has asked for a new token.
        let requeued = session.request.take();
        let creates = match &requeued {
            _ if session.is_own => Creates::Lease,
            Some(request) => Creates::of(&request.waiter.requeue()),
            None => Creates::Waiter(queue.clone()),
        };
        let guarded = creates.guarded(outcome, &view);
        if let Some(guarded) = &guarded {
            self.workload.guards.entry(node).or_default().begin(guarded.clone());
        }
        let wait = Span::from_millis(self.rng.between(50, 2_000));
        let deadline = self.rng.chance(1, 4).then(|| host.clock.instant(self.now) + wait);
        let is_stream = session.bind == Bind::Connection;
        let reporting = if is_stream { Reporting::Stream } else { Reporting::Once };
        let (lease, mode) = (session.lease, session.lock.mode);
        let waiter = Waiter { queue, lease, mode, token, deadline, reporting };
        session.request = Some(LockRequest { node, waiter, guarded });

        drop(view);
        // The new guard replaces the old one, which ends nothing.
        let end = if session.is_own { RequestEnd::ByDaemon } else { RequestEnd::HandedOver };
        self.end_lock_request(requeued, end);
    }

    /// Ends a client's request, if it has one. A stopped daemon notices that when it continues.
    pub(crate) fn end_lock_request(&mut self, request: Option<LockRequest>, end: RequestEnd) {
        let Some(LockRequest { node, guarded: Some(guarded), .. }) = request else { return };
        if let Some(event) = self.workload.guards.entry(node).or_default().end(guarded, end) {
            self.log(|| format!("n{}: a request ends, {end:?}: {event:?}", self.nodes[node].id));
            self.handle(node, event);
        }
    }

    /// Returns where a request stands in the view of its node, if that node runs.
    pub(crate) fn standing(&self, request: &LockRequest) -> Option<Standing> {
        let host = &self.nodes[request.node];
        let process = host.process.as_ref().filter(|_| host.runs() && !host.state.may_differ)?;
        Some(request.waiter.standing(&read(&process.view), host.clock.instant(self.now)))
    }

    /// Lets the requests of a node tell their clients what has changed.
    pub(crate) fn report_to_lockers(&mut self, node: usize) {
        for client in 0..self.workload.clients.len() {
            let request = self.session(client).and_then(|session| session.request.as_ref());
            let Some(request) = request.filter(|request| request.node == node) else { continue };
            match self.standing(request) {
                Some(Standing::Held(_)) => self.report_held(client),
                Some(Standing::Lost(loss)) => self.report_lost(client, loss),
                Some(Standing::Ready(_)) => {
                    let session = self.session_mut(client);
                    (session.token, session.until) = (Some(Token(0)), 0);
                    self.plan(0, SimEvent::Client(client));
                }
                _ => {}
            }
        }
    }

    fn report_held(&mut self, client: usize) {
        let session = self.session_mut(client);
        let Some(request) = session.request.clone() else { return };
        if session.token.replace(request.waiter.token).is_some() {
            return;
        }
        let is_stream = session.bind == Bind::Connection;
        self.oracle.granted(request.waiter.token);
        if !is_stream {
            self.session_mut(client).request = None;
            self.end_lock_request(Some(request.clone()), RequestEnd::HandedOver);
        } else if let Some(guarded) = &request.guarded {
            self.workload.guards.entry(request.node).or_default().report(guarded);
        }
        self.log(|| format!("c{client} is told that it holds: {:?}", request.waiter));
    }

    /// The client gives up its lease, but neither releases it nor exits.
    fn report_lost(&mut self, client: usize, loss: Loss) {
        self.log(|| format!("c{client} is told that it has lost: {loss:?}"));
        let session = self.session_mut(client);
        let (request, lease, bind) = (session.request.take(), session.lease, session.bind);
        let node = request.as_ref().map_or(session.node, |request| request.node);
        if loss == Loss::Unconfirmed {
            self.handle(node, Event::AbandonLease(lease));
        }
        self.end_lock_request(request, RequestEnd::ByDaemon);
        if bind == Bind::Connection || loss == Loss::Unconfirmed {
            self.give_up_session(client);
        }
    }

    /// Handles the response to the cancellation of a wait that has timed out.
    pub(crate) fn wait_cancelled(&mut self, client: usize, result: Result<&Outcome, RequestError>) {
        let Some(session) = self.session(client) else { return };
        if session.token.is_some() || matches!(result, Ok(Outcome::Done { .. })) {
            return;
        }
        let (is_own, request) = (session.is_own, self.session_mut(client).request.take());
        self.end_lock_request(request, RequestEnd::ByDaemon);
        if is_own {
            self.give_up_session(client);
        }
    }

    /// Records what this node would report to each client now, and has that checked.
    pub fn record_promises(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let view = read(&process.view);
        let (clock, now) = (&self.nodes[node].clock, self.now);
        let local = clock.instant(now);
        let lockers = self.workload.clients.iter().filter_map(|client| client.locker.as_ref());
        for session in lockers.filter_map(|locker| locker.session.as_ref()) {
            let (lease, lock) = (session.lease, &session.lock);
            let lease_deadline =
                view.deadlines.lease_deadline(lease, local).filter(|it| !it.is_ending());
            let Some(lease_deadline) = lease_deadline else { continue };
            let until = clock.truth(local + lease_deadline.valid_for);
            self.oracle.lease_ends.valid_until(lease, until);
            // A stream reports no validity while it waits.
            if session.bind != Bind::Connection || session.token.is_some() {
                self.oracle.holders.promised(now, lease, until);
            }
            let waiting = session.request.as_ref().map(|request| request.waiter.token);
            let Some(token) = session.token.or(waiting) else { continue };
            let Some(place) = view.machine.place(&lock.queue, token) else { continue };
            if lock.queue.kind == QueueKind::Barrier {
                continue;
            }
            let truth = self.oracle.truth.machine();
            let is_current = truth.place(&lock.queue, token).map(|it| it.ahead == 0);
            if is_current != Some(place.ahead == 0) {
                let restarts = view.machine.restarts_before(lease).next().is_some();
                let ttl = if restarts { limits::RESTART_TTL } else { session.ttl };
                self.oracle.holders.uninformed(now, (token, is_current), until, ttl);
            }
            if session.token.is_some() && place.ahead == 0 {
                let holders = &mut self.oracle.holders;
                holders.held(now, (&lock.queue, lock.slots, lock.mode), lease, token);
            }
        }
    }
}
