//! `quorumctl watch`: prints changes, or runs a command for each.

pub(super) mod command;
pub(super) mod cursor;
pub(super) mod event;
pub(super) mod exec;
