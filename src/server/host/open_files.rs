//! Divides the limit on open files between the callers and the daemon itself, which must always be
//! able to open its data, reach its peers and respond with a refusal.

use std::os::fd::{AsFd, AsRawFd};

use rustix::process::{Resource, getrlimit};

/// Open files per connection of a caller: its socket and its process.
const PER_CONNECTION: u64 = 2;
/// Open files that callers cannot take, unless that is more than half of the limit.
const RESERVED: u64 = 256;

fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns true if this descriptor must not be kept for a caller. The kernel gives out the lowest
/// free number, so a high one shows that few are left, whatever has taken the others.
pub fn is_reserved_file(descriptor: impl AsFd) -> bool {
    let (number, limit) = (descriptor.as_fd().as_raw_fd().unsigned_abs(), limit());
    u64::from(number) >= limit - RESERVED.min(limit / 2)
}

/// Fails with a message for the operator if this process cannot have so many connections.
pub fn check_open_files(connections: usize) -> Result<(), String> {
    let (needed, limit) = (PER_CONNECTION * connections as u64 + RESERVED, limit());
    if needed <= limit {
        return Ok(());
    }
    Err(format!(
        "`limits.connections: {connections}` needs {needed} open files, but this process may have \
         only {limit}: raise LimitNOFILE= and restart the daemon, or lower `limits.connections`"
    ))
}
