//! Leader election: in steps with `/v1/lead`, and on a stream with `/v1/elections` (`election.rs`).
//!
//! `replica/leases/steps.rs` decides about steps. Start at `step.rs`.
//!
//! | file | job |
//! |---|---|
//! | `step.rs`, `candidate.rs` | reads a request, and serves a `DELETE` |
//! | `local.rs`, `relayed.rs` | serves a step on this host, or behind an agent (`agent.rs`) |
//! | `campaign.rs` | carries out the decisions for both |
//! | `wait.rs`, `turn.rs`, `response.rs` | delays and words the response |
//! | `reports.rs` | lists the candidates as services |
//! | `handover.rs` | takes candidates out of their queues between requests |
//!
//! A request is a loop in `campaign.rs`: the engine names the next action, and the loop carries it
//! out. A first step writes twice, for the queue entry and for the list of services. It needs no
//! keepalive, because its lease deadline counts from a write that followed the request. A repeated
//! step needs only a keepalive. Requests from agents run the same loop.

mod agent;
mod campaign;
mod candidate;
pub(super) mod election;
mod handover;
mod local;
mod probe;
mod relayed;
mod reports;
mod response;
mod step;
pub(super) mod turn;
mod wait;

pub(super) use agent::{barred_candidates, is_queued};
pub(super) use candidate::leave;
pub(super) use handover::hand_over;
pub(super) use probe::{check, get};
pub(super) use step::request_step;
