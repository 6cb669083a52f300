//! Finds out which cluster a node belongs to, and which peers belong to it too.
//!
//! Start at `bootstrap.rs` for a blank node, and at `peer_auth.rs`, which judges each hello.

pub(super) mod bootstrap;
mod continuity;
pub(super) mod peer_auth;
pub(super) mod request;
pub(super) mod starting;
