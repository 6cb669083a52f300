//! Detects when files may have changed: configuration, certificates, templates, published files.
//!
//! `daemon/` and `files/` use [`FileWatch`], and read everything again when it wakes them.

mod watcher;
#[cfg(test)]
mod watcher_test;

pub use watcher::FileWatch;
