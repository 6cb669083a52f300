//! The Rust client of quorumd, a sidecar for distributed locks, leader election and configuration.
//!
//! ```no_run
//! use quorumd::client::{AcquireOptions, Client, Error};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Error> {
//!     // The daemon of this host: $QUORUMD_SOCKET, or /run/quorumd/quorumd.sock.
//!     let client = Client::from_env();
//!     let lock = client.lock("migrate", &AcquireOptions::default()).await?;
//!     tokio::select! {
//!         written = client.put("app/schema", "42") => println!("revision {}", written?.revision),
//!         loss = lock.lost() => eprintln!("lost the lock: {}", loss.reason()),
//!     }
//!     lock.release().await?;
//!     Ok(())
//! }
//! ```
//!
//! Start at [`client::Client`]. [`messages`] has the JSON of the HTTP API as Rust types. Only these
//! two modules are supported. To build them without the daemon, turn the default features off and
//! the feature `client` on.

// docs/architecture.md is the map of the other modules.

// Only `server/node/heap.rs` has an exception.
#![deny(unsafe_code)]
#![warn(missing_docs)]
#![warn(
    clippy::unwrap_used,
    clippy::dbg_macro,
    clippy::todo,
    clippy::unimplemented,
    clippy::print_stdout
)]
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

// The simulator's disk (`tests/sim/disk.rs`) imports this library as `quorumd`. The unit tests of
// `storage/` include the same file, so the name must also resolve inside the library.
#[cfg(test)]
extern crate self as quorumd;

#[doc(hidden)]
#[macro_use]
#[path = "base/lib.rs"]
pub mod base;

#[path = "client/lib.rs"]
pub mod client;
pub use client::messages;

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[path = "ctl/lib.rs"]
pub mod ctl;
#[cfg(feature = "daemon")]
#[doc(hidden)]
#[path = "engine/lib.rs"]
pub mod engine;
#[cfg(feature = "daemon")]
#[doc(hidden)]
#[path = "server/lib.rs"]
pub mod server;
#[cfg(feature = "daemon")]
#[doc(hidden)]
#[path = "supervisor/lib.rs"]
pub mod supervisor;
#[path = "support/lib.rs"]
mod support;

// The paths that released programs import.
#[doc(hidden)]
pub use support::os;
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub use {
    ctl as cli,
    engine::{raft, replica, state, storage, watch, wire},
    server::{api, config, daemon, enroll, host, node, peer, pki, telemetry},
};
#[cfg(not(feature = "daemon"))]
#[doc(hidden)]
pub mod api {
    pub use crate::messages as types;
}
