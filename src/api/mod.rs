//! Serves the local API: HTTP/1.1 on a unix socket, and on a loopback TCP port if one is
//! configured.
//!
//! `docs/api.md` describes all requests and answers. This folder turns requests into operations and
//! reads of `node/`, and their outcomes into answers and streams. It contains no rules about keys,
//! leases or queues.
//!
//! A request passes through these files:
//!
//! - `server.rs` accepts the connection and enforces the limits of connections.
//! - `route.rs` finds the handler.
//! - `params.rs` and `body.rs` parse the query, the headers and the body.
//! - `permit.rs` asks the access rules.
//! - The file of the resource, such as `kv.rs`, contains the handler.
//! - `problem.rs` maps errors to HTTP statuses. Only this file chooses between 503 (not applied)
//!   and 504 (unknown).
//!
//! A stream is a future in the body of its response (`stream.rs`). When the peer disconnects, hyper
//! drops the future. The guards of `bound.rs` are dropped with it, and end the leases and places
//! that were bound to the connection.
//!
//! `etcd/` answers the same requests in the protocol of etcd, on a port of its own.

mod access;
mod backup;
mod barrier;
mod bound;
mod ca;
mod changes;
mod cluster;
mod context;
mod election;
mod etcd;
mod health;
mod help;
mod history;
#[cfg(test)]
mod hostile_test;
mod http;
mod kv;
mod lease;
#[cfg(test)]
mod load_test;
mod lock;
mod members;
mod metrics;
#[cfg(test)]
mod openapi_test;
mod permit;
#[cfg(test)]
mod permit_test;
mod place;
#[cfg(test)]
mod place_test;
mod reservation;
#[cfg(test)]
mod socket_test;
mod status;
mod tokens;
mod txn;
mod watch;

pub use context::Options;
pub use http::server::{Listeners, serve};
pub use http::starting::answer_not_ready;

/// Another path to [`crate::messages`], which released programs import.
pub use crate::messages as types;
