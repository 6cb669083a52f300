//! Keeps large answers from filling the memory, and from delaying other callers.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::base::Span;

use super::fault::{Fault, TIMED_OUT};

/// The unit in which answers are counted. Smaller ones are not counted.
const UNIT_BYTES: usize = 64 * 1024;
/// Maximum size of all large answers together that clients have not read yet: 256 MiB.
const UNITS_MAX: u32 = 4_096;

static UNREAD: Semaphore = Semaphore::const_new(UNITS_MAX as usize);
/// The number of large answers that are being encoded, or are encoded and wait for room.
static ENCODINGS: Semaphore = Semaphore::const_new(2);

/// Returns the size of an answer in gRPC, unless it is small.
pub(super) fn large_size(answer: &impl Message) -> Option<usize> {
    Some(answer.encoded_len()).filter(|bytes| *bytes >= UNIT_BYTES)
}

/// Encodes a large answer on another thread, because that can take so long that holders on this one
/// would lose their locks. Then waits for as much room as `encode` returns beside the answer.
///
/// The fault leaves the outcome open, because the request may have written.
pub(super) async fn encode_aside<T: Send + 'static>(
    wait: Span,
    encode: impl FnOnce() -> (usize, T) + Send + 'static,
) -> Result<(Room, T), Fault> {
    let deadline = Instant::now() + wait.as_duration();
    let turn = timeout_at(deadline, ENCODINGS.acquire()).await.map_err(|_| TIMED_OUT)?;
    let encoded = spawn_blocking(|| (encode(), turn)).await;
    let ((bytes, encoded), _turn) = encoded.map_err(|_| TIMED_OUT)?;
    let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(UNITS_MAX).min(UNITS_MAX);
    match timeout_at(deadline, UNREAD.acquire_many(units)).await {
        Ok(Ok(units)) => Ok((Room { _units: Arc::new(units) }, encoded)),
        _ => Err(TIMED_OUT),
    }
}

/// The room that a large answer occupies until the last clone is dropped.
#[derive(Clone)]
pub(super) struct Room {
    _units: Arc<SemaphorePermit<'static>>,
}

impl Room {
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
