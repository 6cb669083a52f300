//! Measures for how long the replica thread is busy without taking events. Meanwhile the node
//! responds to no request, and sends no heartbeats.

use quorumd_base::{Instant, Span};

/// The time after which a pause is forgotten, at the earliest.
const MEMORY: Span = Span::from_secs(60);

/// The longest pause of the last one to two minutes.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// The longest pause since `since`.
    current: Span,
    /// The longest pause in the minute before.
    previous: Span,
    since: Instant,
}

impl Pauses {
    /// Notes that the thread was busy from `start` to `end`.
    pub(super) fn add(&mut self, start: Instant, end: Instant) {
        if end.since(self.since) >= MEMORY {
            self.previous = self.current;
            self.current = Span::ZERO;
            self.since = end;
        }
        self.current = self.current.max(end.since(start));
    }

    /// Returns the longest pause.
    pub(super) fn longest(&self) -> Span {
        self.current.max(self.previous)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, Span};

    use super::Pauses;

    #[test]
    fn a_pause_is_remembered_for_at_least_a_minute() {
        let mut pauses = Pauses::default();
        let at = |secs| Instant::ZERO + Span::from_secs(secs);
        pauses.add(at(70), at(75));
        pauses.add(at(135), at(136));
        assert_eq!(pauses.longest(), Span::from_secs(5));
        pauses.add(at(196), at(197));
        assert_eq!(pauses.longest(), Span::from_secs(1));
    }
}
