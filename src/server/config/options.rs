//! The validated configuration, its defaults, and the options of other layers that come from it.
//!
//! `file` reads the settings, and `check` compares them with each other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorumd_base::{Span, limits};
use quorumd_engine::{raft, replica};

use super::{Agents, Bootstrap, Declared};
use crate::api;
use crate::enroll::AuthorityOptions;
use crate::host::AccessRuleOptions;
use crate::telemetry::LogOptions;

/// The complete, validated configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The name of the cluster, which is also in the certificates.
    pub cluster: String,
    /// The name of this node, which is a key of `members`.
    pub name: String,
    /// The address on which this node listens for other members.
    pub listen: SocketAddr,
    /// The members of the first boot, by name.
    pub members: BTreeMap<String, Seed>,
    /// Certificates for the peer port.
    pub tls: TlsFiles,
    /// The CA, if its key is on this host.
    pub authority: Option<AuthorityOptions>,
    /// Set if the node sets itself up, with `voters` or `token_file`.
    pub declared: Option<Declared>,
    /// Whether this node may form a new cluster with the other `voters`.
    pub bootstrap: Bootstrap,
    /// The directory of the log and the state; absolute.
    pub data_dir: PathBuf,
    /// The unix socket for local callers.
    pub socket: Socket,
    /// The loopback port; off by default.
    pub http: Option<Http>,
    /// The loopback address with the API of etcd; off by default.
    pub etcd: Option<SocketAddr>,
    /// The address on which everybody may read the metrics; off by default.
    pub metrics: Option<SocketAddr>,
    /// The elections for which that address also serves `GET /v1/lead/{name}`.
    pub metrics_elections: Vec<String>,
    /// The minimum time without a leader after which a voter starts an election.
    pub election_timeout: Span,
    /// The time between two heartbeats of an idle leader.
    pub heartbeat_interval: Span,
    /// True if this voter leads only while no other one can.
    pub is_witness: bool,
    /// The number of log entries to keep for members that lag behind.
    pub retained_entries: u64,
    /// The number of bytes of such entries to keep.
    pub retained_bytes: u64,
    /// The number of snapshot bytes that a leader sends per second.
    pub snapshot_rate: u64,
    /// The history to keep for watches and for reads of old revisions.
    pub history: History,
    /// The size of the store in bytes above which writes are refused.
    pub store_bytes_max: u64,
    /// Limits for callers of the local API.
    pub limits: Limits,
    /// Free bytes in the file system of the data directory below which writes are refused.
    pub disk_reserve_bytes: u64,
    /// The level and the format of the log.
    pub log: LogOptions,
    /// The access rules of the local API. `None` if the file has no section `access`.
    pub access: Option<Vec<AccessRuleOptions>>,
    /// The port and the rules for agents.
    pub agents: Agents,
    /// The time after which an orderly stop becomes an abrupt one.
    pub shutdown_grace: Span,
}

/// A member in the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The address at which other members reach it: `host:port`.
    pub address: String,
    /// The role in which it starts.
    pub role: MemberRole,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberRole {
    /// Receives the log and serves its host, but has no vote.
    Learner,
    /// Votes in elections and counts for commits.
    Voter,
}

/// Paths of PEM files; all absolute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate chain.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CAs that sign the members' certificates.
    pub ca: PathBuf,
    /// True if this daemon renews the certificate and updates the CAs.
    pub renew: bool,
}

/// The unix socket for local callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Socket {
    /// The path; absolute and shorter than 108 bytes (unix(7)).
    pub path: PathBuf,
    /// The file mode.
    pub mode: u32,
    /// The group, by name or number. `None` means the daemon's own group.
    pub group: Option<String>,
}

/// The loopback TCP port for callers that cannot use a unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Http {
    /// The loopback address and port.
    pub listen: SocketAddr,
    /// The file that contains the bearer token; absolute. `None` if callers are identified by user.
    pub token_file: Option<PathBuf>,
}

/// The history to keep for watches and for reads of old revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The number of revisions.
    pub revisions: u64,
    /// The number of bytes of keys and values.
    pub bytes: u64,
    /// The maximum age, by the leader's wall clock. `None` means no limit.
    pub age: Option<Span>,
}

/// Limits for callers of the local API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum length of a key in bytes.
    pub key_bytes: usize,
    /// Maximum length of a value in bytes.
    pub value_bytes: usize,
    /// Maximum length of a request body in bytes.
    pub request_bytes: usize,
    /// Maximum number of operations in one transaction.
    pub txn_operations: usize,
    /// Maximum number of open connections.
    pub connections: usize,
}

pub(super) const TLS_CERT: &str = "/etc/quorumd/tls/node.crt";
pub(super) const TLS_KEY: &str = "/etc/quorumd/tls/node.key";
pub(super) const TLS_CA: &str = "/etc/quorumd/tls/ca.crt";
pub(crate) const DATA_DIR: &str = "/var/lib/quorumd";
pub(crate) const SOCKET_PATH: &str = "/run/quorumd/quorumd.sock";
pub(crate) const SOCKET_MODE: u32 = 0o660;
pub(super) const DISK_RESERVE_BYTES: u64 = 64 * 1024 * 1024;
pub(super) const CERTIFICATE_LIFE: Span = Span::from_secs(90 * 24 * 60 * 60);
pub(super) const SHUTDOWN_GRACE: Span = Span::from_secs(10);

impl Config {
    /// Returns the file of the cluster secret, if the node is one of `voters`.
    pub fn secret_file(&self) -> Option<&Path> {
        match &self.declared {
            Some(Declared::Voter { secret_file }) => Some(secret_file),
            _ => None,
        }
    }

    /// Returns the token file of the loopback port, if there is a port that requires a token.
    pub fn token_file(&self) -> Option<&Path> {
        self.http.as_ref()?.token_file.as_deref()
    }

    /// Returns the options of the local API.
    pub fn api_options(&self) -> api::Options {
        api::Options {
            connections_max: self.limits.connections,
            // The programs of one user must not block all other users.
            connections_per_uid_max: self.limits.connections.div_ceil(2),
            key_bytes_max: self.limits.key_bytes,
            value_bytes_max: self.limits.value_bytes,
            request_bytes_max: self.limits.request_bytes,
            txn_operations_max: self.limits.txn_operations,
            grace: self.shutdown_grace,
            metrics_elections: self.metrics_elections.clone(),
        }
    }

    /// Returns the options of the replica.
    pub fn replica_options(&self) -> replica::Options {
        let defaults = replica::Options::default();
        replica::Options {
            raft: raft::Options {
                election_timeout: self.election_timeout,
                heartbeat_interval: self.heartbeat_interval,
                is_witness: self.is_witness,
                ..raft::Options::default()
            },
            store_bytes_max: self.store_bytes_max,
            history_revisions: self.history.revisions,
            history_bytes: self.history.bytes,
            history_age_ms: self.history.age.map(Span::as_millis),
            log_retained_entries: self.retained_entries,
            log_retained_bytes: self.retained_bytes,
            // Only entries in the saved state can be cut from the log. If the state were saved less
            // often, the log would exceed its limits.
            save_after_entries: defaults.save_after_entries.min(self.retained_entries),
            save_after_bytes: defaults.save_after_bytes.min(self.retained_bytes.div_ceil(2)),
            cut_entries_min: defaults.cut_entries_min.min(self.retained_entries.div_ceil(8)),
            snapshot_bytes_per_second: self.snapshot_rate,
            has_voter_list: self.secret_file().is_some(),
            ..defaults
        }
    }
}

impl Default for History {
    fn default() -> Self {
        Self {
            revisions: limits::HISTORY_REVISIONS_DEFAULT,
            bytes: limits::HISTORY_BYTES_DEFAULT,
            age: None,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes: limits::KEY_BYTES_MAX,
            value_bytes: limits::VALUE_BYTES_MAX,
            request_bytes: limits::REQUEST_BYTES_MAX,
            txn_operations: limits::LARGE_TXN_OPERATIONS_MAX,
            connections: limits::CONNECTIONS_MAX,
        }
    }
}
