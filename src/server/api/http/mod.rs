//! HTTP itself: connections, routes, parameters, bodies, errors and streams.
//!
//! - Before a handler: `server.rs` accepts connections (`starting.rs` until the node has started),
//!   `connection.rs` closes silent ones, `loopback.rs` and `metrics_port.rs` guard the TCP ports,
//!   and `route.rs` finds the handler. `admission.rs` limits the connections, and `priority.rs`
//!   says who may exceed the limits.
//! - What a handler reads: `request.rs`, `params.rs` and `body.rs`.
//! - What it returns: `response.rs`, `stream.rs` or `problem.rs`.
//! - What both may cost: `json_size.rs` and `room.rs`.

mod loopback_port;
mod metrics_port;
pub(super) mod server;
pub(super) mod starting;
