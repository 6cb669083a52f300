//! Issues and renews certificates, and manages join tokens and the CA.
//!
//! Start at `issuer.rs`, which decides who receives a certificate.

mod clock_jumps;
pub(super) mod issuer;
pub(super) mod keyring;
pub(super) mod renew;
pub(super) mod rotation;
pub(super) mod secret;
pub(super) mod tokens;
