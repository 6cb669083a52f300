//! Ends leases and removes places from queues when the connection that they are bound to closes.
//!
//! Each such lease or place has a guard, which ends it when dropped: [`ReleaseGuard`].
//!
//! If the caller disconnects during the request that creates a lease or a place, a task waits for
//! the answer, and then drops the guard. So nothing is left behind.
//!
//! `replica/` retries the end of a lease when the leader changes. It also ends a lease whose grant
//! was reported as unknown and applied later, because no guard exists for it.
//!
//! A lease that is bound to a process has a guard only until its caller gets the answer. After
//! that, `host/` ends the lease when the process exits.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::runtime::Handle;

use crate::base::{LeaseId, Span, Token};
use crate::host::Host;
use crate::replica::RequestError;
use crate::state::{Holder, IdempotencyKey, Operation, Outcome, QueueName};

/// Creates the guards for leases and places that are bound to connections.
pub struct ReleaseGuards {
    shared: Arc<Shared>,
}

struct Shared {
    host: Host,
    guard_counts: Mutex<GuardCounts>,
}

/// The number of guards for each lease and place. Two requests with the same lease or the same
/// `Idempotency-Key` are one request. Only the last of their guards ends the lease or place.
#[derive(Default)]
struct GuardCounts {
    leases: BTreeMap<LeaseId, usize>,
    places: BTreeMap<(QueueName, Token), usize>,
}

/// The guard of a lease or a place, which ends it when dropped.
pub struct ReleaseGuard {
    shared: Arc<Shared>,
    guarded_item: GuardedItem,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum GuardedItem {
    Lease(LeaseId),
    Nothing,
    Place(QueueName, Token),
}

impl ReleaseGuards {
    pub fn new(host: Host) -> Self {
        Self { shared: Arc::new(Shared { host, guard_counts: Mutex::default() }) }
    }

    /// Submits an operation that creates a lease or a place. Returns the outcome and the guard. If
    /// this future is dropped, the guard is dropped as soon as the outcome is known.
    pub fn submit(
        &self,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> impl Future<Output = Submitted> + Send {
        let shared = self.shared.clone();
        Submission(Some(Box::pin(async move {
            let guard_kind = GuardKind::of(&operation);
            let outcome = shared.host.node().submit(operation, idempotency, timeout).await?;
            let guard = shared.own(guard_kind.item_created_by(&outcome));
            Ok((outcome, guard))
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
        // Without a runtime, the process ends, and with it all that its connections held.
        if let (Some(request), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(request);
        }
    }
}

/// The kind of guard that an operation needs.
enum GuardKind {
    Lease,
    Place(QueueName),
}

impl GuardKind {
    fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Acquire(acquire) => match acquire.holder {
                Holder::Existing(_) => Self::Place(acquire.queue.clone()),
                Holder::New(_) => Self::Lease,
            },
            _ => Self::Lease,
        }
    }

    fn item_created_by(self, outcome: &Outcome) -> GuardedItem {
        match (self, outcome) {
            (Self::Lease, Outcome::Acquired { lease, .. } | Outcome::Granted { lease, .. }) => {
                GuardedItem::Lease(*lease)
            }
            // A place that already holds needs no guard, because it ends with its lease. The
            // request may be a repeated one, and the first caller relies on the place.
            (Self::Place(queue), Outcome::Acquired { token, ahead, .. }) if *ahead > 0 => {
                GuardedItem::Place(queue, *token)
            }
            _ => GuardedItem::Nothing,
        }
    }
}

impl Shared {
    fn guard_counts(&self) -> MutexGuard<'_, GuardCounts> {
        // Each count is changed in a single step, so the counts stay consistent if another thread
        // panics.
        self.guard_counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends a lease, unless it is bound to a process. In that case a caller has already received
    /// the lease, and the guard belongs to a repeated request.
    fn end_lease(&self, lease: LeaseId) {
        let node = self.host.node();
        let own = (node.status().replica.node, node.status().replica.boot);
        let follows_elsewhere = node
            .view()
            .machine
            .lease(lease)
            .is_some_and(|lease| lease.process.is_some() && (lease.node, lease.boot) != own);
        if !follows_elsewhere && !self.host.bindings().holds(lease) {
            node.end_lease(lease);
        }
    }

    fn own(self: &Arc<Self>, guarded_item: GuardedItem) -> ReleaseGuard {
        let mut guard_counts = self.guard_counts();
        match &guarded_item {
            GuardedItem::Lease(lease) => *guard_counts.leases.entry(*lease).or_default() += 1,
            GuardedItem::Nothing => {}
            GuardedItem::Place(queue, token) => {
                *guard_counts.places.entry((queue.clone(), *token)).or_default() += 1;
            }
        }
        drop(guard_counts);
        ReleaseGuard { shared: self.clone(), guarded_item }
    }
}

impl ReleaseGuard {
    /// Drops the guard without ending the lease or place.
    pub fn disarm(mut self) {
        let guarded_item = std::mem::replace(&mut self.guarded_item, GuardedItem::Nothing);
        self.remove_guard(&guarded_item);
    }

    /// Removes this guard from the counts. Returns true if it was the last one.
    fn remove_guard(&self, guarded_item: &GuardedItem) -> bool {
        let mut guard_counts = self.shared.guard_counts();
        match guarded_item {
            GuardedItem::Lease(lease) => remove_guard(&mut guard_counts.leases, lease),
            GuardedItem::Nothing => false,
            GuardedItem::Place(queue, token) => {
                remove_guard(&mut guard_counts.places, &(queue.clone(), *token))
            }
        }
    }
}

fn remove_guard<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) -> bool {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => {
            *count -= 1;
            false
        }
        _ => {
            counts.remove(key);
            true
        }
    }
}

impl Drop for ReleaseGuard {
    fn drop(&mut self) {
        let guarded_item = std::mem::replace(&mut self.guarded_item, GuardedItem::Nothing);
        if !self.remove_guard(&guarded_item) {
            return;
        }
        match guarded_item {
            GuardedItem::Lease(lease) => self.shared.end_lease(lease),
            GuardedItem::Nothing => {}
            GuardedItem::Place(queue, token) => self.shared.host.node().leave_queue(queue, token),
        }
    }
}
