//! Reads the configuration file: turns YAML into a validated [`Config`], or reports every error at
//! once.
//!
//! A file is read in three steps, each in its own module:
//! 1. `yaml/` turns the text into a tree. The line and column of each node can be found again.
//! 2. `file` compares the tree with the schema: known keys, kinds of values, ranges.
//! 3. `check` compares the settings with each other, and adds the defaults from `options`.
//!    `declared` completes a file that is the same on all hosts.
//!
//! Step 3 ignores a setting that is invalid by itself, so that each error is reported only once.
//!
//! Lower layers do not know this folder: each has its own options, which `options` creates.
//! `docs/reference/configuration.md` and `examples/quorumd.yaml` explain each key, and a test
//! compares both with the code.

mod access;
mod agents;
mod check;
mod declared;
mod file;
#[cfg(test)]
mod hostile_test;
mod inline_secrets;
mod options;
mod own_address;

#[cfg(test)]
mod config_test;

pub(crate) use access::uid_or_range;
pub use agents::Agents;
pub use check::{load, parse};
pub(crate) use declared::has_data;
pub use declared::{Bootstrap, Declared};
pub(crate) use options::DATA_DIR;
pub use options::{Config, History, Http, Limits, MemberRole, Seed, Socket, TlsFiles};
pub(crate) use options::{SOCKET_MODE, SOCKET_PATH};
pub use quorumd_support::yaml::{ConfigError, Finding};
