//! `quorumctl watch`: prints changes, or runs a command for each.
//!
//! `command.rs` has the arguments. With `--exec`, `exec.rs` runs the command, `event.rs` is its
//! input, and `cursor.rs` remembers where the next start resumes.

pub(crate) mod command;
mod cursor;
mod event;
mod exec;
pub(super) mod reader;
