//! The commands of `quorumctl`: each has a file or a folder with its arguments and its code.

pub(super) mod access;
pub(super) mod agents;
pub(super) mod backup;
pub(super) mod barrier;
pub(super) mod bootstrap;
pub(super) mod ca;
pub(super) mod cluster;
pub(super) mod diagnosis;
pub(super) mod elect;
mod entries;
pub(super) mod files;
pub(super) mod history;
pub(super) mod key_log;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod lock;
pub(super) mod members;
pub(super) mod node;
pub(super) mod once;
pub(super) mod pause;
pub(super) mod reboot;
pub(super) mod services;
mod takeover;
pub(super) mod token;
pub(super) mod transfer;
pub(super) mod watch;
pub(super) mod work;
