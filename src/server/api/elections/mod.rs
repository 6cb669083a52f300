//! Leader election: in steps with `/v1/lead`, and on a stream with `/v1/elections` (`election.rs`).
//!
//! `replica/leases/steps.rs` decides about steps. Start at `step.rs`, which carries that out for a
//! request, as `handover.rs` does between requests. `agent.rs` has what differs for a candidate
//! behind an agent, and `services/applications.rs` lists the candidates.

mod agent;
mod candidate;
pub(super) mod election;
mod handover;
mod probe;
mod step;
pub(super) mod turn;

pub(super) use agent::is_queued;
pub(super) use candidate::leave;
pub(super) use handover::hand_over;
pub(super) use probe::{check, get};
pub(super) use step::request_step;
