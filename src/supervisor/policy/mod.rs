//! Decides when a host queues for its work, yields it and tries again, without any I/O.
//!
//! | file | decides |
//! |---|---|
//! | `rounds.rs` | each step from one wait for the lock to the next, and what is listed |
//! | `tenure.rs` | when a holder yields although its lease is valid |
//! | `restart.rs` | what follows the end of each kind of work, and after which pause |
//! | `preference.rs` | which candidate yields to which |
//! | `contest.rs` | which of two services gets a virtual IP that both claim |
//! | `placement.rs` | which hosts a drain or a move excludes |
//! | `maintenance.rs` | when `unmanage` and `manage` turn the supervision off and on |
//!
//! `supervisor/rounds.rs` carries the steps out. `testscripts/` shows them for several hosts, and
//! `tests/sim/supervisors/` runs them against a simulated cluster. Except about maintenance and
//! contests, a wrong decision can cause only an outage: the lock and `machine.rs` prevent a second
//! holder.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

mod contest;
pub mod maintenance;
mod placement;
mod preference;
mod restart;
mod rounds;
#[cfg(test)]
mod script_test;
mod tenure;

pub use contest::Contest;
pub use placement::Placement;
pub use preference::{Preference, QueueEntries, better_behind, preempting, with_followed};
pub use restart::Restart;
pub use rounds::{Duty, Input, Notice, Rounds, Settings, Survey};
pub use tenure::{Observation, Obstacle, ObstacleKind, Tenure};
