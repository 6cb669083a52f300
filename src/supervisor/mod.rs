//! Runs a command or a systemd unit, or keeps an address, while a lock or an election is held, and
//! lets go only after the last of it has ended.
//!
//! All run in the same loops: `rounds.rs` waits for the hold and starts the work, and `keep.rs`
//! stops the work in time (`stopping.rs`) and then releases the hold. `candidate.rs` says when a
//! host gives way although it could hold.
//!
//! The lease is not bound to `quorumctl`, because the daemon would then end it while the work of a
//! killed `quorumctl` still runs. Instead `quorumctl` renews it, and keeps an *heir* informed. If
//! `quorumctl` dies or hangs, the heir adopts the hold and runs `keep.rs` in its place.
//!
//! | work | heir | informed by |
//! |---|---|---|
//! | a command (`command.rs`) | its guard (`guard.rs`) | a socket (`orders.rs`) |
//! | a unit (`unit.rs`) | `unit-stop`, which systemd runs | a file (`unit_notes.rs`) |
//! | an address (`address.rs`) | the kernel, which only removes it | its lifetime |
//!
//! A command runs below two processes:
//!
//! ```text
//! quorumctl lock        forwards signals, and stops CMD with all its descendants (supervise.rs)
//!   quorumctl __guard   runs until the last descendant of CMD has ended
//!     quorumctl __exec  becomes CMD, in its own session; the kernel kills it when the guard dies
//! ```
//!
//! Both are subreapers (prctl(2), PR_SET_CHILD_SUBREAPER), so that no descendant escapes by forking
//! twice, or by leaving its process group or session. When a subreaper has no children left, no
//! descendant is left either.
//!
//! Only the fencing token in `QUORUMD_TOKEN` protects the resource in these cases:
//!
//! - Both get SIGKILL at once: CMD dies, but its descendants keep running.
//! - Both get SIGSTOP: CMD keeps running while the lease expires.
//! - CMD changes to another user: it cannot be signalled.

pub(crate) mod address;
mod candidate;
mod command;
pub(super) mod exit;
mod hold;
mod keep;
pub(super) mod notices;
mod rounds;
pub(super) mod signals;
mod single_run;
mod stopping;
mod unit;
mod watchdog;

#[cfg(test)]
mod slew_test;

pub(crate) use address::work::serve_address;
pub(crate) use candidate::CandidateOptions;
pub(crate) use candidate::queue::Queue;
pub(crate) use command::CommandOptions;
pub(crate) use command::guard::{ExecArgs, GuardArgs};
pub use command::guarded::OwnProgram;
pub(crate) use command::guarded::Supervised;
pub(crate) use hold::{HoldRequest, Ttl, wait_and_hold};
pub(crate) use single_run::{Program, SingleRun};
pub(crate) use unit::{UnitOptions, UnitStop};
