//! What the handlers of several resources need, in HTTP and in `etcd/`. Nothing here imports a
//! handler.
//!
//! - Every request: `services.rs` comes from the daemon, `context.rs` adds the limits and
//!   `counters.rs` the metrics. `permit.rs` and `reservation.rs` say what the caller may do.
//! - Large requests and responses: `memory/`, and `scans.rs` for the time that agents take.
//! - Reading: `page.rs`, `views.rs`, and `long_poll.rs` with `poll_cache.rs` for long polls.
//! - Acquiring: `waiter.rs` joins the queue of a lock, election or barrier, and `queue.rs` finds
//!   and removes a queue entry. The entry's lease comes from `new_lease.rs`, and `bound.rs` ends it
//!   with the connection. `changes.rs` wakes the stream, and `validity.rs` decides what it reports.
//! - Steps and timed locks: `grants.rs` has what this daemon has granted, `timed.rs` serves one
//!   request for a timed lock, and `workers.rs` watches the processes that `pid` names.
//!   `inherited.rs` ends the grants from before a restart, and `open_steps.rs` ends the requests
//!   from before a `DELETE`.

pub(super) mod reboots;
