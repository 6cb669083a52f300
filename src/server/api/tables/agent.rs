//! Identifies the host of an agent. It has an id like a node, under which it owns leases and writes
//! keys, so that nothing of it counts as its member's.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use quorumd_base::{AgentName, Instant, NodeId, Span, lock};
use quorumd_engine::replica::{Moment, SignOfLife};

use crate::node::Clock;
use crate::sidecar::protocol::short_hash;

/// The host from which an agent connects.
#[derive(Debug)]
pub struct AgentHost {
    /// Follows from the name. It is stored, so a new version must compute the same one.
    pub id: NodeId,
    /// An [`AgentName`].
    pub name: String,
    /// When the last request has arrived on its connection, in microseconds.
    last_request: AtomicU64,
    last_sign: Mutex<Option<(SignOfLife, Moment)>>,
}

impl AgentHost {
    pub fn new(name: AgentName<'_>) -> Self {
        let name = name.to_string();
        let id = NodeId(short_hash(&name));
        Self { id, name, last_request: AtomicU64::new(0), last_sign: Mutex::default() }
    }

    pub fn note_request(&self) {
        self.last_request.store(Clock.instant().as_micros(), Ordering::Relaxed);
    }

    pub fn note_sign(&self, sign: SignOfLife) {
        *lock(&self.last_sign) = Some((sign, Clock.moment()));
    }

    /// Returns the last sign of life on its connection, and when that has arrived.
    pub fn last_sign(&self) -> Option<(SignOfLife, Moment)> {
        *lock(&self.last_sign)
    }

    /// Returns the time since the last request.
    pub fn silence(&self) -> Span {
        Clock.instant().since(Instant::from_micros(self.last_request.load(Ordering::Relaxed)))
    }
}
