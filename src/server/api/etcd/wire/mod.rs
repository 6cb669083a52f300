//! The messages and errors of etcd's API, as gRPC and as JSON.
//!
//! Start at `messages.rs`. `authority.rs` repairs a header of old clients.

pub(super) mod authority;
pub(super) mod decode;
pub(super) mod encode;
pub(super) mod fault;
pub(super) mod json;
pub(super) mod messages;
