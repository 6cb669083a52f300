//! Removes the queue entry of a waiter that has disconnected, unless another request relies on it.
//!
//! A caller with a lease of its own may request the same lock again, through any node, and finds
//! the same queue entry. The node of its first request may notice the disconnect much later. So the
//! state remembers the last request that found each entry.

use quorumd_base::{Feature, NodeId, RequestId, Revision, Token, mutant};

use crate::state::digest::repeated_acquire_hash;
use crate::state::machine::Effects;
use crate::state::{Command, Holder, Operation, Outcome, QueueName, Row, RowKey, StateMachine};

impl StateMachine {
    /// Notes the request if its outcome names a queue entry that existed before. That includes a
    /// retry under an idempotency key.
    pub(crate) fn note_repeated_acquire(&mut self, command: &Command, outcome: &Outcome) {
        let Operation::Acquire(acquire) = &command.operation else { return };
        let &Outcome::Acquired { token, .. } = outcome else { return };
        if !Feature::Withdraw.is_in(self.format) || matches!(acquire.holder, Holder::New(_)) {
            return;
        }

        // The revision of this command has not been counted yet, so a new entry's token is larger.
        let existed_before = token.get() <= self.revision.get();
        if existed_before && self.place(&acquire.queue, token).is_some() {
            self.set_repeated_acquire(token, command.request);
        }
    }

    pub(super) fn set_repeated_acquire(&mut self, token: Token, request: RequestId) {
        self.forget_repeated_acquire(token);
        self.repeated_acquires.insert(token, request);
        self.digest.add(repeated_acquire_hash(token, request));
        self.unsaved.set(RowKey::RepeatedAcquire(token), Row::RepeatedAcquire(request));
    }

    /// Forgets the repeated request for a queue entry, if there is one.
    pub(crate) fn forget_repeated_acquire(&mut self, token: Token) {
        if let Some(request) = self.repeated_acquires.remove(&token) {
            self.digest.subtract(repeated_acquire_hash(token, request));
            self.unsaved.remove(RowKey::RepeatedAcquire(token));
        }
    }

    /// Returns true if the node has the lease of this queue entry, or has requested the entry first
    /// or last.
    pub(crate) fn is_entry_of(&self, name: &QueueName, token: Token, node: NodeId) -> bool {
        let Some(entry) = self.entry_record(name, token) else { return false };
        let creation = || self.key_log(&entry.key, Revision(token.get())).next();

        self.lease(entry.lease).is_some_and(|lease| lease.node == node)
            || self.repeated_acquires.get(&token).is_some_and(|last| last.node == node)
            || creation().and_then(|it| it.author).is_some_and(|author| author.node == node)
    }

    /// Applies `Operation::Withdraw`.
    pub(crate) fn withdraw(
        &mut self,
        request: RequestId,
        name: &QueueName,
        token: Token,
        effects: &mut Effects,
    ) -> Outcome {
        mutant!(DisconnectReleasesLock, return self.release(name, token, effects));
        match self.repeated_acquires.get(&token) {
            // Only the request that has ended could have told the caller that it holds.
            None => self.release(name, token, effects),
            // Any of the requests may have told it. The last one decides about the wait.
            Some(last) if last.node == request.node && last.sequence < request.sequence => {
                self.cancel_wait(name, token, effects)
            }
            Some(_) => Outcome::Done { revision: self.revision },
        }
    }
}
