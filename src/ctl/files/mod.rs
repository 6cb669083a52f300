//! `quorumctl files`: renders files from keys, and copies the files of directories into keys.
//!
//! This is a service of its own, beside the daemon. It talks to the daemon through `client/`, as
//! every other program does, so that templates and commands never run in the process that votes.
//!
//! - `config.rs` reads the configuration file into `options.rs`.
//! - `run.rs` starts the tasks, and handles signals. `status.rs` reports their results, without
//!   the part of a `failure.rs` that may quote a value.
//! - `renderer.rs` takes the keys of each rendered file (`inputs.rs`) from one shared copy
//!   (`key_cache.rs`), and finds the files that change together (`changes.rs`). `batch.rs` installs
//!   and reloads them.
//! - `rendered_file.rs` has the steps for one file: it makes the content (`content.rs`,
//!   `template/`, `variables.rs`), replaces the file (`target_file.rs`, `acl.rs`) and runs commands
//!   (`command.rs`, `command_output.rs`). `scripts.rs` finds out whether a command uses the paths
//!   that it is given.
//! - `template_process.rs` runs `template/` in a child process.
//! - `follow.rs` repeats the turns of a published directory.
//! - `publisher.rs` does one turn of a directory: it lists the files (`published_directory.rs`),
//!   decides about each key (`publish_rule.rs`) and writes the keys. `publish_note.rs` knows which
//!   keys are its own. `key_probe.rs` finds their revisions if the user may not read them.
//!   `writers.rs` knows which files are unfinished, and `publish_start.rs` finds the first note.
//! - `state_file.rs` keeps the notes that survive a restart, and `note_owner.rs` decides which
//!   configuration may use them.
//!
//! All tasks share one thread, and use the disk on that thread. So a task that is dropped stops
//! between two steps, never within one. A slow disk delays other entries, and no vote.

mod acl;
mod batch;
mod changes;
mod command;
mod command_output;
mod config;
#[cfg(test)]
mod config_test;
mod content;
mod failure;
#[cfg(test)]
mod files_test;
mod follow;
mod inputs;
mod key_cache;
mod key_probe;
mod note_owner;
#[cfg(test)]
mod notes_test;
mod options;
mod publish_note;
mod publish_rule;
mod publish_start;
mod published_directory;
mod publisher;
mod rendered_file;
mod renderer;
mod run;
mod scripts;
mod state_file;
mod status;
mod target_file;
mod template;
mod template_process;
mod variables;
mod writers;

pub use config::{check, load};
pub use run::{run, run_once, service_id};
pub use template_process::{serve_templates, stop_template_process};
