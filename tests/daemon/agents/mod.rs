//! Tests agents, and the port on which members serve them.

mod clients;
mod failover;
mod forwarding;
mod grants;
mod limits;
mod port;
mod tokens;
mod views;
