//! Gives the candidate that has led before a jump a new token. Format 7.
//!
//! The key of its queue entry is created again under the same lease, so all steps that were granted
//! stay covered. The waiters would later lead with lower tokens, so they lose their leases first,
//! and join again. `Operation::Claim` does both.

use std::collections::BTreeSet;

use quorumd_base::{Feature, Token};

use super::EntryRecord;
use crate::state::machine::Effects;
use crate::state::{Lease, QueueName, StateMachine, parse_queue_key};

impl StateMachine {
    /// Returns true if a claim replaces this token. Any other candidate with an outdated token
    /// leaves the queue when its steps have ended.
    pub fn may_renew_token(&self, name: &QueueName, token: Token) -> bool {
        // The oldest queue entry of a lease is that of its candidate, so there must be no other.
        let has_led = |lease: &Lease| {
            lease.candidate().is_some()
                && !lease.awaits_first_step()
                && !lease.is_taken_over()
                && lease.keys.iter().filter_map(|key| parse_queue_key(key)).count() == 1
        };
        // Clients join again after the loss of their lease, but not of their queue entry alone.
        let only_waits = |entry: &EntryRecord| {
            self.lease(entry.lease).is_some_and(|it| !it.bind.is_of_daemon() && it.keys.len() == 1)
        };

        Feature::RenewedTokens.is_in(self.format)
            && self.has_jumped()
            && self.is_outdated(token)
            && self.entry_lease(name, token).is_some_and(has_led)
            && !self.is_waiting(name, token)
            && self.entries_behind_leader(name).all(only_waits)
    }

    /// Returns the new token, or the old one if a further claim must remove more waiters.
    pub(super) fn renew_token(
        &mut self,
        name: &QueueName,
        token: Token,
        effects: &mut Effects,
    ) -> Token {
        let waiters: BTreeSet<_> = self.entries_behind_leader(name).map(|it| it.lease).collect();
        if !self.end_leases(&waiters, effects).is_empty() {
            return token;
        }

        let entry = self.entry_record(name, token).expect("only waiters have left").clone();
        let renewed = Token(self.revision.next().get());
        self.renumber_hold(token, renewed);
        self.recreate_key(&entry.key, effects);
        renewed
    }

    fn entries_behind_leader(&self, name: &QueueName) -> impl Iterator<Item = &EntryRecord> {
        self.queues.get(name).into_iter().flat_map(|queue| &queue.entries).skip(1)
    }
}
