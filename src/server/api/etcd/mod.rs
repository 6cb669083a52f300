//! Serves etcd's API (version 3) on a loopback port: gRPC, and the JSON gateway on the same port.
//!
//! `docs/reference/etcd.md` describes what is offered, and how it differs from etcd. This folder
//! translates each request to a request of the local API. Both APIs check and wait with the same
//! code. Nothing here decides about keys, leases or queues.
//!
//! - Start at `server.rs`, which finds the method of a request. `transport.rs` runs it for both
//!   protocols, with the messages and errors of `wire/`.
//! - `range.rs`, `kv.rs`, `txn.rs`, `watch.rs`, `lease.rs`, `lock.rs`, `cluster.rs`, `alarm.rs`,
//!   `snapshot.rs` and `health.rs` contain the methods, which share `call.rs` and `keys.rs`.
//! - `watcher.rs` sends the events of one watch, `bolt.rs` writes etcd's database file, and
//!   `hung.rs` finds members that do not respond.

mod alarm;
mod bolt;
mod call;
mod cluster;
mod health;
mod hung;
mod keys;
mod kv;
mod lease;
mod lock;
mod range;
mod server;
mod snapshot;
mod transport;
mod txn;
mod txn_plan;
mod txn_response;
mod watch;
mod watcher;
mod wire;

pub(super) use alarm::alarm_note;
pub(super) use call::Client;
pub use server::etcd_paths;
pub(super) use server::serve_connection;
