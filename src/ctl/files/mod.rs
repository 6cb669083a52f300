//! `quorumctl files`: renders files from keys, and copies the files of directories into keys.
//!
//! This is a service of its own, beside the daemon. It talks to the daemon through `client/`, as
//! every other program does, so that templates and commands never run in the process that votes.
//!
//! - `config.rs` reads the configuration file into `options.rs`.
//! - `run.rs` starts a task for each entry, and handles signals. `follow.rs` repeats the turns of
//!   one entry. `status.rs` reports their results.
//! - `rendered_file.rs` does one turn of a file: it reads the keys (`inputs.rs`), makes the content
//!   (`content.rs`, `template.rs`, `variables.rs`), replaces the file (`target_file.rs`) and runs
//!   commands (`command.rs`).
//! - `publisher.rs` does one turn of a directory: it lists the files (`published_directory.rs`),
//!   decides about each key (`publish_rule.rs`) and writes the keys. `publish_note.rs` knows which
//!   keys are its own.
//! - `state_file.rs` keeps the notes that survive a restart.
//!
//! All tasks share one thread, and use the disk on that thread. So a task that is dropped stops
//! between two steps, never within one. A slow disk delays other entries, and no vote.

pub(super) mod command;
mod config;
#[cfg(test)]
mod config_test;
mod content;
#[cfg(test)]
mod files_test;
mod follow;
mod inputs;
mod options;
mod publish_note;
mod publish_rule;
mod published_directory;
mod publisher;
mod rendered_file;
mod run;
mod state_file;
mod status;
mod target_file;
mod template;
mod variables;

pub use config::{check, load};
pub use run::{run, run_once, service_id};
