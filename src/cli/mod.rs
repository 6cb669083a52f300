//! The command line program `quorumctl`.
//!
//! Each group of commands has a file with its arguments and its code, which uses only
//! [`crate::client`]. `command.rs` lists all commands, `exit.rs` lists the exit statuses, and
//! `output.rs` formats the output.
//!
//! `under_hold/` runs the commands and units of `lock` and `elect`.

mod access;
mod address;
mod backup;
mod barrier;
mod ca;
mod cluster;
mod command;
mod confirm;
mod diagnosis;
mod elect;
mod exit;
mod files;
mod habits;
mod history;
mod http_server;
mod json_key;
mod key_log;
mod kv;
mod lease;
mod live;
mod lock;
mod members;
mod node;
mod notices;
mod once;
mod output;
mod patience;
mod pause;
mod reboot;
mod session;
mod signals;
mod token;
mod under_hold;
mod watch;
mod yaml;

#[cfg(test)]
mod command_test;
#[cfg(test)]
mod habits_test;

pub use command::run;
pub use session::VERSION;
pub use under_hold::OwnProgram;
