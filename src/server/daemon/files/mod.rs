//! Creates and checks the files of a node before it starts.
//!
//! Start at `check.rs`, whose checks every start repeats. `node_files.rs` writes the files for
//! `init` and `join`, and `volume.rs` those of a node that sets itself up.

pub(super) mod access;
pub(super) mod admission;
pub(super) mod check;
mod daemon_user;
pub(super) mod dev_agent;
pub(super) mod dev_files;
#[cfg(test)]
mod dev_files_test;
pub(super) mod node_files;
pub(super) mod run_options;
pub(super) mod volume;
