//! `quorumctl doctor` and `quorumctl debug`: what is wrong with a cluster.
//!
//! `doctor.rs` collects the facts, and `findings.rs` judges them. `notes.rs` adds what is no
//! problem. `mtu.rs` tests the paths to the members. `debug.rs` gathers what a bug report needs,
//! which `archive.rs` packs.

mod archive;
pub(crate) mod debug;
pub(crate) mod doctor;
mod findings;
mod mtu;
mod notes;
#[cfg(test)]
mod views_test;
