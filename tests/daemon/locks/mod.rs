//! Tests locks and elections, and the work that runs under them.

pub mod candidates;
pub mod containers;
pub mod fenced;
pub mod holder;
pub mod lead;
mod leader_poll;
pub mod lock_guarantee;
pub mod namespaces;
pub mod never_two;
pub mod once;
mod outdated_tokens;
mod pause_names;
pub mod process_bound;
mod renewed;
pub mod running;
pub mod rust_client;
pub mod service_reports;
pub mod services;
mod shared_id;
mod shared_key;
mod slips;
mod takeover;
mod timed;
pub mod unit_hold;
mod watched_pid;
mod without_pidfds;
