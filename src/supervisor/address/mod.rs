//! An IP address that moves between hosts: its file, and what the kernel and the neighbours are
//! told about it.
//!
//! Nothing here knows the cluster. `supervisor/address/work.rs` decides when this host has the
//! address, and `lifetime.rs` explains why it is gone before another host has it.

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
