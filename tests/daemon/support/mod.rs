//! What the tests share.
//!
//! - `agents.rs` makes clusters that serve agents, and starts agents.
//! - `clock.rs` shifts the clocks of programs.
//! - `harness.rs` makes clusters and nodes.
//! - `http.rs` sends HTTP requests to a node.
//! - `machine.rs` lets a test run alone.
//! - `network.rs` cuts the connections between nodes.
//! - `workload.rs` writes continuously, and checks that no write was lost or applied twice.
//! - `sidecar.rs` puts the callers of a test behind agents.
//! - `started.rs` starts single programs.

pub mod agents;
pub mod clock;
pub mod harness;
pub mod http;
pub mod machine;
pub mod network;
pub mod sidecar;
pub mod started;
pub mod workload;
