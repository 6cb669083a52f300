//! Finds the handler of a request.
//!
//! Start at `route.rs`, which lists the whole API. `priority.rs` says who may exceed the limits.

mod help;
pub(super) mod priority;
pub(crate) mod route;
mod trace;
