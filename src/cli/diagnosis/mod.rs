//! `quorumctl doctor` and `quorumctl debug`: what is wrong with a cluster.

pub(super) mod archive;
pub(super) mod debug;
pub(super) mod doctor;
pub(super) mod findings;
