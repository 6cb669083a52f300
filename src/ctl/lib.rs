//! The command line program `quorumctl`.
//!
//! Start at `command.rs`, which lists all commands. Each has a file or a folder in `commands/`, and
//! uses the daemon only through [`quorumd_client`]. `dashboard/` is `top` and `ui`, and `files/`
//! renders files from keys, so that templates never run in the process that votes. `output.rs`
//! formats the output. `generator/` writes the systemd drop-ins that keep units from starting on a
//! standby.

#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]

pub(crate) mod command;
mod commands;
mod confirm;
mod dashboard;
mod files;
mod generator;
mod habits;
mod hints;
mod http_server;
mod json_key;
mod json_tree;
mod members_only;
mod output;
mod output_file;
mod own_rights;
mod session;
mod yaml;

#[cfg(test)]
mod command_test;
#[cfg(test)]
mod habits_test;

pub use command::run;
pub use quorumd_base::VERSION;
pub use quorumd_supervisor::OwnProgram;
