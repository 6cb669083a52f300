//! Tests replicas in a cluster with a perfect network, with scenarios and golden scripts.

pub(crate) mod cluster;
pub(super) mod scenarios;
pub(super) mod script_hosts;
pub(super) mod scripts;
