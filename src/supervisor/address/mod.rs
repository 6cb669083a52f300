//! Virtual IPs as the work under an election.
//!
//! `work.rs` adds and removes the addresses, and `lifetime.rs` explains why they are gone before
//! another host has them. The other files talk to the kernel and the neighbours.

mod announce;
mod conflict;
mod interface;
mod ip;
mod lifetime;
mod netlink;
pub(super) mod work;

pub(crate) use announce::Announcer;
pub use interface::{Interface, interface_name, interface_with};
pub(crate) use ip::{Address, address};
pub use lifetime::Renewal;
pub(crate) use lifetime::{LIFETIME_MIN, SUCCESSOR_WAITS, TTL_MIN};
pub(crate) use netlink::{Assignment, LinkChanges};
