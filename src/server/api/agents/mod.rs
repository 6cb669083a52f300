//! Serves agents, which nobody trusts: the member checks everything.
//!
//! `port.rs` accepts a connection within the limits of `handshakes.rs`. `client.rs` checks each
//! request against `routes.rs` and `budget.rs`, and the usual handlers then check its rights.
//!
//! `roster.rs` knows who is connected. Operators see that through `list.rs`, and the problems
//! through `report.rs` and `compare.rs`.

mod client;
mod handshakes;
mod names;
pub(super) mod port;
mod routes;
mod session;
