//! Tests the commands of `quorumctl` that hold no lock.

pub mod audit;
pub mod cli;
pub mod cluster;
pub mod files;
pub mod files_notes;
pub mod files_together;
mod files_work;
pub mod habits;
pub mod key_log;
pub mod least_rights;
mod looking;
mod moves;
pub mod odd_input;
mod private_output;
pub mod publish;
pub mod reboot;
mod repeats;
mod templates;
pub mod timed_locks;
pub mod transfer;
pub mod ui;
mod undo_prefix;
mod unix;
mod values;
pub mod watch_exec;
