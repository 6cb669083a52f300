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
//!
//! [`types`] is shared with `client/`, which may use nothing else of this folder.

mod access;
mod answer;
mod backup;
mod barrier;
mod body;
mod bound;
mod ca;
mod changes;
mod cluster;
mod connection;
mod context;
mod election;
mod etcd;
mod health;
mod help;
mod history;
#[cfg(test)]
mod hostile_test;
mod kv;
mod lease;
#[cfg(test)]
mod load_test;
mod lock;
mod loopback;
mod members;
mod metrics;
#[cfg(test)]
mod openapi_test;
mod params;
#[cfg(test)]
mod params_test;
mod permit;
#[cfg(test)]
mod permit_test;
mod place;
#[cfg(test)]
mod place_test;
mod problem;
mod reservation;
mod route;
mod server;
#[cfg(test)]
mod socket_test;
mod starting;
mod status;
mod stream;
mod tokens;
mod txn;
pub mod types;
mod watch;

pub use context::Options;
pub use server::{Listeners, serve};
pub use starting::answer_not_ready;
