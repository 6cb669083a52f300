//! The settings of a node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorumd_engine::bootstrap::Seed;

/// The settings of a node.
#[derive(Debug)]
pub struct Options {
    /// The cluster's name.
    pub cluster_name: String,
    /// This node's name.
    pub name: String,
    /// The members from the configuration file. After the first boot, they are only hints.
    pub seeds: BTreeMap<String, Seed>,
    /// The directory of `raft.log` and `state.redb`. Created with mode 0700 if it does not exist.
    pub data_dir: PathBuf,
    /// Writes are rejected below this many free bytes.
    pub reserve_bytes: u64,
    /// Settings of the replica.
    pub replica: quorumd_engine::replica::Options,
}
