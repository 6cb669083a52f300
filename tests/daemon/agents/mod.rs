//! Tests agents, and the port on which members serve them.

mod clients;
mod defaults;
mod failover;
mod floods;
mod forwarding;
mod grants;
mod hung_disk;
mod left_behind;
mod limits;
mod linger;
mod lock_costs;
mod logs;
mod port;
mod records;
mod roster;
mod rotation;
mod runaway;
mod tokens;
mod unreachable;
mod uplink;
mod views;
