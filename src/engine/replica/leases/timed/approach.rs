//! Decides whether a waiter sends its claim again as it nears the head of its queue.
//!
//! The claim in its queue entry is too old by the end of a long queue (`early_claim.rs`). A new one
//! saves the second write of the hand-over, but only if the turn comes soon. In a queue of long
//! holds it would be one more write for nothing.

use quorumd_base::{Instant, Span, limits};

/// A waiter is near its turn if at most this many others wait before it. Its new claim then has the
/// time of one hand-over to reach the log.
pub const NEAR_WAITERS_MAX: usize = 1;
/// A claim up to this age has half of its time left, and stays.
const KEPT_AGE_MAX: Span = Span::from_millis(limits::EARLY_CLAIM_AGE_MAX.as_millis() / 2);
/// In a queue that needs longer for each place, a new claim is stale at the turn too.
const TIME_PER_PLACE_MAX: Span = Span::from_millis(150);

/// How far a waiter has come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Approach {
    #[default]
    NotQueued,
    /// When the wait began, and behind how many waiters.
    Far(Instant, usize),
    Near,
}

impl Approach {
    /// Notes how many others wait before the waiter. Returns true if it should claim again now,
    /// which happens at most once.
    pub(super) fn advance(&mut self, waiters_before: usize, now: Instant) -> bool {
        match (*self, waiters_before <= NEAR_WAITERS_MAX) {
            (Self::NotQueued, false) => *self = Self::Far(now, waiters_before),
            (Self::NotQueued, true) => *self = Self::Near,
            (Self::Far(since, at_first), true) => {
                *self = Self::Near;
                let (waited, places) = (now.since(since), (at_first - waiters_before) as u64);
                return waited > KEPT_AGE_MAX && waited <= TIME_PER_PLACE_MAX.times(places);
            }
            (Self::Far(..), false) | (Self::Near, _) => {}
        }
        false
    }
}
