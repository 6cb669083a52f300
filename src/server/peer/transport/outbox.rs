//! The queues of messages to one peer: one for urgent messages, and one for bulky ones. A full
//! queue drops messages.
//!
//! `framer.rs` decides when the messages are written. Consensus sends lost messages again.

use std::collections::VecDeque;
use std::sync::Mutex;

use quorumd_base::lock;
use quorumd_engine::wire::PeerMessage;
use tokio::sync::Notify;

/// The queues between `Links::send`, which any thread may call, and one connection, the
/// only reader.
///
/// - A closed outbox is never opened again.
/// - Each queue has its own bound, so bulky messages never take the space of urgent ones.
pub(crate) struct Outbox {
    state: Mutex<State>,
    frames_max: usize,
    /// Holds a permit if something has changed since the reader last looked.
    changed: Notify,
}

#[derive(Default)]
struct State {
    urgent: VecDeque<PeerMessage>,
    bulky: VecDeque<PeerMessage>,
    is_closed: bool,
    dropped: u64,
}

impl State {
    fn len(&self) -> usize {
        self.urgent.len() + self.bulky.len()
    }
}

impl Outbox {
    /// Returns an empty outbox that accepts at most `frames_max` messages into each queue.
    pub(crate) fn new(frames_max: usize) -> Self {
        Self { state: Mutex::default(), frames_max, changed: Notify::new() }
    }

    /// Queues a message. Returns false if the message was dropped.
    pub(crate) fn push(&self, message: PeerMessage) -> bool {
        let mut state = lock(&self.state);
        let State { urgent, bulky, is_closed, dropped } = &mut *state;
        let queue = if message.is_bulky() { bulky } else { urgent };
        if *is_closed || queue.len() >= self.frames_max {
            *dropped += 1;
            return false;
        }
        queue.push_back(message);
        drop(state);
        self.changed.notify_one();
        true
    }

    /// Removes the oldest urgent message.
    pub(super) fn take_urgent(&self) -> Option<PeerMessage> {
        lock(&self.state).urgent.pop_front()
    }

    /// Removes the oldest bulky message.
    pub(super) fn take_bulky(&self) -> Option<PeerMessage> {
        lock(&self.state).bulky.pop_front()
    }

    /// Returns the bulky message that was taken last to the front of its queue.
    pub(crate) fn put_back(&self, message: PeerMessage) {
        lock(&self.state).bulky.push_front(message);
    }

    /// Waits until a message was queued or the outbox was closed. May return early.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Waits until there are messages, or until the outbox is closed.
    pub(crate) async fn filled(&self) {
        self.wait_until(|state| state.len() > 0 || state.is_closed).await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.state).is_closed
    }

    /// Waits until the outbox is closed.
    pub(crate) async fn closed(&self) {
        self.wait_until(|state| state.is_closed).await;
    }

    /// Only one task may wait at a time.
    async fn wait_until(&self, is_reached: fn(&State) -> bool) {
        while !is_reached(&lock(&self.state)) {
            self.changed.notified().await;
        }
    }

    /// Drops the queued messages, because their connection has ended.
    pub(crate) fn clear(&self) {
        let mut state = lock(&self.state);
        state.dropped += state.len() as u64;
        state.urgent.clear();
        state.bulky.clear();
    }

    /// Accepts no more messages. The queued ones can still be taken.
    pub(crate) fn close(&self) {
        lock(&self.state).is_closed = true;
        self.changed.notify_one();
    }

    /// Returns the number of queued messages, and the number of messages dropped so far.
    pub(crate) fn counts(&self) -> (usize, u64) {
        let state = lock(&self.state);
        (state.len(), state.dropped)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::limits::PEER_QUEUE_FRAMES_MAX;
    use quorumd_engine::wire::{KeepaliveRequest, PeerMessage};

    use super::Outbox;
    use crate::peer::harness::append;

    fn message(context: u64) -> PeerMessage {
        PeerMessage::Keepalive(KeepaliveRequest { context, ..Default::default() })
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
        assert_eq!([outbox.take_urgent(), outbox.take_urgent()], [Some(message(7)), None]);
    }

    #[test]
    fn bulky_messages_leave_space_for_urgent_ones() {
        let outbox = Outbox::new(1);
        assert!(outbox.push(append(0, 10)) && !outbox.push(append(1, 10)));
        assert!(outbox.push(message(7)));
    }
}
