//! The hardware of a run: hosts, their disks, and the network between them.

pub mod clone;
pub mod disk;
pub mod dns;
mod files;
mod fuse;
pub mod host;
pub mod network;
pub mod programs;
mod proxy;
mod sensors;
pub mod watchdog;

use std::process::{Command, Stdio};

/// Runs a tool that must succeed. `line` has its name and arguments, separated by spaces.
#[track_caller]
pub fn run_tool(line: &str) {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap());
    let output = command.args(words).stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}
