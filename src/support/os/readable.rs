//! Lets a task wait until a descriptor is readable.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Registers a descriptor with tokio.
///
/// tokio deprecates this safe constructor, because a type may return another descriptor later. An
/// `OwnedFd` keeps the same one until it is dropped, and the unsafe constructor requires nothing
/// else.
#[expect(deprecated, reason = "the replacement is unsafe, and an OwnedFd keeps its contract")]
pub fn watch_readable(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(descriptor, Interest::READABLE)
}
