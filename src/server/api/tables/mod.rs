//! What a member remembers between requests. None of it is replicated.
//!
//! - Connections: `admission.rs` limits them, and `bound.rs` ends their leases. Start there.
//! - Steps and timed locks: `grants.rs`, `open_steps.rs` and `handovers.rs`.
//! - Agents: `roster.rs`, `agent.rs`, `budget.rs` and `new_records.rs`.

pub(super) mod admission;
pub(super) mod agent;
pub(super) mod bound;
pub(super) mod budget;
pub(super) mod counters;
pub(super) mod grants;
pub(super) mod handovers;
pub(super) mod new_records;
pub(super) mod open_steps;
pub(super) mod options;
pub(super) mod poll_cache;
pub(super) mod roster;
pub(super) mod usage;
