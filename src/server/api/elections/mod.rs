//! Handles `/v1/lead`, with which an application leads an election in steps.
//!
//! `replica/leases/steps.rs` makes the decisions, and these files carry them out: `step.rs` for a
//! request, and `handover.rs` between requests. `services/applications.rs` lists the candidates.
//! `agent.rs` has what differs for a candidate behind an agent.

mod agent;
mod candidate;
pub(super) mod election;
mod handover;
mod probe;
mod step;

pub(super) use agent::is_queued;
pub(super) use candidate::leave;
pub(super) use handover::hand_over;
pub(super) use probe::{check, get};
pub(super) use step::request_step;
