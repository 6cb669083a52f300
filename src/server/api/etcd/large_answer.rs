//! Keeps large responses from filling the memory, and from delaying other callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use prost::Message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use super::fault::{Fault, TIMED_OUT};
use crate::base::Span;
use crate::server::api::http::connection::UnreadResponse;

/// The unit in which responses are counted. Smaller ones are not counted.
const UNIT_BYTES: usize = 64 * 1024;
/// A response up to this size may be a single value, and never waits behind a larger one.
const VALUE_ANSWER_BYTES_MAX: usize = 2 << 20;
/// How long a client without a deadline waits for room. One that has stopped reading loses its room
/// in half of this time.
const WAIT_DEFAULT: Span = Span::from_secs(60);

static VALUES: Lane = Lane::of_mib(64);
static LISTS: Lane = Lane::of_mib(256);

/// Responses of similar size, which share memory until their clients have read them.
struct Lane {
    units: u32,
    unread: Semaphore,
    /// Has a permit for each response that is being encoded, or is encoded and waits for room.
    encodings: Semaphore,
    /// True if the last response has found no room.
    is_jammed: AtomicBool,
}

impl Lane {
    const fn of_mib(mib: usize) -> Self {
        let units = (mib << 20) / UNIT_BYTES;
        Self {
            units: units as u32,
            unread: Semaphore::const_new(units),
            encodings: Semaphore::const_new(2),
            is_jammed: AtomicBool::new(false),
        }
    }

    async fn encode<T: Send + 'static>(
        &'static self,
        deadline: Instant,
        encode: impl FnOnce() -> (usize, T) + Send + 'static,
    ) -> Option<(SemaphorePermit<'static>, T)> {
        let turn = timeout_at(deadline, self.encodings.acquire()).await.ok()?;
        let ((bytes, encoded), _turn) = spawn_blocking(|| (encode(), turn)).await.ok()?;
        let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).min(self.units);
        let units = timeout_at(deadline, self.unread.acquire_many(units)).await.ok()?.ok()?;
        Some((units, encoded))
    }
}

/// The size of a large response in gRPC, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Large(pub(super) usize);

impl Large {
    /// Returns `None` for a small response.
    pub(super) fn of(answer: &impl Message) -> Option<Self> {
        Some(answer.encoded_len()).filter(|bytes| *bytes >= UNIT_BYTES).map(Self)
    }

    /// Encodes the response on another thread, because that can take so long that holders on this
    /// one would lose their locks. Then waits for as much room as `encode` returns beside the
    /// response.
    ///
    /// The fault leaves the outcome open, because the request may have written.
    pub(super) async fn encode<T: Send + 'static>(
        self,
        call: &Call,
        encode: impl FnOnce() -> (usize, T) + Send + 'static,
    ) -> Result<(Room, T), Fault> {
        let lane = if self.0 <= VALUE_ANSWER_BYTES_MAX { &VALUES } else { &LISTS };
        let deadline = Instant::now() + call.client_timeout.unwrap_or(WAIT_DEFAULT).as_duration();
        let found = lane.encode(deadline, encode).await;
        if !lane.is_jammed.swap(found.is_none(), Ordering::Relaxed) && found.is_none() {
            tracing::warn!(
                "large responses to etcd clients are timing out, because earlier responses have \
                 not been read"
            );
        }
        let (units, encoded) = found.ok_or(TIMED_OUT)?;
        let unread = UnreadResponse::on(call.client.activity.clone());
        Ok((Room { _taken: Arc::new((units, unread)) }, encoded))
    }
}

/// The room that a large response occupies until the last clone is dropped.
#[derive(Clone)]
pub(super) struct Room {
    _taken: Arc<(SemaphorePermit<'static>, UnreadResponse)>,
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
