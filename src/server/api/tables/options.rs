//! The settings of the local API, and the limits that follow from them.

use quorumd_base::{Span, limits};

/// Number of connections for scraping the metrics.
const SCRAPE_CONNECTIONS: usize = 16;
/// Number of further connections for each listed election. Several load balancers may check all
/// elections at the same moment, and they take a 429 for a failure of the leader.
const CONNECTIONS_PER_ELECTION: usize = 16;

/// Reloadable settings of the local API. A request beyond a limit gets 413 or 429.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Largest number of connections at the same time.
    pub connections_max: usize,
    /// Largest number of connections at the same time from one user. A loopback port with a token
    /// has a limit of the same size.
    pub connections_per_uid_max: usize,
    /// Largest size of a key in bytes.
    pub key_bytes_max: usize,
    /// Largest size of a value in bytes.
    pub value_bytes_max: usize,
    /// Largest size of a request body in bytes.
    pub request_bytes_max: usize,
    /// Largest number of operations in each list of a transaction.
    pub txn_operations_max: usize,
    /// Time that streams and current requests have to end when the daemon stops.
    pub grace: Span,
    /// The elections for which the metrics port serves `GET /v1/lead/{name}`.
    pub metrics_elections: Vec<String>,
}

impl Options {
    /// Returns the largest number of streams at the same time. Each stream occupies a connection,
    /// so a quarter of the connections stays free for other requests.
    pub fn streams_max(&self) -> usize {
        self.connections_max - self.connections_max / 4
    }

    /// Returns the largest number of connections to the metrics port.
    pub(crate) fn metrics_connections_max(&self) -> usize {
        // Anonymous callers must leave most connections to the programs of this host.
        let for_checks = self.metrics_elections.len() * CONNECTIONS_PER_ELECTION;
        SCRAPE_CONNECTIONS + for_checks.min(self.connections_max / 8)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            connections_max: limits::CONNECTIONS_MAX,
            connections_per_uid_max: limits::CONNECTIONS_MAX / 2,
            key_bytes_max: limits::KEY_BYTES_MAX,
            value_bytes_max: limits::VALUE_BYTES_MAX,
            request_bytes_max: limits::REQUEST_BYTES_MAX,
            txn_operations_max: limits::LARGE_TXN_OPERATIONS_MAX,
            grace: Span::from_secs(5),
            metrics_elections: Vec::new(),
        }
    }
}
