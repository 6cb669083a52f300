//! Keeps large answers from filling the memory, and from delaying other callers.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::base::Span;

use super::fault::{Fault, TIMED_OUT};

/// The unit in which answers are counted. Smaller ones are not counted.
const UNIT_BYTES: usize = 64 * 1024;
/// Maximum size of all large answers together that clients have not read yet: 256 MiB.
const UNITS_MAX: u32 = 4_096;

static UNREAD: Semaphore = Semaphore::const_new(UNITS_MAX as usize);
/// The number of large answers that are encoded at the same time.
static ENCODINGS: Semaphore = Semaphore::const_new(2);

/// The room that a large answer occupies until the last clone is dropped.
#[derive(Clone)]
pub(super) struct Room {
    _units: Arc<SemaphorePermit<'static>>,
}

impl Room {
    /// Waits for room, unless the answer is small. The fault leaves the outcome open, because the
    /// request may have written.
    pub(super) async fn reserve(answer: &impl Message, wait: Span) -> Result<Option<Self>, Fault> {
        let units = u32::try_from(answer.encoded_len() / UNIT_BYTES).unwrap_or(UNITS_MAX);
        if units == 0 {
            return Ok(None);
        }
        match timeout(wait.as_duration(), UNREAD.acquire_many(units.min(UNITS_MAX))).await {
            Ok(Ok(units)) => Ok(Some(Self { _units: Arc::new(units) })),
            _ => Err(TIMED_OUT),
        }
    }

    /// Keeps the room for as long as the bytes exist. A body could not do that, because hyper drops
    /// it once its bytes are queued.
    pub(super) fn occupy(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Occupant { bytes, _room: self.clone() })
    }
}

struct Occupant {
    bytes: Bytes,
    _room: Room,
}

impl AsRef<[u8]> for Occupant {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Encodes a large answer on another thread, because that can take so long that holders on this one
/// would lose their locks.
pub(super) async fn encode_aside<T: Send + 'static>(
    encode: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    let turn = ENCODINGS.acquire().await;
    let (encoded, _turn) = spawn_blocking(|| (encode(), turn)).await.map_err(|_| TIMED_OUT)?;
    Ok(encoded)
}
