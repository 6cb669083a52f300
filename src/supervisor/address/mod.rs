//! A virtual IP as the work under an election.
//!
//! `work.rs` adds and removes the address, and `lifetime.rs` explains why it is gone before another
//! host has it. The other files read its configuration, and talk to the kernel and the neighbours.

mod announce;
mod file;
mod interface;
mod lifetime;
mod netlink;
pub(super) mod work;

pub(crate) use announce::Announcer;
pub(crate) use file::{AddressOptions, Followed, load};
pub(crate) use interface::{Interface, interface_name, interface_with, removal_warning};
pub(crate) use lifetime::{Renewal, SUCCESSOR_WAITS};
pub(crate) use netlink::{Assignment, LinkChanges};
