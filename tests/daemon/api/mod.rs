//! Tests the HTTP API, the etcd-compatible API and their access rules.

pub mod access;
pub mod bad_input;
pub mod etcd;
pub mod identity;
pub mod load_balancer;
pub mod monitoring;
pub mod python;
pub mod rights;
pub mod scripted;
pub mod status;
