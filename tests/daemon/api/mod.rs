//! Tests the HTTP API, the etcd-compatible API and their access rules.

pub mod access;
pub mod bad_input;
mod configuration;
pub mod etcd;
pub mod identity;
pub mod leaks;
pub mod load_balancer;
pub mod memory;
pub mod monitoring;
pub mod node;
mod packages;
pub mod python;
mod report_owners;
pub mod rights;
pub mod scripted;
pub mod status;
pub mod user_limits;
pub mod watched_leases;
