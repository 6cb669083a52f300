//! The program `quorumd`: the threads, clocks, files and sockets around one replica.
//!
//! Each module uses only the engine and those above it in this list:
//!
//! | module | job |
//! |---|---|
//! | [`pki`] | certificates and TLS settings |
//! | [`peer`] | mTLS connections between daemons |
//! | [`node`] | runs the replica and carries out its actions |
//! | [`enroll`] | join tokens, certificate renewal and CA rotation |
//! | [`host`] | local processes: their identity, their access rights and their leases |
//! | [`telemetry`] | logs and metrics |
//! | `sidecar` | HTTP and grants, as far as members and agents share them |
//! | [`api`] | the HTTP API and the etcd-compatible API |
//! | [`agent`] | the sidecar that forwards to a member |
//! | [`config`] | the configuration file |
//! | [`daemon`] | starts, reloads and stops the process |
//!
//! Start at `daemon/run.rs`, and at `api/routes/route.rs`, which lists the whole API.

#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]

pub mod agent;
pub mod api;
pub mod config;
pub mod daemon;
pub mod enroll;
#[cfg(test)]
mod fixtures;
pub mod host;
pub mod node;
pub mod peer;
pub mod pki;
mod sidecar;
pub mod telemetry;
