//! The command line program `quorumctl`.
//!
//! Each group of commands has a file with its arguments and its code, which uses only
//! [`crate::client`]. `command.rs` lists all commands, `exit.rs` lists the exit statuses, and
//! `output.rs` formats the output.
//!
//! `under_hold/` runs the commands and units of `lock` and `elect`.

mod access;
mod archive;
mod backup;
mod barrier;
mod ca;
mod cluster;
mod command;
mod debug;
mod doctor;
mod elect;
mod exit;
mod files;
mod findings;
mod history;
mod kv;
mod lease;
mod lock;
mod members;
mod node;
mod notices;
mod output;
mod overview;
mod overview_reader;
mod screen;
mod signals;
mod token;
mod top;
mod ui;
mod under_hold;
mod watch;
mod watch_cursor;
mod watch_event;
mod watch_exec;

#[cfg(test)]
mod command_test;

pub use command::{VERSION, run};
pub use under_hold::OwnProgram;
