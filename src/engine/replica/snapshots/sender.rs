//! The leader's side of snapshots: decides which member gets a snapshot, and when to read, send and
//! give up.
//!
//! This file does no I/O: it returns steps, which `snapshots/mod.rs` performs. Chunks are kept
//! until they are acknowledged. After a broken link, only unacknowledged chunks are sent again.
//! After a restart of the member, all chunks are.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorumd_base::{Boot, Index, Instant, NodeId, Span, limits, log, mutant};

use super::confirmation::HeldOffer;
use crate::replica::requests::first_number;
use crate::replica::{SnapshotJob, SnapshotPhase, SnapshotStatus};
use crate::wire::{SnapshotChunk, SnapshotMessage, SnapshotOffer, SnapshotRefusal};

/// Time without a message after which the offer is repeated. The response to it tells which chunk
/// the member needs next.
const OFFER_INTERVAL: Span = Span::from_secs(1);
/// Time without progress after which the chunks under way count as lost.
const RESEND_AFTER: Span = Span::from_secs(2);
/// Time without a message from the member after which its snapshot is given up.
const GIVE_UP_AFTER: Span = Span::from_secs(30);
/// This time is shorter while other members wait: the silent member may have died, and one of the
/// others may be its replacement.
const GIVE_UP_FOR_OTHERS_AFTER: Span = Span::from_secs(3);
/// Pause after a failed snapshot, before the core may request another one for the member.
const RETRY_PAUSE: Span = Span::from_secs(2);

/// What the caller must perform.
#[derive(Debug)]
pub(crate) enum TransferAction {
    /// The snapshot has ended: the core must probe this member again.
    Ended(NodeId),
    /// A job for the owner of `state.redb`.
    Job(SnapshotJob),
    /// A message to a member.
    Send(NodeId, SnapshotMessage),
}

/// The snapshots that this leader sends.
///
/// Invariants:
/// - At most `SNAPSHOTS_AT_ONCE` are open. Each member is in at most one of `waiting`, `resting`
///   and `active`.
/// - A member's window holds consecutive chunks, up to the last one read.
#[derive(Debug, Default)]
pub(crate) struct Sender {
    waiting: VecDeque<NodeId>,
    resting: BTreeMap<NodeId, Instant>,
    active: BTreeMap<NodeId, Outgoing>,
    refusals: BTreeMap<NodeId, SnapshotRefusal>,
    ids_used: u64,
    /// The next chunk may not be sent before this time. This limits the bytes per second.
    pace: Instant,
    /// Since when this leader has waited to commit the entry after the given one.
    pub(super) commit_waits: Option<(Instant, Index)>,
}

/// How far a snapshot has come. Only a member that has forgotten the offer takes it a step back.
#[derive(Debug)]
enum Phase {
    /// The owner of `state.redb` opens it.
    Opening,
    /// It is open, and waits for its confirmation.
    Held(HeldOffer),
    /// The member has yet to respond to the offer.
    Offered(SnapshotOffer),
    /// The member takes chunks.
    Accepted(SnapshotOffer),
}

/// What the owner of `state.redb` does for an open snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    /// It waits to be asked for the next chunk.
    Idle,
    /// It reads a chunk.
    Busy,
    /// It has read the last chunk.
    Done,
}

#[derive(Debug)]
struct Outgoing {
    id: u64,
    phase: Phase,
    reader: Reader,
    /// The key of the last row that was read.
    after: Option<Bytes>,
    /// Number of chunks read.
    read: u32,
    window: VecDeque<SnapshotChunk>,
    /// The next chunk to send.
    send: u32,
    /// The chunk that the member needs next.
    wanted: u32,
    rows_kept: u64,
    last_message_at: Instant,
    last_offer_at: Instant,
    last_progress_at: Instant,
}

impl Outgoing {
    fn new(id: u64, now: Instant) -> Self {
        Self {
            id,
            phase: Phase::Opening,
            reader: Reader::Idle,
            after: None,
            read: 0,
            window: VecDeque::new(),
            send: 0,
            wanted: 0,
            rows_kept: 0,
            last_message_at: now,
            last_offer_at: now,
            last_progress_at: now,
        }
    }

    /// Returns the offer, once it was sent.
    fn offer(&self) -> Option<&SnapshotOffer> {
        match &self.phase {
            Phase::Opening | Phase::Held(_) => None,
            Phase::Offered(offer) | Phase::Accepted(offer) => Some(offer),
        }
    }

    fn is_accepted(&self) -> bool {
        matches!(self.phase, Phase::Accepted(_))
    }

    /// Begins the transfer, or begins it again, and returns the message that offers it.
    fn begin(&mut self, offer: SnapshotOffer, now: Instant) -> SnapshotMessage {
        self.phase = Phase::Offered(offer.clone());
        (self.send, self.wanted) = (0, 0);
        (self.last_message_at, self.last_offer_at) = (now, now);
        if self.first_kept() > 0 {
            self.restart_reading();
        }
        SnapshotMessage::Offer(offer)
    }

    /// Returns the number of the first chunk that is still kept.
    fn first_kept(&self) -> u32 {
        self.window.front().map_or(self.read, |chunk| chunk.number)
    }

    fn forget_acknowledged(&mut self) {
        while self.window.front().is_some_and(|chunk| chunk.number < self.wanted) {
            self.window.pop_front();
        }
        self.send = self.send.max(self.wanted);
    }

    /// Restarts the reading, because the member needs a chunk that is no longer kept. Chunks that
    /// the member has are read again, but not sent.
    fn restart_reading(&mut self) {
        self.after = None;
        self.read = 0;
        if self.reader == Reader::Done {
            self.reader = Reader::Idle;
        }
        self.window.clear();
        self.rows_kept = 0;
        self.send = self.wanted;
    }
}

impl Sender {
    /// Creates the sender of one boot.
    pub(crate) fn of_boot(boot: Boot) -> Self {
        Self { ids_used: first_number(boot), ..Self::default() }
    }

    /// Returns the index of the snapshot that is open for a member.
    pub(super) fn open_index(&self, member: NodeId) -> Option<Index> {
        match &self.active.get(&member)?.phase {
            Phase::Opening => None,
            Phase::Held(HeldOffer { offer, .. })
            | Phase::Offered(offer)
            | Phase::Accepted(offer) => Some(offer.start.index),
        }
    }

    /// Queues `to` for a snapshot, because the core requires one.
    pub(crate) fn need(&mut self, to: NodeId) {
        let known = self.active.contains_key(&to) || self.resting.contains_key(&to);
        if !known && !self.waiting.contains(&to) {
            self.waiting.push_back(to);
        }
    }

    /// Gives up all snapshots, because this node no longer leads, or leads in another term.
    pub(crate) fn abort(&mut self) -> Vec<TransferAction> {
        self.waiting.clear();
        self.resting.clear();
        self.refusals.clear();
        let active = std::mem::take(&mut self.active);
        active
            .into_values()
            .map(|out| TransferAction::Job(SnapshotJob::Close { id: out.id }))
            .collect()
    }

    /// Returns the member that receives the snapshot with this id.
    pub(crate) fn member(&self, id: u64) -> Option<NodeId> {
        self.active.iter().find(|(_, out)| out.id == id).map(|(&to, _)| to)
    }

    /// Keeps an open snapshot until its confirmation.
    pub(crate) fn hold(&mut self, to: NodeId, held: HeldOffer) {
        if let Some(out) = self.active.get_mut(&to) {
            out.phase = Phase::Held(held);
        }
    }

    /// Returns the snapshots that wait for their confirmation.
    pub(crate) fn held(&self) -> Vec<(NodeId, HeldOffer)> {
        let held = self.active.iter().filter_map(|(&to, out)| match &out.phase {
            Phase::Held(held) => Some((to, held.clone())),
            _ => None,
        });
        held.collect()
    }

    /// Offers a snapshot that is open and confirmed. Without an offer, the snapshot has failed.
    pub(crate) fn opened(
        &mut self,
        to: NodeId,
        offer: Option<SnapshotOffer>,
        now: Instant,
    ) -> Vec<TransferAction> {
        let Some(out) = self.active.get_mut(&to) else { return Vec::new() };
        let Some(offer) = offer else { return self.fail(to, now) };
        vec![TransferAction::Send(to, out.begin(offer, now))]
    }

    /// Handles a chunk that was read. Without a chunk the snapshot is closed, and has failed.
    pub(crate) fn read(
        &mut self,
        to: NodeId,
        chunk: Option<SnapshotChunk>,
        now: Instant,
    ) -> Vec<TransferAction> {
        let Some(out) = self.active.get_mut(&to) else { return Vec::new() };
        let Some(chunk) = chunk else { return self.fail(to, now) };
        if out.reader != Reader::Busy {
            return Vec::new();
        }
        out.reader = Reader::Idle;
        // This chunk belongs to a reading that was restarted meanwhile.
        if chunk.number != out.read {
            return Vec::new();
        }
        out.after = chunk.rows.last().map(|row| row.key.clone());
        out.read += 1;
        if chunk.is_last {
            out.reader = Reader::Done;
        }
        out.rows_kept += chunk.rows.len() as u64;
        out.window.push_back(chunk);
        out.forget_acknowledged();
        Vec::new()
    }

    /// Handles the member's report of the next chunk that it needs.
    pub(crate) fn progress(
        &mut self,
        to: NodeId,
        (id, next, done): (u64, u32, bool),
        now: Instant,
    ) -> Vec<TransferAction> {
        let Some(out) = self.active.get_mut(&to).filter(|out| out.id == id) else {
            return Vec::new();
        };
        out.last_message_at = now;
        if let Phase::Offered(offer) = &out.phase {
            out.phase = Phase::Accepted(offer.clone());
        }
        if done {
            self.refusals.remove(&to);
            self.active.remove(&to);
            return vec![TransferAction::Job(SnapshotJob::Close { id }), TransferAction::Ended(to)];
        }
        if next != out.wanted {
            out.wanted = next;
            out.last_progress_at = now;
            out.last_offer_at = now;
        }
        if next < out.first_kept() {
            out.restart_reading();
        }
        out.forget_acknowledged();
        Vec::new()
    }

    /// Handles the member's rejection of a snapshot.
    pub(crate) fn refused(
        &mut self,
        to: NodeId,
        id: u64,
        reason: SnapshotRefusal,
        now: Instant,
    ) -> Vec<TransferAction> {
        let Some(out) = self.active.get_mut(&to).filter(|out| out.id == id) else {
            return Vec::new();
        };
        if reason == SnapshotRefusal::Unknown {
            let again = out.offer().cloned().map(|offer| out.begin(offer, now));
            return Vec::from_iter(again.map(|offer| TransferAction::Send(to, offer)));
        }
        log::warn!(member = %to, %reason, "a member rejected a snapshot");
        self.refusals.insert(to, reason);
        self.fail(to, now)
    }

    /// Returns all steps that are due at `now`, within the limit of bytes per second.
    pub(crate) fn advance(&mut self, bytes_per_second: u64, now: Instant) -> Vec<TransferAction> {
        let mut steps = Vec::new();
        if self.waiting.is_empty() && self.resting.is_empty() && self.active.is_empty() {
            return steps;
        }

        let rested = self.resting.iter().filter(|(_, until)| **until <= now);
        for to in rested.map(|(&to, _)| to).collect::<Vec<_>>() {
            self.resting.remove(&to);
            steps.push(TransferAction::Ended(to));
        }
        for to in self.active.keys().copied().collect::<Vec<_>>() {
            steps.extend(self.advance_one(to, bytes_per_second, now));
        }
        while self.active.len() < limits::SNAPSHOTS_AT_ONCE
            && let Some(to) = self.waiting.pop_front()
        {
            self.ids_used += 1;
            let id = self.ids_used;
            self.active.insert(to, Outgoing::new(id, now));
            steps.push(TransferAction::Job(SnapshotJob::Open { id }));
        }
        steps
    }

    /// Returns the time without a message from a member after which its snapshot is given up.
    fn patience(&self) -> Span {
        mutant!(SilentMemberBlocksSnapshots, return GIVE_UP_AFTER);
        if self.waiting.is_empty() { GIVE_UP_AFTER } else { GIVE_UP_FOR_OTHERS_AFTER }
    }

    fn advance_one(
        &mut self,
        to: NodeId,
        bytes_per_second: u64,
        now: Instant,
    ) -> Vec<TransferAction> {
        let patience = self.patience();
        let out = self.active.get_mut(&to).expect("callers pass a member with an active snapshot");
        let Some(offer) = out.offer() else { return Vec::new() };
        if now.since(out.last_message_at) >= patience {
            log::warn!(member = %to, "a member stopped responding during a snapshot");
            return self.fail(to, now);
        }

        let mut steps = Vec::new();
        if now.since(out.last_offer_at) >= OFFER_INTERVAL {
            steps.push(TransferAction::Send(to, SnapshotMessage::Offer(offer.clone())));
            out.last_offer_at = now;
        }
        if !out.is_accepted() {
            return steps;
        }

        // Without progress, a chunk may have been lost: resend from the one the member expects.
        if out.send > out.wanted && now.since(out.last_progress_at) >= RESEND_AFTER {
            out.send = out.wanted;
            out.last_progress_at = now;
        }
        while self.pace <= now
            && let Some(offset) = out.send.checked_sub(out.first_kept())
            && let Some(chunk) = out.window.get(offset as usize)
        {
            if out.send == out.wanted {
                out.last_progress_at = now;
            }
            let bytes = chunk.size_bytes() as u64;
            let micros = bytes.saturating_mul(1_000_000) / bytes_per_second.max(1);
            self.pace = self.pace.max(now) + Span::from_micros(micros);
            steps.push(TransferAction::Send(to, SnapshotMessage::Chunk(chunk.clone())));
            out.send += 1;
        }

        if out.reader == Reader::Idle && out.window.len() < limits::SNAPSHOT_CHUNKS_IN_FLIGHT {
            out.reader = Reader::Busy;
            let number = out.read;
            let after = out.after.clone();
            steps.push(TransferAction::Job(SnapshotJob::Read { id: out.id, number, after }));
        }
        steps
    }

    /// Returns when to call [`advance`](Self::advance) next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let patience = self.patience();
        let of_active = self.active.values().filter(|out| out.offer().is_some()).flat_map(|out| {
            let sends = out.is_accepted() && (out.send as usize) < out.read as usize;
            let resends = out.is_accepted() && out.send > out.wanted;
            [
                Some(out.last_message_at + patience),
                Some(out.last_offer_at + OFFER_INTERVAL),
                sends.then_some(self.pace),
                resends.then_some(out.last_progress_at + RESEND_AFTER),
            ]
        });
        self.resting.values().copied().map(Some).chain(of_active).flatten().min()
    }

    /// Returns the status of all outgoing snapshots.
    pub(crate) fn status(&self) -> Vec<SnapshotStatus> {
        let blank = |member, phase| SnapshotStatus {
            member,
            outgoing: true,
            phase,
            index: Index(0),
            rows: 0,
            rows_done: 0,
            refusal: self.refusals.get(&member).copied(),
        };

        let waiting = self.waiting.iter().map(|&to| blank(to, SnapshotPhase::Waiting));
        let resting = self.resting.keys().map(|&to| blank(to, SnapshotPhase::Failed));
        let active = self.active.iter().map(|(&to, out)| SnapshotStatus {
            index: out.offer().map_or(Index(0), |offer| offer.start.index),
            rows: out.offer().map_or(0, |offer| offer.rows),
            rows_done: out.rows_kept - out.window.iter().map(|c| c.rows.len() as u64).sum::<u64>(),
            ..blank(
                to,
                if matches!(out.phase, Phase::Held(_)) {
                    SnapshotPhase::Waiting
                } else {
                    SnapshotPhase::Transferring
                },
            )
        });
        waiting.chain(resting).chain(active).collect()
    }

    fn fail(&mut self, to: NodeId, now: Instant) -> Vec<TransferAction> {
        let Some(out) = self.active.remove(&to) else { return Vec::new() };
        self.resting.insert(to, now + RETRY_PAUSE);
        vec![TransferAction::Job(SnapshotJob::Close { id: out.id })]
    }
}
