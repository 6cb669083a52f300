//! Tests agents, and the port on which members serve them.

mod clients;
mod failover;
mod forwarding;
mod grants;
mod left_behind;
mod limits;
mod linger;
mod port;
mod tokens;
mod uplink;
mod views;
