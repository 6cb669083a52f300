//! Helpers for the operating system, logging and YAML, which know nothing of the cluster.
//!
//! Each module stands alone, so start at the one that you need. The client uses only [`os`], and
//! the others need the feature `daemon`.

#![allow(missing_docs, reason = "most items are public only for the other packages")]
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]

#[cfg(feature = "daemon")]
pub mod accept;
#[cfg(feature = "daemon")]
pub mod file_watch;
#[cfg(feature = "daemon")]
pub mod logging;
pub mod os;
#[cfg(feature = "daemon")]
pub mod secrets;
#[cfg(feature = "daemon")]
pub mod socket_owner;
#[cfg(feature = "daemon")]
pub mod systemd;
#[cfg(feature = "daemon")]
pub mod terminal;
#[cfg(feature = "daemon")]
pub mod when_woken;
#[cfg(feature = "daemon")]
pub mod yaml;
