//! Remembers the deadlines that the holders of short leases have fetched, so that a planned stop
//! knows who still lacks the extension for the restart.
//!
//! Streams do not count: their messages are sent without a request, and a holder that was paused
//! cannot tell how old they are.

use std::collections::HashMap;

use crate::base::{Instant, LeaseId, limits};

/// The leases whose holders have last fetched an ordinary deadline, with that deadline.
#[derive(Debug, Default)]
pub(super) struct Polls {
    deadlines: HashMap<LeaseId, Instant>,
    /// When the deadlines that have passed are removed next.
    prune_at: Instant,
    is_extended: bool,
}

impl Polls {
    /// Notes that the restart was announced, so that every later poll returns an extended deadline.
    pub(super) fn extended(&mut self) {
        self.is_extended = true;
    }

    /// Notes that the holder of a lease has fetched this deadline.
    pub(super) fn note(&mut self, lease: LeaseId, deadline: Instant, now: Instant) {
        if now >= self.prune_at {
            self.deadlines.retain(|_, deadline| *deadline > now);
            self.deadlines.shrink_to_fit();
            self.prune_at = now + limits::RESTART_TTL;
        }
        if self.is_extended {
            self.deadlines.remove(&lease);
        } else {
            self.deadlines.insert(lease, deadline);
        }
    }

    /// Returns the leases whose holders still rely on an ordinary deadline.
    pub(super) fn unextended(&self, now: Instant) -> impl Iterator<Item = LeaseId> {
        self.deadlines.iter().filter(move |(_, deadline)| **deadline > now).map(|(lease, _)| *lease)
    }
}

#[cfg(test)]
mod tests {
    use super::Polls;
    use crate::base::{Instant, LeaseId, Span};

    #[test]
    fn a_poll_counts_until_its_deadline_or_the_extension() {
        let mut polls = Polls::default();
        let at = |seconds| Instant::ZERO + Span::from_secs(seconds);
        polls.note(LeaseId(1), at(2), at(0));
        polls.note(LeaseId(2), at(2), at(0));
        polls.extended();
        polls.note(LeaseId(2), at(9), at(1));
        assert_eq!(Vec::from_iter(polls.unextended(at(1))), [LeaseId(1)]);
        assert_eq!(polls.unextended(at(2)).count(), 0);
        polls.note(LeaseId(2), at(12), at(10));
        assert!(polls.deadlines.is_empty(), "deadlines that have passed are removed");
    }
}
