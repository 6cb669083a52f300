//! Tests the built programs: real processes, real sockets, and nodes that are killed.
//!
//! All tests are in one program, because each test program links the whole library. Each file
//! covers one topic. These files contain what the tests share:
//!
//! - `harness.rs` makes clusters and nodes.
//! - `http.rs` sends HTTP requests to a node.
//! - `network.rs` cuts the connections between nodes.
//! - `workload.rs` writes continuously, and checks that no write was lost or applied twice.
//! - `started.rs` starts single programs.

#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

mod harness;
mod http;
mod network;
mod never_back;
mod started;
mod workload;

mod access;
mod api_scripts;
mod backup;
mod bad_input;
mod candidates;
mod certs;
mod cli;
mod cluster;
mod data_dir;
mod dev;
mod disk_full;
mod divergence;
mod etcd;
mod examples;
mod files;
mod habits;
mod handover;
mod holder;
mod join;
mod key_log;
mod kill;
mod lock_guarantee;
mod members;
mod monitoring;
mod namespaces;
mod never_two;
mod odd_input;
mod once;
mod partition;
mod pause;
mod peer_port;
mod process_bound;
mod publish;
mod python;
mod readme;
mod reboot;
mod recover;
mod rights;
mod run;
mod running;
mod snapshot;
mod status;
mod surroundings;
mod ui;
mod unit_hold;
mod units;
mod upgrade;
mod watch_exec;
