//! The process as its parent sees it: arguments, descriptors, sockets, signals and exit codes.
//!
//! Start at `exit.rs`.

pub(super) mod arguments;
pub(super) mod descriptors;
pub(super) mod exit;
pub(super) mod parent;
pub(super) mod prompt;
pub(super) mod signals;
pub(super) mod sockets;
pub(super) mod watchdog;
