//! Divides the limit on open files between the callers and the daemon itself, which must always be
//! able to open its data, reach its peers and respond with a refusal.

use std::os::fd::{AsFd, AsRawFd};

use quorumd_base::Priority;
use rustix::process::{Resource, getrlimit};

/// Open files per connection of a caller: its socket and its process.
const PER_CONNECTION: u64 = 2;
/// Open files that applications cannot take, unless that is more than half of the limit. Half of
/// them are the reserve for supervisors and administration, and the others are for the daemon.
const RESERVED: u64 = 256;

fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns true if this descriptor must not be kept for an application.
pub fn is_reserved_file(descriptor: impl AsFd) -> bool {
    priority_for_file(descriptor) != Some(Priority::Application)
}

/// Returns the lowest priority of a caller for whom this descriptor may be kept. The kernel gives
/// out the lowest free number, so a high one shows that few are left, whatever has the others.
pub(crate) fn priority_for_file(descriptor: impl AsFd) -> Option<Priority> {
    let number = descriptor.as_fd().as_raw_fd().unsigned_abs() as usize;
    let limit = usize::try_from(limit()).unwrap_or(usize::MAX);
    let reserved = (RESERVED as usize).min(limit / 2);
    [Priority::Application, Priority::Supervisor, Priority::System]
        .into_iter()
        .find(|priority| number < priority.limit(limit - reserved, reserved / 2))
}

/// Fails with a message for the operator if this process cannot have so many connections.
pub fn check_open_files(connections: usize) -> Result<(), String> {
    let needed = PER_CONNECTION * connections as u64 + RESERVED;
    let limit = limit();
    if needed <= limit {
        return Ok(());
    }
    Err(format!(
        "`limits.connections: {connections}` needs {needed} open files, but this process may have \
         only {limit}: raise LimitNOFILE= and restart the daemon, or lower `limits.connections`"
    ))
}
