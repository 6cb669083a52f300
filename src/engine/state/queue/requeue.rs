//! Gives new tokens to those who were waiting when the numbers rose or jumped. Format 9.
//!
//! A lost history may have granted the lock with greater tokens than theirs. So such a waiter is
//! never told that it holds. When its turn comes, its daemon moves it to the end of the queue,
//! under the same lease. The earlier waiters do that one after the other, and so keep their order.
//!
//! Only the waiter's own request moves it. A holder, which may be working, is never moved:
//!
//! - A candidate or a timed lock has been granted nothing until its first claim.
//! - For all others, the state remembers the *late holders*, whose turn came with a low token.

use quorumd_base::{Feature, LeaseId, RequestId, Revision, Token, mutant};

use super::EntryRecord;
use crate::state::digest::late_holder_hash;
use crate::state::machine::Effects;
use crate::state::{
    Claim, Lease, LeaseKind, Mode, Outcome, QueueName, Refusal, Row, RowKey, StateMachine,
    queue_key,
};

impl StateMachine {
    /// Returns true if the token is from before the last rise, or from an earlier epoch.
    pub(crate) fn is_too_low_for_new_holder(&self, token: Token) -> bool {
        mutant!(WaiterKeepsLowToken, return false);
        let floor = self.gaps.last().map_or(self.epoch_revision, |gap| gap.to);
        Feature::RequeuedWaiters.is_in(self.format) && token.get() <= floor.get()
    }

    /// Returns true if the first claim of this candidate or timed lock needs a new token.
    pub(crate) fn needs_token_for_claim(&self, lease: &Lease, token: Token) -> bool {
        lease.generation == Claim::NONE_YET && self.is_too_low_for_new_holder(token)
    }

    /// Returns true if the turn of this queue entry has come, but its token is too low.
    pub fn is_late_holder(&self, token: Token) -> bool {
        self.late_holders.contains(&token)
    }

    /// Returns true if any queue has a late holder.
    pub(crate) fn has_late_holders(&self) -> bool {
        !self.late_holders.is_empty()
    }

    /// Returns the late holders that no sidecar moves or ends by itself. Visits every queue.
    pub(crate) fn late_holders_without_sidecar(&self) -> impl Iterator<Item = (&QueueName, Token)> {
        let is_grant =
            |lease: &Lease| matches!(lease.kind(), LeaseKind::Candidate | LeaseKind::Timed);
        self.queues.iter().flat_map(move |(name, queue)| {
            let in_slots = queue.entries.iter().take(queue.holder_count());
            let late = in_slots.filter(|entry| self.is_late_holder(entry.token));
            late.filter(move |entry| !self.lease(entry.lease).is_some_and(is_grant))
                .map(move |entry| (name, entry.token))
        })
    }

    /// Returns true if an entry that was first in `revision` may have been a late holder then. The
    /// state forgets that once the entry has left or has its new token.
    pub fn may_have_been_late(&self, name: &QueueName, token: Token, revision: Revision) -> bool {
        if self.entry_record(name, token).is_some() {
            return self.is_late_holder(token);
        }

        // Further gaps may have followed `revision`.
        let mut floors = self.gaps.iter().map(|gap| gap.to).chain([self.origin_revision()]);
        self.is_too_low_for_new_holder(token)
            && floors.any(|floor| token.get() <= floor.get() && floor < revision)
    }

    /// Notes that a waiter has become a holder.
    pub(super) fn note_turn(&mut self, token: Token) {
        if self.is_too_low_for_new_holder(token) && self.late_holders.insert(token) {
            self.digest.add(late_holder_hash(token));
            self.unsaved.create(RowKey::LateHolder(token), Row::LateHolder);
        }
    }

    pub(super) fn forget_late_holder(&mut self, token: Token) {
        if self.late_holders.remove(&token) {
            self.digest.subtract(late_holder_hash(token));
            self.unsaved.remove(RowKey::LateHolder(token));
        }
    }

    /// Applies `Operation::Requeue`.
    pub(crate) fn requeue(
        &mut self,
        request: RequestId,
        name: &QueueName,
        lease: LeaseId,
        mode: Mode,
        effects: &mut Effects,
    ) -> Outcome {
        let Some(entry) = self.entry_of_lease(name, lease, mode).cloned() else {
            return Refusal::NotHeld.into();
        };

        let candidate = self.lease(lease).filter(|it| {
            it.candidate().is_some()
                && self.candidate_of(it).is_some_and(|own| own.token == entry.token)
        });
        // With a new token, the candidate's entry would no longer be the oldest of its lease.
        if candidate.is_some_and(Lease::is_shared) {
            return Refusal::LeaseOfGrant.into();
        }

        let is_waiting_candidate =
            candidate.is_some_and(|it| self.needs_token_for_claim(it, entry.token));
        if !is_waiting_candidate && !self.is_late_holder(entry.token) {
            // Another request was faster, and relies on the entry too (`withdraw.rs`).
            self.set_repeated_acquire(entry.token, request);
            return self.acquired(name, lease, entry.token, effects);
        }

        let renewed = Token(self.revision.next().get());
        if let Some(&repeated) = self.repeated_acquires.get(&entry.token) {
            self.set_repeated_acquire(renewed, repeated);
        }
        self.take_hold(entry.token);
        self.recreate_key(&entry.key, effects);
        self.acquired(name, lease, renewed, effects)
    }

    /// Returns true if this lease has a queue entry in this mode, whatever its token.
    pub(crate) fn is_queued(&self, name: &QueueName, lease: LeaseId, mode: Mode) -> bool {
        self.entry_of_lease(name, lease, mode).is_some()
    }

    fn entry_of_lease(&self, name: &QueueName, lease: LeaseId, mode: Mode) -> Option<&EntryRecord> {
        let (_, content) = self.keys.content(&queue_key(name, lease, mode))?;
        let entry = self.entry_record(name, Token(content.create_revision.get()))?;
        (entry.lease == lease).then_some(entry)
    }
}
