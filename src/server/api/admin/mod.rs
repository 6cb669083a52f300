//! Handlers for operators: the bootstrap, the CA, join tokens, and unmanaged services.
//!
//! `enroll/` and `services/` do the work. Start at `tokens.rs`.

pub(super) mod bootstrap;
pub(super) mod ca;
pub(super) mod management;
pub(super) mod tokens;
