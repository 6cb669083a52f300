//! Carries the time of a grant from a member's clocks to those of an agent.
//!
//! The caller counts from when it sent its request, so a grant must cover the wait, the way back
//! and `for`. A member can only prove a lower bound of the first, and knows nothing of the second.
//! Two additions spare the agent a further write for the difference:
//!
//! - A [`SignOfLife`] has the agent's clocks, so only the time since then needs a margin.
//! - A [`Leeway`] says how much longer the claim lasts. The agent passes on only what its caller
//!   lacks, so the lock ends no later than it must.

use quorumd_base::Span;
use serde::{Deserialize, Serialize};

use crate::state::{ClockReading, Sidecar};

/// An agent accepts a grant that lacks this much. A grant without leeway always lacks a round trip.
const SHORTFALL_MAX: Span = Span::from_millis(20);

/// What the clocks of an agent have shown, before it sent this to a member as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SignOfLife {
    /// The run of the agent.
    pub sidecar: Sidecar,
    /// Its clocks.
    pub now: ClockReading,
}

/// What a member adds to its grant to an agent, as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leeway {
    /// The agent may add up to this much to the granted time.
    pub spare_ms: u64,
}

/// What an agent makes of a member's grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentGrant {
    /// The time for the caller.
    pub until: Span,
    /// True if the agent should extend the lock before it responds.
    pub is_short: bool,
}

impl AgentGrant {
    /// Decides about a grant for a caller that needs the lock for `length` from now. `granted`,
    /// `elapsed` and the result count from the arrival of the caller's request.
    pub fn new(granted: Span, leeway: Leeway, elapsed: Span, length: Span) -> Self {
        let wanted = elapsed + length;
        let most = granted + Span::from_millis(leeway.spare_ms);
        let until = wanted.clamp(granted, most);
        Self { until, is_short: until <= elapsed || until + SHORTFALL_MAX < wanted }
    }
}
