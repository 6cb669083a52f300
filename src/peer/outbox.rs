//! The queue of messages to one peer. It drops messages when it is full.
//!
//! `connection.rs` decides when the messages are written. Consensus sends lost messages again.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;
use tokio::sync::Notify;

use crate::wire::{PeerMessage, encode_frame_into};

/// Frames are gathered up to this many bytes before they are written.
const WRITE_BYTES: usize = 256 * 1024;

/// The queue between [`super::Links::send`], which any thread may call, and one connection, the
/// only reader.
///
/// - A closed outbox is never opened again.
/// - The queue is never longer than its bound.
pub(super) struct Outbox {
    state: Mutex<State>,
    frames_max: usize,
    /// Holds a permit if something has changed since the reader last looked.
    changed: Notify,
}

struct State {
    queue: VecDeque<PeerMessage>,
    is_closed: bool,
    dropped: u64,
}

impl Outbox {
    /// Returns an empty outbox that holds at most `frames_max` messages.
    pub(super) fn new(frames_max: usize) -> Self {
        let state = State { queue: VecDeque::new(), is_closed: false, dropped: 0 };
        Self { state: Mutex::new(state), frames_max, changed: Notify::new() }
    }

    /// Queues a message. Returns false if the message was dropped.
    pub(super) fn push(&self, message: PeerMessage) -> bool {
        let mut state = self.lock();
        if state.is_closed || state.queue.len() >= self.frames_max {
            state.dropped += 1;
            return false;
        }
        state.queue.push_back(message);
        drop(state);
        self.changed.notify_one();
        true
    }

    /// Waits until there are messages, and appends their frames to `buffer`, until it is large
    /// enough for one write. Returns false once the outbox is closed and empty. If the future is
    /// dropped, no message has been taken.
    pub(super) async fn take_frames(&self, buffer: &mut BytesMut) -> bool {
        self.filled().await;
        let mut state = self.lock();
        let is_open = !state.queue.is_empty();
        while buffer.len() < WRITE_BYTES
            && let Some(message) = state.queue.pop_front()
        {
            encode_frame_into(&message, buffer);
        }
        is_open
    }

    /// Waits until there are messages, or until the outbox is closed.
    pub(super) async fn filled(&self) {
        self.wait_until(|state| !state.queue.is_empty() || state.is_closed).await;
    }

    /// Waits until the outbox is closed.
    pub(super) async fn closed(&self) {
        self.wait_until(|state| state.is_closed).await;
    }

    /// Only one task may wait at a time.
    async fn wait_until(&self, is_reached: fn(&State) -> bool) {
        while !is_reached(&self.lock()) {
            self.changed.notified().await;
        }
    }

    /// Drops the queued messages, because their connection has ended.
    pub(super) fn clear(&self) {
        let mut state = self.lock();
        state.dropped += state.queue.len() as u64;
        state.queue.clear();
    }

    /// Accepts no more messages. The queued ones can still be taken.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Returns the number of queued messages, and the number of messages dropped so far.
    pub(super) fn counts(&self) -> (usize, u64) {
        let state = self.lock();
        (state.queue.len(), state.dropped)
    }

    /// Locks the state. A panic elsewhere cannot damage it, so a poisoned lock is used as it is.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::Outbox;
    use crate::base::limits::PEER_QUEUE_FRAMES_MAX;
    use crate::wire::{FrameDecoder, KeepaliveRequest, PeerMessage};

    fn message(context: u64) -> PeerMessage {
        PeerMessage::Keepalive(KeepaliveRequest { context, leases: Vec::new() })
    }

    /// Takes all queued messages, and returns them.
    async fn take(outbox: &Outbox) -> Vec<PeerMessage> {
        let mut buffer = BytesMut::new();
        assert!(outbox.take_frames(&mut buffer).await);
        let mut decoder = FrameDecoder::new();
        std::iter::from_fn(|| decoder.next(&mut buffer).map(Result::unwrap)).collect()
    }

    #[tokio::test]
    async fn a_full_or_closed_queue_refuses_messages() {
        let outbox = Outbox::new(PEER_QUEUE_FRAMES_MAX);
        for context in 0..PEER_QUEUE_FRAMES_MAX as u64 {
            assert!(outbox.push(message(context)));
        }
        assert!(!outbox.push(message(0)), "a full queue must refuse messages");
        outbox.clear();
        assert_eq!(outbox.counts().0, 0, "the queued messages must be dropped with the link");

        assert!(outbox.push(message(7)));
        outbox.close();
        assert!(!outbox.push(message(8)), "a closed queue must refuse messages");
        outbox.closed().await;
        assert_eq!(take(&outbox).await, [message(7)]);
        assert!(!outbox.take_frames(&mut BytesMut::new()).await);
    }
}
