//! Accepts the connections of all ports, and runs the API's tasks.
//!
//! Start at `server.rs`. `starting.rs` responds until the node has started, and `loopback_port.rs`
//! and `metrics_port.rs` guard the TCP ports.

mod loopback_port;
mod metrics_port;
pub(super) mod server;
pub(super) mod starting;
