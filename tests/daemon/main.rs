//! Tests the built programs: real processes, real sockets, and nodes that are killed.
//!
//! All tests are in one program, because each test program links the whole library. Each file
//! covers one topic, and `support/` has what they share.

#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

mod agents;
mod api;
mod cluster;
mod ctl;
mod libraries;
mod locks;
mod manual;
mod setup;
mod support;
