//! Runs a command, a systemd unit, a virtual IP or a job while this host holds a lock or leads an
//! election, and releases the lock only after the last of that work has ended.
//!
//! Start at `machine.rs`, which decides when work starts and stops, without any I/O. `runner.rs`
//! carries its decisions out. Around them, `rounds.rs` waits for the lock and repeats, and
//! `single_run.rs` runs a job once. `policy/` decides when a host queues and yields, also without
//! I/O. `service/` puts units, virtual IPs and a check under one lease, and `listing.rs` reports to
//! the cluster.
//!
//! `kernel/` finds out whether units have really stopped, and `fence/` resets the host if not.
//! `management/` suspends all this while a service is unmanaged.
//!
//! The lease is not bound to `quorumctl`, because the daemon would then end it while the work of a
//! killed `quorumctl` still runs. Instead `quorumctl` renews the lease, and keeps a *guard*
//! informed. If `quorumctl` dies or hangs, the guard adopts the lease and runs the same state
//! machine.
//!
//! | work | guard | informed by |
//! |---|---|---|
//! | `command/` | a process between `quorumctl` and the command | a socket (`channel.rs`) |
//! | `unit/` | `unit-stop`, which systemd runs | a file (`notes.rs`) |
//! | `address/` | the kernel, which only removes it | its lifetime |
//! | `service/` | `unit-stop`, even without units | a file (`lease_note.rs`) |

#![allow(missing_docs, reason = "most items are public only for the other packages")]
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]

pub mod address;
pub mod candidate;
pub mod command;
pub mod exit;
pub mod fence;
pub mod interrupt;
mod kernel;
pub mod listing;
mod machine;
pub mod management;
mod needed_ttl;
pub mod policy;
pub mod process_group;
pub mod reporter;
pub mod retry;
mod rounds;
mod runner;
pub mod service;
pub mod signals;
mod single_run;
mod timing;
pub mod unit;
pub mod voters;
mod watchdog;

#[cfg(test)]
mod machine_test;
#[cfg(test)]
mod slew_test;

pub use address::Renewal;
pub use candidate::queue::Queue;
pub use command::guarded::GuardedCommand;
pub use command::guarded::OwnProgram;
pub use machine::{Action, Cause, Event, Outcome, Supervisor};
pub use service::health::{Health, Verdict};
pub use single_run::{Program, RunEnd, SingleRun};
pub use timing::{Validity, WorkKind};
pub use unit::lifecycle::{CheckPolicy, Lifecycle, UnitAction, UnitCondition};
pub use unit::state::UnitState;
pub use unit::stop_command::{LastRun, StopRule};
