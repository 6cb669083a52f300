//! Says what a cluster may have forgotten, because most of its voters have lost their newest data.
//!
//! Nothing can bring back such writes and locks, so the other checks ask here before they report a
//! lost write or a second holder. A loss never excuses a stale read, or a token that does not rise.

use std::ops::Range;

use crate::history::{Event, Record, Time};

/// At the time `at`, the cluster went back to a state that it had during `kept`, or to none.
pub struct Loss {
    pub at: Time,
    pub kept: Option<Range<Time>>,
}

pub struct Losses(pub Vec<Loss>);

impl Losses {
    pub fn of(history: &[Record]) -> Self {
        let losses = history.iter().filter_map(|record| match &record.event {
            Event::WentBack { to } => Some(Loss { at: record.at, kept: to.clone() }),
            _ => None,
        });
        Self(losses.collect())
    }

    /// Returns true if what happened at the time `earlier` may be forgotten at the time `later`.
    pub fn may_forget(&self, earlier: Time, later: Time) -> bool {
        self.between(earlier, later)
            .any(|loss| loss.kept.as_ref().is_none_or(|kept| kept.start <= earlier))
    }

    pub fn between(&self, earlier: Time, later: Time) -> impl Iterator<Item = &Loss> {
        self.0.iter().filter(move |loss| earlier < loss.at && loss.at < later)
    }
}
