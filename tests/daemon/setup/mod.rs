//! Tests how a daemon is set up and started: configuration, certificates, joining, units.

pub mod certs;
pub mod data_dir;
pub mod declared;
pub mod dev;
pub mod join;
pub mod moves;
mod old_kernel;
pub mod peer_port;
pub mod rises;
pub mod run;
pub mod surroundings;
pub mod units;
