//! Why a node does not start, and why a running node stops.

use quorumd_engine::replica::{Divergence, RecoverError};
use quorumd_engine::storage::StorageError;
use quorumd_engine::wire::HelloRefusal;

use crate::peer::PeerError;
use crate::pki::PkiError;

/// The reason why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory belongs to another node.
    #[error(
        "the data directory {path} belongs to node {node} of cluster {cluster}: correct \
         `data_dir`, `name` or `cluster` in the configuration"
    )]
    Directory {
        /// The path of the directory.
        path: String,
        /// The name of the node that the directory belongs to.
        node: String,
        /// The name of that node's cluster.
        cluster: String,
    },
    /// An earlier run has found that the state in the data directory is wrong.
    #[error("{0}")]
    Diverged(String),
    /// The peer port cannot be opened, or the data directory cannot be created.
    #[error("{what}: {source}")]
    Io {
        /// What failed.
        what: String,
        /// The error of the system.
        source: std::io::Error,
    },
    /// A link could not be set up.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// A certificate is invalid.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// No replica can be created from the files.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// Another node rejected this one.
    #[error("{by} rejected this node: {refusal}")]
    Refused {
        /// The name of the node that responded.
        by: String,
        /// The reason.
        refusal: HelloRefusal,
    },
    /// The saved state is inconsistent.
    #[error("state.redb cannot be used: {0}")]
    State(#[from] quorumd_engine::state::RestoreError),
    /// A file in the data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The reason why a running node stopped without being asked to.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Ended {
    /// Another daemon with the same incarnation runs at this member's address.
    #[error(
        "this data directory is a copy: the original member {name} is running at {address}; to \
         make this host a member too, delete its copies of the data and configuration directories, \
         and run `quorumd join` with another name"
    )]
    Copy {
        /// The name of the member.
        name: String,
        /// The address at which the original has responded.
        address: String,
    },
    /// The state of this node is wrong, so that the node must be replaced.
    #[error(transparent)]
    Diverged(Divergence),
    /// This member's address leads to a known original, with which TLS fails by now.
    #[error(
        "this data directory is a copy: the address {address} leads to the host of the original \
         member {name}, and TLS with that host fails; to make this host a member too, delete its \
         copies of the data and configuration directories, and run `quorumd join` with another \
         name; but if the original cluster is gone for good, delete only the file `originals` in \
         the data directory"
    )]
    OutdatedCopy {
        /// The name of the member.
        name: String,
        /// The address of the member.
        address: String,
    },
    /// The replica cannot continue without breaking a guarantee.
    #[error("{0}")]
    Fatal(String),
    /// Other members no longer accept this node.
    #[error("{by} rejected this node: {refusal}")]
    Refused {
        /// The name of the member that responded.
        by: String,
        /// The reason.
        refusal: HelloRefusal,
    },
    /// The node was stopped while the disk was full. Writes that were not durable were never
    /// acknowledged.
    #[error(
        "stopped while the disk was full; writes that were not durable had not been acknowledged"
    )]
    StoppedOnFullDisk,
    /// A write or a sync failed.
    #[error(
        "{0}; this daemon stops, because it no longer knows what is on the disk: start it again, \
         and check the disk if this happens again"
    )]
    Storage(#[source] StorageError),
    /// One of the node's threads panicked, because of a bug in this program.
    #[error("the {0} thread panicked: please report this, with the log")]
    Thread(&'static str),
}
