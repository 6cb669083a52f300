//! The command line program `quorumctl`.
//!
//! Each group of commands has a file with its arguments and its code, which uses only
//! [`crate::client`]. `command.rs` lists all commands, `exit.rs` lists the exit statuses, and
//! `output.rs` formats the output.
//!
//! `under_hold/` runs the commands and units of `lock` and `elect`.

pub(crate) mod command;
pub(crate) mod commands;
mod confirm;
mod dashboard;
mod files;
mod habits;
mod http_server;
mod json_key;
pub(crate) mod output;
pub(crate) mod patience;
pub(crate) mod session;
mod yaml;

#[cfg(test)]
mod command_test;
#[cfg(test)]
mod habits_test;

pub use crate::supervisor::OwnProgram;
pub use command::run;
pub use session::VERSION;
