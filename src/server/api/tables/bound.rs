//! Ends leases and removes queue entries when the connection that they are bound to closes.
//!
//! Each such lease or queue entry has a [`ReleaseGuard`], which tells `replica/leases/guards.rs`
//! when it is dropped.
//!
//! If the caller disconnects during the request that creates a lease or a queue entry, a task waits
//! for the response, and then drops the guard. So nothing is left behind.
//!
//! `replica/` retries the end of a lease when the leader changes. It also ends a lease whose grant
//! was reported as unknown and applied later, because no guard exists for it.
//!
//! A lease that is bound to a process has a guard only until its caller gets the response. After
//! that, `host/` ends the lease when the process exits.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use quorumd_base::{Span, lock};
use quorumd_engine::replica::{Creates, Guarded, Guards, RequestEnd, RequestError};
use quorumd_engine::state::{IdempotencyKey, Operation, Outcome};
use tokio::runtime::Handle;

use crate::host::Host;
use crate::node::Node;
use crate::sidecar::http::connection::{Activity, Phase};

/// Creates the guards for leases and queue entries that are bound to connections.
#[derive(Clone)]
pub struct ReleaseGuards {
    shared: Arc<BoundInner>,
}

struct BoundInner {
    host: Host,
    guards: Mutex<Guards>,
}

/// The guard of a lease or a queue entry, which ends it when dropped.
pub struct ReleaseGuard {
    shared: Arc<BoundInner>,
    guarded: Option<Guarded>,
    /// The connection of the caller, once it has learned for how long its lease is valid.
    connection: Option<Arc<Activity>>,
}

impl ReleaseGuards {
    pub fn new(host: Host) -> Self {
        let shared = Arc::new(BoundInner { host, guards: Mutex::default() });
        Self { shared }
    }

    /// Returns a guard that ends nothing, for a queue entry that outlasts its request.
    pub fn idle(&self) -> ReleaseGuard {
        ReleaseGuard { shared: self.shared.clone(), guarded: None, connection: None }
    }

    /// Submits an operation that creates a lease or a queue entry. Returns the outcome and the
    /// guard. If this future is dropped, the guard is dropped as soon as the outcome is known.
    pub fn submit(
        &self,
        node: Node,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> impl Future<Output = Submitted> + Send {
        let shared = self.shared.clone();
        Submission(Some(Box::pin(async move {
            let creates = Creates::of(&operation);
            let outcome = node.submit(operation, idempotency, timeout).await?;

            // No await lies between the outcome and the guard, so nothing is left unguarded.
            let guarded = creates.guarded(&outcome, &node.view());
            if let Some(guarded) = &guarded {
                lock(&shared.guards).begin(guarded.clone());
            }
            Ok((outcome, ReleaseGuard { shared, guarded, connection: None }))
        })))
    }
}

/// The outcome of an operation with the guard of what it created.
type Submitted = Result<(Outcome, ReleaseGuard), RequestError>;

/// A request that is finished by a task of its own if its caller drops it.
struct Submission(Option<Pin<Box<dyn Future<Output = Submitted> + Send>>>);

impl Future for Submission {
    type Output = Submitted;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Submitted> {
        let request = self.0.as_mut().expect("a future is not polled after its end");
        let submitted = ready!(request.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(submitted)
    }
}

impl Drop for Submission {
    fn drop(&mut self) {
        // Without a runtime, the process is ending. Nothing renews the lease, so it expires.
        if let (Some(request), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(request);
        }
    }
}

impl ReleaseGuard {
    /// Notes that the caller on this connection is about to learn for how long its lease is valid.
    pub fn report_to(&mut self, connection: &Arc<Activity>) {
        if let Some(guarded) = &self.guarded
            && self.connection.is_none()
        {
            lock(&self.shared.guards).report(guarded);
            connection.enter(Phase::Holding);
            self.connection = Some(connection.clone());
        }
    }

    /// Ends the request for this reason. Later calls do nothing.
    pub fn end(&mut self, mut end: RequestEnd) {
        let Some(guarded) = self.guarded.take() else { return };

        // The request may repeat one whose caller has received the lease long ago.
        if matches!(guarded, Guarded::Lease(lease) if self.shared.host.bindings().holds(lease)) {
            end = RequestEnd::HandedOver;
        }

        if let Some(event) = lock(&self.shared.guards).end(guarded, end) {
            self.shared.host.node().send_reliably(event);
        }
    }
}

impl Drop for ReleaseGuard {
    fn drop(&mut self) {
        // A caller that was told its lease deadline may still be working, unless it has closed the
        // connection itself.
        let end = match &self.connection {
            Some(connection) if !connection.is_dropped_by_daemon() => RequestEnd::CallerLeft,
            // This includes a waiter that has disconnected. It was told no lease deadline, so
            // `Guards::end` still removes its queue entry at once.
            _ => RequestEnd::ByDaemon,
        };
        self.end(end);
    }
}
