//! Leases that callers grant, renew, list and revoke themselves.
//!
//! Start at `lease.rs`.

pub(super) mod exits;
pub(super) mod lease;
pub(super) mod lease_list;
pub(super) mod takeover;
pub(super) mod user_leases;
