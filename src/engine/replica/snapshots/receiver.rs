//! The receiver's side of snapshots: checks the chunks, passes them on to the disk, and responds to
//! the leader.
//!
//! This file does no I/O. `snapshots/mod.rs` passes in the core's term and commit index. The owner
//! of `state.redb` writes the rows and restores the state from them. A chunk is acknowledged only
//! after it was written, so the leader never sends faster than the disk, and few chunks are in
//! memory.

use bytes::Bytes;
use quorumd_base::{Index, Instant, NodeId, Span, Term, limits, log};

use super::sender::TransferAction;
use crate::replica::{SnapshotJob, SnapshotPhase, SnapshotStatus};
use crate::wire::{SnapshotChunk, SnapshotMessage, SnapshotOffer, SnapshotRefusal};

/// Time without a chunk after which a partial snapshot is discarded.
const FORGET: Span = Span::from_secs(60);

/// The snapshot that this member receives, at most one at a time.
///
/// Invariants:
/// - Rows arrive in the order of their keys, chunk by chunk.
/// - While a snapshot is being installed, no other one is accepted.
#[derive(Debug, Default)]
pub(crate) struct Receiver {
    incoming: Option<Incoming>,
    /// Why the last snapshot was rejected, and which leader sent it.
    refusal: Option<(NodeId, SnapshotRefusal)>,
    /// True if `state.redb` may still hold rows of a snapshot that was given up.
    has_leftover: bool,
}

#[derive(Debug)]
struct Incoming {
    from: NodeId,
    offer: SnapshotOffer,
    /// The number of the next chunk to receive.
    next: u32,
    /// The number of chunks that were written.
    written: u32,
    /// The last received key.
    last_key: Bytes,
    /// The number of received rows.
    rows: u64,
    /// The length of the received rows in bytes.
    bytes: u64,
    /// True while the owner of `state.redb` replaces the saved state.
    is_installing: bool,
    at: Instant,
}

/// The values against which an offer is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfferContext {
    pub(crate) term: Term,
    pub(crate) leader: Option<NodeId>,
    /// Entries up to this index need no snapshot.
    pub(crate) commit: Index,
    pub(crate) disk_full: bool,
    /// True while the own state is being saved.
    pub(crate) is_saving: bool,
}

impl Receiver {
    /// Handles a leader's offer and returns the response. Returns `None` if the leader shall repeat
    /// its offer, because this node does not know the sender as the leader yet, or is saving its
    /// own state.
    pub(crate) fn offer(
        &mut self,
        from: NodeId,
        offer: SnapshotOffer,
        context: OfferContext,
        now: Instant,
    ) -> Option<SnapshotMessage> {
        let id = offer.id;
        if offer.term < context.term {
            return Some(refuse(id, SnapshotRefusal::Stale));
        }
        if offer.term > context.term || context.leader != Some(from) {
            return None;
        }
        if offer.start.index <= context.commit {
            return Some(SnapshotMessage::Progress { id, next: 0, done: true });
        }

        if let Some(incoming) = &mut self.incoming {
            if (incoming.from, incoming.offer.id) == (from, id) {
                incoming.at = now;
                return Some(incoming.progress());
            }
            if incoming.is_installing {
                return Some(refuse(id, SnapshotRefusal::Busy));
            }
        }

        if context.disk_full {
            return Some(self.refused(from, id, SnapshotRefusal::DiskFull));
        }
        if context.is_saving {
            return None;
        }

        // A new offer replaces an incomplete snapshot.
        self.give_up(|_| true);
        self.incoming = Some(Incoming {
            from,
            offer,
            next: 0,
            written: 0,
            last_key: Bytes::new(),
            rows: 0,
            bytes: 0,
            is_installing: false,
            at: now,
        });
        Some(SnapshotMessage::Progress { id, next: 0, done: false })
    }

    /// Checks a chunk. Returns the job that writes the rows, or a response for the leader if this
    /// is not the expected chunk.
    pub(crate) fn chunk(
        &mut self,
        from: NodeId,
        chunk: SnapshotChunk,
        bytes_max: u64,
        disk_full: bool,
        now: Instant,
    ) -> TransferAction {
        let id = chunk.id;
        let known = self.incoming.as_mut().filter(|it| (it.from, it.offer.id) == (from, id));
        let Some(incoming) = known else {
            return TransferAction::Send(from, refuse(id, SnapshotRefusal::Unknown));
        };
        incoming.at = now;

        let unwritten = (incoming.next - incoming.written) as usize;
        if chunk.number != incoming.next
            || incoming.rows == incoming.offer.rows
            || unwritten >= limits::SNAPSHOT_CHUNKS_IN_FLIGHT
        {
            return TransferAction::Send(from, incoming.progress());
        }
        if disk_full {
            return TransferAction::Send(from, self.refused(from, id, SnapshotRefusal::DiskFull));
        }

        match incoming.check(&chunk, bytes_max) {
            Ok(()) => {
                // The first chunk replaces the rows of a snapshot that was given up.
                self.has_leftover &= chunk.number > 0;
                TransferAction::Job(SnapshotJob::Receive(chunk))
            }
            Err(reason) => TransferAction::Send(from, self.refused(from, id, reason)),
        }
    }

    /// Handles the result of writing a chunk. Returns the response for the leader. Ignores results
    /// of a transfer that was discarded.
    pub(crate) fn chunk_written(
        &mut self,
        id: u64,
        number: u32,
        result: Result<(), SnapshotRefusal>,
    ) -> Option<TransferAction> {
        let incoming = self.incoming.as_mut().filter(|it| it.offer.id == id)?;
        if number != incoming.written || number >= incoming.next {
            return None;
        }
        let from = incoming.from;
        if let Err(reason) = result {
            return Some(TransferAction::Send(from, self.refused(from, id, reason)));
        }
        incoming.written += 1;
        self.refusal = None;
        Some(TransferAction::Send(from, incoming.progress()))
    }

    /// Returns the job that installs the snapshot, once all rows are written.
    pub(crate) fn take_complete(&mut self) -> Option<SnapshotJob> {
        let incoming = self.incoming.as_mut().filter(|it| it.is_complete())?;
        incoming.is_installing = true;
        Some(SnapshotJob::Install { offer: Box::new(incoming.offer.clone()) })
    }

    /// Returns the offer of a snapshot whose rows are all written, if its install has not started.
    pub(crate) fn complete(&self) -> Option<&SnapshotOffer> {
        self.incoming.as_ref().filter(|it| it.is_complete()).map(|it| &it.offer)
    }

    /// Returns true if a snapshot is being received or installed. The own state cannot be saved
    /// meanwhile.
    pub(crate) fn is_active(&self) -> bool {
        self.incoming.is_some()
    }

    /// Returns true if a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.incoming.as_ref().is_some_and(|it| it.is_installing)
    }

    /// Discards a complete snapshot that is not needed any more. Returns its sender.
    pub(crate) fn discard_complete(&mut self) -> Option<NodeId> {
        let from = self.incoming.as_ref().filter(|it| it.is_complete())?.from;
        self.give_up(|_| true);
        Some(from)
    }

    /// Ends the snapshot with this id, which was installed or refused. Returns its sender and its
    /// offer.
    pub(crate) fn take(&mut self, id: u64) -> Option<(NodeId, SnapshotOffer)> {
        let incoming = self.incoming.take_if(|it| it.offer.id == id)?;
        Some((incoming.from, incoming.offer))
    }

    /// Rejects a snapshot: remembers the reason for the status, and returns the response.
    pub(crate) fn refused(
        &mut self,
        from: NodeId,
        id: u64,
        reason: SnapshotRefusal,
    ) -> SnapshotMessage {
        log::warn!(leader = %from, %reason, "rejected a snapshot");
        self.give_up(|it| it.offer.id == id);
        self.refusal = Some((from, reason));
        refuse(id, reason)
    }

    /// Discards a partial snapshot, because a new term began and its sender will not continue.
    pub(crate) fn term_began(&mut self) {
        self.give_up(|it| !it.is_installing);
    }

    /// Discards a partial snapshot that has received no chunk for `FORGET`.
    pub(crate) fn forget_idle(&mut self, now: Instant) {
        self.give_up(|it| !it.is_installing && now.since(it.at) >= FORGET);
    }

    /// Returns the job that discards the rows of a snapshot that was given up, if there are any.
    pub(crate) fn take_leftover(&mut self) -> Option<SnapshotJob> {
        std::mem::take(&mut self.has_leftover).then_some(SnapshotJob::Discard)
    }

    fn give_up(&mut self, which: impl FnOnce(&mut Incoming) -> bool) {
        self.has_leftover |= self.incoming.take_if(which).is_some();
    }

    /// Returns when to call [`forget_idle`](Self::forget_idle) next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let incoming = self.incoming.as_ref().filter(|it| !it.is_installing);
        incoming.map(|it| it.at + FORGET)
    }

    /// Returns the status of the incoming snapshot, or of the last one if it was rejected.
    pub(crate) fn status(&self) -> Option<SnapshotStatus> {
        let refusal = self.refusal.map(|(_, reason)| reason);
        match &self.incoming {
            Some(incoming) => Some(SnapshotStatus {
                member: incoming.from,
                outgoing: false,
                phase: match incoming.is_installing {
                    false => SnapshotPhase::Transferring,
                    true => SnapshotPhase::Installing,
                },
                index: incoming.offer.start.index,
                rows: incoming.offer.rows,
                rows_done: incoming.rows,
                refusal,
            }),
            None => self.refusal.map(|(member, _)| SnapshotStatus {
                member,
                outgoing: false,
                phase: SnapshotPhase::Failed,
                index: Index(0),
                rows: 0,
                rows_done: 0,
                refusal,
            }),
        }
    }
}

impl Incoming {
    /// Returns true if all rows are written, and are not being installed.
    fn is_complete(&self) -> bool {
        !self.is_installing && self.rows == self.offer.rows && self.written == self.next
    }

    fn progress(&self) -> SnapshotMessage {
        SnapshotMessage::Progress { id: self.offer.id, next: self.written, done: false }
    }

    /// Checks the next chunk, and counts its rows.
    fn check(&mut self, chunk: &SnapshotChunk, bytes_max: u64) -> Result<(), SnapshotRefusal> {
        if !chunk.is_intact() {
            return Err(SnapshotRefusal::Checksum);
        }
        self.bytes += chunk.size_bytes() as u64;
        if self.bytes > bytes_max {
            return Err(SnapshotRefusal::TooLarge);
        }
        // No key is empty, so the first one is greater than the initial `last_key`.
        let keys = [&self.last_key].into_iter().chain(chunk.rows.iter().map(|row| &row.key));
        let count = self.rows + chunk.rows.len() as u64;
        let is_whole = count == self.offer.rows;
        let is_sorted = keys.is_sorted_by(|a, b| a < b);
        if !is_sorted || count > self.offer.rows || chunk.is_last != is_whole {
            return Err(SnapshotRefusal::Incomplete);
        }
        if let Some(last) = chunk.rows.last() {
            self.last_key = last.key.clone();
        }
        self.rows = count;
        self.next += 1;
        Ok(())
    }
}

fn refuse(id: u64, reason: SnapshotRefusal) -> SnapshotMessage {
    SnapshotMessage::Refused { id, reason }
}
