//! Decides when a barrier is complete, and then releases all its places in one revision.
//!
//! A place is a key `_barriers/<name>/<lease>` with the value `waiting`. The entry that adds the
//! last missing place sets the values of all places to `ready`. Their common `mod_revision`
//! identifies the generation.
//!
//! A waiting place that leaves, or whose lease ends, no longer counts. A released place stays
//! released, even if others leave. It does not count for the next generation, which consists of the
//! places that enter later. `queue.rs` adds and removes places.

use bytes::Bytes;

use crate::base::Revision;
use crate::engine::state::machine::Effects;
use crate::engine::state::{QueueKind, QueueName, Record, StateMachine};

const READY: &[u8] = b"ready";
const WAITING: &[u8] = b"waiting";

impl StateMachine {
    /// Returns the value of a new place. If the place completes the barrier, releases the places
    /// that wait.
    pub(crate) fn enter_barrier(&mut self, name: &QueueName, effects: &mut Effects) -> Bytes {
        let queue = self.queues.get(name).expect("acquire opens the queue first");
        if queue.missing(1) > 0 {
            return Bytes::from_static(WAITING);
        }
        let places: Vec<_> =
            queue.unreleased().map(|place| (place.key.clone(), place.lease)).collect();
        for (key, lease) in places {
            self.set_key(&key, READY, Some(lease), effects);
        }
        Bytes::from_static(READY)
    }
}

/// Returns the revision in which a barrier released the place that the record represents.
pub(crate) fn release_revision(kind: QueueKind, record: &Record) -> Option<Revision> {
    let ready = kind == QueueKind::Barrier && record.value == READY;
    ready.then_some(record.mod_revision)
}
