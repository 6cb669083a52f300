//! Serves the local API: HTTP/1.1 on a unix socket, and on a loopback TCP port if one is
//! configured.
//!
//! `docs/reference/api.md` describes all requests and responses. This folder turns requests into
//! operations and reads of `node/`, and their outcomes into responses and streams. It contains no
//! rules about keys, leases or queues. Start at `routes/route.rs`, which lists the whole API.
//!
//! 1. `listeners/` accepts the connection, and `routes/` finds the handler.
//! 2. The handler is in the folder of its resource, such as `keys/`, `locks/` or `elections/`. It
//!    parses the request with `sidecar/http/`, checks it with `rights/`, and calls the node through
//!    its `context/`.
//!
//! A stream is a future in the body of its response, which hyper drops when the peer disconnects.
//! The guards of `tables/bound.rs` are dropped with it, and end the leases and queue entries that
//! were bound to the connection.
//!
//! `etcd/` and `agents/` serve the etcd-compatible API and the agents, each on a port of its own.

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
pub use etcd::etcd_paths;
pub(crate) use health::agent_list::agents_for_member;
pub use health::cluster::status_for_member;
pub use listeners::server::{Listeners, serve};
pub use listeners::starting::{answer_not_ready, fail_health_checks};
pub use routes::route::route_patterns;
pub use tables::options::Options;
pub use tables::roster::Roster;
