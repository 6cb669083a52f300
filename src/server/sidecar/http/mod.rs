//! HTTP without routes: connections, parameters, bodies, errors and streams.
//!
//! - What a handler reads: `request.rs`, `params.rs` and `body.rs`. Start there.
//! - What it returns: `response.rs`, `stream.rs` or `problem.rs`. Only `problem.rs` chooses between
//!   503 (not applied) and 504 (unknown).
//! - What both may cost: `head.rs`, `http2.rs`, `json_size.rs`, `room.rs` and `memory.rs`.
//! - `connection.rs` finds silent connections, and `loopback.rs` guards the TCP port.

pub(crate) mod body;
pub(crate) mod connection;
pub(crate) mod foreign;
pub(crate) mod head;
pub(crate) mod http2;
pub(crate) mod json_size;
pub(crate) mod loopback;
pub(crate) mod memory;
mod memory_lane;
pub(crate) mod params;
#[cfg(test)]
mod params_test;
pub(crate) mod problem;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod room;
pub(crate) mod stream;
