//! Derives the lease of a candidate from the `for` and the `ttl` of its request.
//!
//! Only the request knows the length of its step. A lease says no more than that it covers all of
//! its steps, because a candidate may choose a time to live that leaves nothing to spare.

use quorumd_base::{Span, limits};

use super::deadlines::{on_slowest_clock, ttl_covering};

/// By default, the time that a leader has between the end of a step and the grant of the next one.
const TIME_BETWEEN_STEPS: Span = Span::from_secs(3);
/// A lease that is longer than the default is shortened if that saves more than this. So a `for`
/// that keeps changing causes few writes.
const WORTH_SHORTENING: Span = Span::from_secs(5);

/// The length of a step, and the lease that covers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    length: Span,
    chosen_ttl: Option<Span>,
}

impl Step {
    /// Returns a step with the default time to live.
    pub const fn of(length: Span) -> Self {
        Self { length, chosen_ttl: None }
    }

    /// Returns this step with a chosen time to live, or `None` if that is too short or too long.
    pub fn with_ttl(self, ttl: Span) -> Option<Self> {
        let is_valid = (self.least_ttl()..=limits::TTL_MAX).contains(&ttl);
        is_valid.then_some(Self { chosen_ttl: Some(ttl), ..self })
    }

    /// Returns the length on the caller's clock.
    pub fn length(self) -> Span {
        self.length
    }

    /// Returns true if the candidate has chosen its time to live.
    pub fn has_chosen_ttl(self) -> bool {
        self.chosen_ttl.is_some()
    }

    /// Returns the time to live of a leader's lease.
    pub fn ttl(self) -> Span {
        self.chosen_ttl.unwrap_or(self.default_ttl())
    }

    /// Returns the time to live that covers this step, and the time until the next one.
    pub fn default_ttl(self) -> Span {
        ttl_covering(self.length) + TIME_BETWEEN_STEPS
    }

    /// Returns the shortest time to live that a candidate may choose.
    pub fn least_ttl(self) -> Span {
        ttl_covering(self.length).max(limits::CANDIDATE_TTL_MIN)
    }

    /// Returns the time to live that a lease needs for the `rest` of earlier steps on this node's
    /// clock, and for the time that this request leaves between steps.
    pub(super) fn ttl_for_earlier(self, rest: Span) -> Span {
        let spare = if self.has_chosen_ttl() { Span::ZERO } else { TIME_BETWEEN_STEPS };
        ttl_covering(on_slowest_clock(rest)) + spare
    }

    /// Returns true if a lease is so long that it would delay the failover after its host's loss.
    pub(super) fn wants_less_than(self, ttl: Span) -> bool {
        match self.chosen_ttl {
            Some(chosen) => ttl > chosen,
            None => ttl > self.default_ttl() + WORTH_SHORTENING,
        }
    }

    /// Returns the time to live of a waiter's lease.
    pub(super) fn waiting_ttl(self) -> Span {
        self.ttl().clamp(limits::WAITING_CANDIDATE_TTL_MIN, limits::WAITING_CANDIDATE_TTL)
    }
}
