//! Serves the local API: HTTP/1.1 on a unix socket, and on a loopback TCP port if one is
//! configured.
//!
//! `docs/reference/api.md` describes all requests and responses. This folder turns requests into
//! operations and reads of `node/`, and their outcomes into responses and streams. It contains no
//! rules about keys, leases or queues.
//!
//! Each file here has the handlers of one resource. A request passes through:
//!
//! - `http/server.rs`, which accepts the connection, and `http/route.rs`, which finds the handler;
//! - the handler, such as `kv::put`, which parses the request with `http/`, then checks the access
//!   rules and calls the node with `shared/`;
//! - `http/problem.rs` if it fails. Only that file chooses between 503 (not applied) and 504
//!   (unknown).
//!
//! A stream is a future in the body of its response, which hyper drops when the peer disconnects.
//! The guards of `shared/bound.rs` are dropped with it, and end the leases and queue entries that
//! were bound to the connection.
//!
//! `etcd/` serves the etcd-compatible API on a separate port.

mod admin;
mod agents;
mod backup;
mod context;
mod elections;
mod etcd;
mod health;
mod keys;
mod leases;
mod listeners;
mod locks;
mod members;
mod queues;
mod rights;
pub(crate) mod routes;
mod services;
mod tables;
#[cfg(test)]
mod tests;

pub use agents::port::AgentPort;
pub use context::services::{ReloadRequest, Services};
pub(crate) use health::agent_list::agents_for_member;
pub use health::cluster::status_for_member;
pub use listeners::server::{Listeners, serve};
pub use listeners::starting::{answer_not_ready, fail_health_checks};
pub use tables::options::Options;
pub use tables::roster::Roster;

/// Another path to [`quorumd_client::messages`], which released programs import.
pub use quorumd_client::messages as types;
