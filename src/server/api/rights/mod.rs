//! Decides whether a caller may do what it requests, for both APIs.
//!
//! Start at `permit.rs`, which applies the access rules of `host/`. `split.rs` and
//! `restore_wait.rs` refuse applications while the cluster must not serve them.

pub(super) mod access;
mod grant_leases;
pub(super) mod old_format;
pub(super) mod permit;
mod quota;
pub(super) mod reservation;
pub(super) mod restore_wait;
pub(super) mod split;
