//! Decides when a barrier is complete, and then releases all its participants in one revision.
//!
//! A queue entry is a key `_barriers/<name>/<lease>` with the value `waiting`. The log entry that
//! adds the last missing participant sets the values of all these keys to `ready`. Their common
//! `mod_revision` identifies the generation.
//!
//! A waiting participant that leaves, or whose lease ends, no longer counts. A released participant
//! stays released, even if others leave. It does not count for the next generation, which consists
//! of the participants that arrive later. `mod.rs` adds and removes queue entries.

use bytes::Bytes;
use quorumd_base::Revision;

use crate::state::machine::Effects;
use crate::state::{QueueKind, QueueName, Record, StateMachine};

const READY: &[u8] = b"ready";
const WAITING: &[u8] = b"waiting";

impl StateMachine {
    /// Returns the value of a new queue entry. If it completes the barrier, releases the waiting
    /// participants.
    pub(crate) fn enter_barrier(&mut self, name: &QueueName, effects: &mut Effects) -> Bytes {
        let queue = self.queues.get(name).expect("acquire opens the queue first");
        if queue.missing(1) > 0 {
            return Bytes::from_static(WAITING);
        }

        let participants: Vec<_> =
            queue.unreleased().map(|entry| (entry.key.clone(), entry.lease)).collect();
        for (key, lease) in participants {
            self.set_key(&key, READY, Some(lease), effects);
        }
        Bytes::from_static(READY)
    }
}

/// Returns the revision in which a barrier released the queue entry that the record represents.
pub(crate) fn release_revision(kind: QueueKind, record: &Record) -> Option<Revision> {
    let ready = kind == QueueKind::Barrier && record.value == READY;
    ready.then_some(record.mod_revision)
}
