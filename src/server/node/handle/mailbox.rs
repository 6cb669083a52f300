//! The queue of events for the replica thread.
//!
//! Senders are the callers' tasks, and the disk, writer and saver threads. The queue is
//! closed when the node has stopped. It holds at most `limits::MAILBOX_EVENTS_MAX` events. When it
//! is full:
//!
//! - A caller's request is rejected, unless its priority gives it a part of the reserve.
//! - Some events are still accepted, because their number is limited otherwise: reports of the
//!   writer and saver threads, which have one write or save each under way; the watchdog's check;
//!   and the ends of leases and queue entries whose connection closed.
//!
//! The limit is a counter beside an unbounded channel, because some events must always fit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorumd_base::{Priority, Term, limits};
use quorumd_engine::replica::{Event, RequestError, Ticket, UnavailableReason};
use quorumd_engine::state::Outcome;
use quorumd_engine::wire::{Concern, MembersReply};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

/// The response to a caller's request.
pub(crate) type RequestResult = Result<Outcome, RequestError>;

/// The response to a membership request.
pub(crate) type MembersResult = Result<MembersReply, RequestError>;

/// One item for the replica thread.
#[derive(Debug)]
pub(crate) enum Mail {
    /// An event with a ticket, and where to send its response.
    Request(Event, Ticket, oneshot::Sender<RequestResult>),
    /// A membership request, and where to send its reply.
    MembersRequest(Event, Ticket, oneshot::Sender<MembersResult>),
    /// The watchdog's check. The replica thread passes it to the writer thread, which responds.
    CheckThreads(oneshot::Sender<()>),
    /// Return unused memory, and let the writer thread return unused space of `raft.log`.
    Shrink { log_bytes_min: u64 },
    /// Send these faults of members: see `concerns.rs`.
    Concerns(Term, Vec<Concern>),
    /// Begin the planned pass of `threads/defragment.rs`.
    Defragment,
    /// Stop when no request can complete any more, at the latest after `LAST_REQUESTS_WAIT`.
    Stop,
    /// An event without a response.
    OneWay(Event),
}

/// The sending side of the mailbox. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Mailbox {
    sender: UnboundedSender<Mail>,
    waiting: Arc<AtomicUsize>,
}

/// The receiving side of the mailbox.
#[derive(Debug)]
pub(crate) struct Inbox {
    receiver: UnboundedReceiver<Mail>,
    waiting: Arc<AtomicUsize>,
}

impl Mailbox {
    /// Creates a mailbox and its receiving side.
    pub(crate) fn new() -> (Self, Inbox) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        (Self { sender, waiting: Arc::clone(&waiting) }, Inbox { receiver, waiting })
    }

    /// Sends a caller's request without waiting. Fails if the mailbox is full or the node has
    /// stopped.
    pub(crate) fn try_send(&self, mail: Mail, priority: Priority) -> Result<(), RequestError> {
        if self.is_full(priority) {
            return Err(RequestError::TooManyRequests);
        }
        let is_taken = self.send(mail);
        is_taken.then_some(()).ok_or(RequestError::Unavailable(UnavailableReason::ShuttingDown))
    }

    /// Sends an event without waiting. Returns false if the event was dropped, because the mailbox
    /// is full or the node has stopped.
    pub(crate) fn send_event(&self, event: Event) -> bool {
        !self.is_full(Priority::Application) && self.send(Mail::OneWay(event))
    }

    /// Sends an event even if the mailbox is full. Use this only for events whose number is limited
    /// otherwise. Returns false if the node has stopped.
    pub(crate) fn send_always(&self, event: Event) -> bool {
        self.send(Mail::OneWay(event))
    }

    /// Sends the watchdog's check even if the mailbox is full: few are sent within its limit.
    pub(crate) fn check_threads(&self, response: oneshot::Sender<()>) {
        // If the node has stopped, the response's sender is dropped, and the watchdog notices that.
        self.send(Mail::CheckThreads(response));
    }

    /// Asks the threads to return unused memory and disk space, unless the mailbox is full.
    /// `raft.log` shrinks only if that frees `log_bytes_min`.
    pub(crate) fn shrink(&self, log_bytes_min: u64) {
        // The next request follows soon.
        let _ = self.try_send(Mail::Shrink { log_bytes_min }, Priority::Application);
    }

    /// Asks the replica thread to defragment its memory, even if the mailbox is full.
    pub(crate) fn defragment(&self) {
        // If the node has stopped, there is nothing to do.
        self.send(Mail::Defragment);
    }

    /// Asks the replica thread to stop.
    pub(crate) fn stop(&self) {
        // If the node has already stopped, there is nothing to do.
        self.send(Mail::Stop);
    }

    /// Returns true if the mailbox is full. Senders that check at the same moment may each add one
    /// more event. That is harmless, because the limit only protects the memory.
    fn is_full(&self, priority: Priority) -> bool {
        let max = priority.limit(limits::MAILBOX_EVENTS_MAX, limits::PENDING_REQUESTS_RESERVE);
        self.waiting.load(Ordering::Relaxed) >= max
    }

    /// Returns false if the node has stopped.
    fn send(&self, mail: Mail) -> bool {
        // Counted before the item can be received, so that the counter never falls below zero.
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.sender.send(mail).is_ok()
    }
}

impl Inbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.receiver.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.receiver.len()
    }

    /// Waits for the next item. Returns `None` if all senders are gone. Nothing is lost if the
    /// future is dropped.
    pub(crate) async fn receive(&mut self) -> Option<Mail> {
        let mail = self.receiver.recv().await?;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        Some(mail)
    }

    /// Returns the next item, or `None` if the mailbox is empty.
    pub(crate) fn try_receive(&mut self) -> Option<Mail> {
        let mail = self.receiver.try_recv().ok()?;
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        Some(mail)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Priority, limits};
    use quorumd_engine::replica::{Event, RequestError};

    use super::{Mail, Mailbox};

    #[test]
    fn full_mailbox_rejects_callers_but_accepts_disk_reports() {
        let (mailbox, mut inbox) = Mailbox::new();
        for _ in 0..limits::MAILBOX_EVENTS_MAX {
            assert!(mailbox.send_event(Event::Timeout));
        }
        assert!(!mailbox.send_event(Event::Timeout));
        let refused = mailbox.try_send(Mail::OneWay(Event::Timeout), Priority::Application);
        assert_eq!(refused, Err(RequestError::TooManyRequests));
        assert_eq!(mailbox.try_send(Mail::OneWay(Event::Timeout), Priority::Supervisor), Ok(()));
        assert!(mailbox.send_always(Event::Saved));
        for _ in 0..3 {
            assert!(inbox.try_receive().is_some());
        }
        assert!(mailbox.send_event(Event::Timeout), "each received event makes room for another");
    }
}
