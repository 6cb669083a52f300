//! Decides whether a caller may do what it requests, for both APIs.
//!
//! Start at `permit.rs`, which applies the access rules of `host/`. `gate.rs` refuses
//! applications while the cluster must not serve them.

pub(super) mod access;
pub(super) mod gate;
mod grant_leases;
pub(super) mod permit;
mod quota;
pub(super) mod reservation;
