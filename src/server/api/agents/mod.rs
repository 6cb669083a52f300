//! Serves agents, which nobody trusts: the member checks everything.
//!
//! Start at `port.rs`, which accepts a connection within the limits of `handshakes.rs`. `client.rs`
//! checks each request against `routes.rs` and `tables/budget.rs`, and the usual handlers then
//! check its rights. `tables/roster.rs` knows who is connected.

mod client;
mod handshakes;
mod names;
pub(super) mod port;
mod routes;
mod session;
