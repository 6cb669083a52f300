//! Serves agents, which nobody trusts: the member checks everything.
//!
//! `port.rs` accepts a connection within the limits of `handshakes.rs`. `client.rs` checks each
//! request against `routes.rs` and `budget.rs`, and the usual handlers then check its rights.

mod budget;
mod client;
pub(super) mod grants;
mod handshakes;
pub(super) mod names;
pub(super) mod port;
pub(crate) mod protocol;
mod routes;
mod session;
