//! Shifts the wall clock of single programs with libfaketime. Their monotonic clocks stay right.
//!
//! No test starts a program through faketime(1). Each killed user of the library leaves a semaphore
//! that is named after its process id, and that wrapper fails if it gets the same id.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support::harness::Node;

/// Shifts the clock of a program by an offset such as `+30d`.
pub fn shift(command: &mut Command, offset: &str) {
    preload(command).env("FAKETIME", offset);
}

/// Makes the clock of a daemon follow [`set`].
pub fn make_settable(command: &mut Command, node: &Node) {
    preload(command).env("FAKETIME_TIMESTAMP_FILE", offset_file(node));
    command.env("FAKETIME_CACHE_DURATION", "1");
}

/// Sets the offset of a node's clock. A running daemon sees it within two seconds.
pub fn set(node: &Node, offset: &str) {
    quorumd::support::os::replace_file(&offset_file(node), 0o644, format!("{offset}\n")).unwrap();
}

fn offset_file(node: &Node) -> PathBuf {
    node.home.join("clock")
}

fn preload(command: &mut Command) -> &mut Command {
    command.env("LD_PRELOAD", library());
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1")
}

fn library() -> PathBuf {
    // Debian has a folder for each architecture.
    let subfolders = fs::read_dir("/usr/lib").unwrap().flatten().map(|entry| entry.path());
    let folders = ["/usr/local/lib", "/usr/lib64", "/usr/lib"].map(PathBuf::from);
    let mut paths =
        folders.into_iter().chain(subfolders).map(|it| it.join("faketime/libfaketimeMT.so.1"));
    paths.find(|path| path.exists()).expect("libfaketime is in a folder of libraries below /usr")
}
