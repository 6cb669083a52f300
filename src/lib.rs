//! quorumd: cluster coordination as a sidecar.
//!
//! | to see how | read |
//! |---|---|
//! | a request finds its handler | `api/http/route.rs` |
//! | a key is written | `api/kv.rs`, `replica/requests/mod.rs`, `state/keys/mod.rs` |
//! | a lock is taken | `api/lock.rs`, `api/shared/place.rs`, `state/queue/mod.rs` |
//! | a lease expires | `replica/leases/expiry.rs` |
//! | a certificate is renewed | `enroll/renew.rs` asks, `enroll/issuer.rs` signs |
//! | `quorumctl lock` kills its command | `supervisor/`: `keep.rs`, else `guard.rs` |
//! | the daemon starts | `daemon/run.rs`, `daemon/services.rs` |
//!
//! The modules, lowest layer first. `tests/tidy/layers.rs` lists what each one may use. A module
//! marked *pure* reads no clock, does no input or output and starts no thread.
//!
//! - [`base`]: types that all layers share
//! - [`raft`]: the consensus protocol (pure)
//! - [`state`]: the replicated state machine (pure)
//! - [`watch`]: recent history and the position of each watcher in it (pure)
//! - [`wire`]: encoding of everything that is stored or sent between processes
//! - [`storage`]: the durable log and the durable state
//! - [`replica`]: one member as a synchronous object that receives events and returns actions
//! - [`os`]: small helpers for files, times and random bytes
//! - [`pki`]: certificates and TLS settings
//! - [`peer`]: connections between daemons
//! - [`node`]: the running daemon: threads and tasks around one replica
//! - [`enroll`]: how a host joins the cluster: tokens, certificates, the change of members
//! - [`host`]: services for the processes of this host: identity of callers, access rules
//! - `file_watch`: tells when files may have changed
//! - [`telemetry`]: logs and metrics
//! - [`messages`]: the JSON of the local API
//! - [`api`]: the local HTTP API
//! - [`client`]: an asynchronous client of the local API
//! - `yaml`: YAML files whose mistakes are reported with line and column
//! - [`config`]: the configuration file of the daemon
//! - `files`: files that are rendered from keys, and directories that are published as keys
//! - `address`: an IP address that moves between hosts
//! - [`daemon`]: starts, reloads and stops the process
//! - [`cli`]: the command line `quorumctl`
//!
//! With the feature `client` alone, the library contains only the client and what it uses.

#![forbid(unsafe_code)]
#![warn(missing_docs)]
#![warn(
    clippy::unwrap_used,
    clippy::dbg_macro,
    clippy::todo,
    clippy::unimplemented,
    clippy::print_stdout
)]
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

// The simulator's disk (`tests/sim/disk.rs`) imports this library as `quorumd`. The unit tests of
// `storage/` include the same file, so the name must also resolve inside the library.
#[cfg(test)]
extern crate self as quorumd;

#[doc(hidden)]
#[macro_use]
pub mod base;

pub mod client;
pub use client::messages;

#[cfg(feature = "daemon")]
#[doc(hidden)]
pub mod ctl;
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub mod engine;
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub mod server;
#[cfg(feature = "daemon")]
#[doc(hidden)]
pub mod supervisor;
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
