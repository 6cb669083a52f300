//! Sends learners the difference between two configurations instead of the whole second one.
//!
//! A configuration lists all members, so a join would otherwise cost the leader a number of bytes
//! that is quadratic in the number of hosts. Only messages differ: every log has whole entries.
//!
//! A checksum shows whether the receiver has restored the leader's entry. If not, it rejects the
//! append. The leader then sends a probe, whose entries are always whole.

use std::collections::BTreeMap;

use quorumd_base::{Index, Term};

use crate::raft::{Body, Entry, Message, Payload, ProgressState, Raft};
use crate::replica::Replica;
use crate::wire::{LearnerChange, PeerMessage};

/// The differences of the newest configurations, each of which is sent to all learners.
#[derive(Debug, Default)]
pub(super) struct RecentChanges(BTreeMap<(Index, Term), Option<LearnerChange>>);

impl RecentChanges {
    /// Returns the difference that an entry makes, if it is a change of only the learners.
    fn of(&mut self, entry: &Entry, raft: &Raft) -> Option<LearnerChange> {
        let Payload::Membership(after) = &entry.payload else { return None };
        let compare = || {
            let before = raft.membership_at(entry.index.previous())?;
            LearnerChange::between(before, entry.index, after)
        };

        let change = self.0.entry((entry.index, entry.term)).or_insert_with(compare).clone();
        if self.0.len() > LearnerChange::PER_APPEND_MAX {
            self.0.pop_first();
        }
        change
    }
}

impl Replica {
    /// Replaces the configurations in an append by their differences, where that is possible.
    pub(crate) fn with_changes(&mut self, mut message: Message) -> PeerMessage {
        let is_replicating =
            |to| self.raft.progress(to).is_some_and(|it| it.state == ProgressState::Replicate);
        let takes_changes =
            !self.raft.membership().is_voter(message.to) && is_replicating(message.to);

        let mut changes = Vec::new();
        if takes_changes && let Body::AppendRequest { entries, .. } = &mut message.body {
            for entry in entries {
                if changes.len() < LearnerChange::PER_APPEND_MAX
                    && let Some(change) = self.members.recent_changes.of(entry, &self.raft)
                {
                    entry.payload = Payload::Empty;
                    changes.push(change);
                }
            }
        }

        if changes.is_empty() {
            PeerMessage::Raft(message)
        } else {
            PeerMessage::WithChanges { message, changes }
        }
    }

    /// Puts the configurations back into an append.
    pub(crate) fn restore_configurations(&self, message: &mut Message, changes: &[LearnerChange]) {
        let Body::AppendRequest { prev_index, prev_term, entries, .. } = &mut message.body else {
            return;
        };
        let mut current = self.raft.membership_at(*prev_index).cloned();

        for entry in entries.iter_mut() {
            if let Some(change) = changes.iter().find(|change| change.index == entry.index) {
                let Some(restored) = current.as_ref().and_then(|it| change.apply_to(it)) else {
                    // The core rejects an empty append after this entry, unless it has the entry.
                    (*prev_index, *prev_term) = (entry.index, entry.term);
                    return entries.clear();
                };
                entry.payload = Payload::Membership(Box::new(restored));
            }
            if let Payload::Membership(membership) = &entry.payload {
                current = Some((**membership).clone());
            }
        }
    }
}
