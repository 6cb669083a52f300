//! Defines what all handlers share: the parsed request, the node, the limits, the number of
//! streams, and the signal to stop.
//!
//! `server.rs` and `connection.rs` enforce the limits of connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::request::Parts;
use http::{Response, StatusCode};
use serde::Serialize;
use tokio::sync::watch;

use crate::base::{LeaseId, NodeId, Span, limits};
use crate::host::{Caller, Host, Subject};
use crate::node::{Node, NodeStatus};
use crate::replica::View;
use crate::state::{IdempotencyKey, Mode, Outcome, QueueEntry, QueueKind, QueueName};

use super::bound::ReleaseGuards;
use super::http::answer::{StoreVersion, json};
use super::http::body::RequestBody;
use super::http::params::{self, Freshness, Params, lease_id, path_bytes};
use super::http::problem::ApiError;
use super::http::stream::Body;
use super::metrics::RequestMetrics;
use crate::messages::{HexId, Mode as ModeView, Place};

/// Limits of the local API. A request beyond a limit is answered with 413 or 429.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Largest number of connections at the same time.
    pub connections_max: usize,
    /// Largest number of connections at the same time from one user. The loopback port has a limit
    /// of the same size.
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
}

impl Options {
    /// Returns the largest number of streams at the same time. Each stream occupies a connection,
    /// so a quarter of the connections stays free for other requests.
    pub(super) fn streams_max(&self) -> usize {
        self.connections_max - self.connections_max / 4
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
            txn_operations_max: limits::TXN_OPERATIONS_MAX,
            grace: Span::from_secs(5),
        }
    }
}

/// A request whose body has not been read yet.
pub(super) struct ApiRequest {
    pub(super) caller: Caller,
    /// The caller as the access rules see it. All requests of a connection share it.
    pub(super) subject: Arc<Subject>,
    pub(super) parts: Parts,
    pub(super) body: RequestBody,
    /// The part of the path that names a key, a queue, a lease or a token, still percent-encoded.
    pub(super) rest: String,
}

impl ApiRequest {
    /// Reads the query parameters of a request that has no conditional headers.
    ///
    /// Refuses other parameters than `allowed` and `timeout`, and refuses `If-Match` and
    /// `If-None-Match`: a precondition that the handler does not know must not be ignored.
    pub(super) fn params(&self, allowed: &[&str]) -> Result<Params<'_>, ApiError> {
        for name in ["if-match", "if-none-match"] {
            if self.parts.headers.contains_key(name) {
                return Err(ApiError::invalid(format!("this request does not accept {name:?}")));
            }
        }
        self.conditional_params(allowed)
    }

    /// Reads the query parameters of a request whose handler reads the conditional headers.
    pub(super) fn conditional_params(&self, allowed: &[&str]) -> Result<Params<'_>, ApiError> {
        Params::parse(self.parts.uri.query(), allowed)
    }

    /// Returns the idempotency key, which allows the caller to repeat a write.
    pub(super) fn idempotency(&self) -> Result<Option<IdempotencyKey>, ApiError> {
        params::idempotency(&self.parts.headers, self.caller.uid)
    }

    /// Returns the key that the path names.
    pub(super) fn key(&self) -> Result<Bytes, ApiError> {
        path_bytes(&self.rest, "key")
    }

    /// Returns the queue of this kind that the path names.
    pub(super) fn queue(&self, kind: QueueKind) -> Result<QueueName, ApiError> {
        let name = path_bytes(&self.rest, "name")?;
        let max = limits::NAME_BYTES_MAX;
        if name.len() > max {
            return Err(ApiError::too_large("the name", max, "bytes"));
        }
        Ok(QueueName { kind, name })
    }

    /// Returns the lease that the path names.
    pub(super) fn lease(&self) -> Result<LeaseId, ApiError> {
        lease_id(self.rest.as_bytes(), "lease")
    }
}

/// The state that all handlers share.
pub(super) struct Context {
    /// The services for this host, including the access rules.
    pub(super) host: Host,
    pub(super) node: Node,
    pub(super) options: Options,
    pub(super) metrics: Arc<RequestMetrics>,
    /// Ends leases and places when their connection closes.
    pub(super) bound: Arc<ReleaseGuards>,
    /// True when the daemon stops.
    pub(super) stop: watch::Receiver<bool>,
    /// The number of open streams of each user.
    streams: Arc<Mutex<BTreeMap<u32, usize>>>,
}

/// The permission for one stream. Dropping it allows another stream.
pub(super) struct StreamSlot {
    context: Arc<Context>,
    uid: u32,
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let mut streams = self.context.streams();
        if let Some(count) = streams.get_mut(&self.uid) {
            *count -= 1;
            if *count == 0 {
                streams.remove(&self.uid);
            }
        }
    }
}

impl Context {
    pub(super) fn new(
        host: &Host,
        options: Options,
        metrics: Arc<RequestMetrics>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        let node = host.node().clone();
        let bound = Arc::new(ReleaseGuards::new(host.clone()));
        Self { host: host.clone(), node, options, metrics, bound, stop, streams: Arc::default() }
    }

    /// Returns the same context with other limits, for later requests.
    pub(super) fn with(&self, options: Options) -> Self {
        Self {
            host: self.host.clone(),
            node: self.node.clone(),
            options,
            metrics: Arc::clone(&self.metrics),
            bound: Arc::clone(&self.bound),
            stop: self.stop.clone(),
            streams: Arc::clone(&self.streams),
        }
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        // Each change is a single step, so the counts stay consistent if another thread panics.
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of open streams.
    pub(super) fn open_streams(&self) -> usize {
        self.streams().values().sum()
    }

    /// Reserves a stream for a user. Refuses if this node serves too many streams already, or if
    /// this user has too many.
    pub(super) fn stream_slot(self: &Arc<Self>, uid: u32) -> Result<StreamSlot, ApiError> {
        let mut streams = self.streams();
        let (own, all) = (streams.get(&uid).copied().unwrap_or(0), streams.values().sum::<usize>());
        let (own_max, all_max) = (self.options.connections_per_uid_max, self.options.streams_max());
        if all >= all_max || own >= own_max {
            let detail = format!(
                "this node already serves {all} streams, {own} of them for this user; its limits \
                 are {all_max} and {own_max}"
            );
            return Err(ApiError::too_many(detail));
        }
        *streams.entry(uid).or_default() += 1;
        Ok(StreamSlot { context: self.clone(), uid })
    }

    /// Waits until `node.view()` is as new as the request requires.
    pub(super) async fn wait_until_fresh(
        &self,
        freshness: Freshness,
        timeout: Span,
    ) -> Result<(), ApiError> {
        for consistency in freshness.read_barriers() {
            self.node.barrier(consistency, timeout).await?;
        }
        Ok(())
    }

    /// Returns the revision and the epoch for the answer to a write.
    pub(super) fn stamp(&self, outcome_revision: crate::base::Revision) -> StoreVersion {
        StoreVersion { revision: outcome_revision, epoch: self.node.view().machine.epoch() }
    }

    /// Returns a JSON answer that `look` creates from the present state. `look` must not block,
    /// because it holds the lock of the view.
    pub(super) fn render<T: Serialize>(
        &self,
        look: impl FnOnce(&View, &NodeStatus) -> T,
    ) -> Response<Body> {
        let status = self.node.status();
        let (answer, store_version) = {
            let view = self.node.view();
            (look(&view, &status), StoreVersion::of(&view))
        };
        json(StatusCode::OK, &answer, store_version)
    }

    /// Returns the outcome, or an error if the state machine refused the operation.
    pub(super) fn accepted_outcome(&self, outcome: Outcome) -> Result<Outcome, ApiError> {
        match outcome {
            Outcome::Refused(refusal) => {
                let status = self.node.status();
                let holders = match &refusal {
                    crate::state::Refusal::LockHeld { holders } => {
                        let view = self.node.view();
                        let place = |entry| place_view(&view, &status, QueueKind::Lock, entry);
                        holders.iter().map(place).collect()
                    }
                    _ => Vec::new(),
                };
                Err((refusal, holders).into())
            }
            outcome => Ok(outcome),
        }
    }

    /// Waits until all streams must end, because the daemon stops.
    pub(super) async fn stopped(&self) {
        let mut stop = self.stop.clone();
        // An error means that the sender was dropped with the server.
        let _ = stop.wait_for(|stopped| *stopped).await;
    }

    /// Refuses keys that are empty or too long.
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), ApiError> {
        if key.is_empty() {
            return Err(ApiError::invalid("the key is empty"));
        }
        let max = self.options.key_bytes_max;
        if key.len() > max { Err(ApiError::too_large("the key", max, "bytes")) } else { Ok(()) }
    }

    /// Refuses keys that are empty, too long or reserved for the daemon.
    pub(super) fn check_written_key(&self, key: &[u8]) -> Result<(), ApiError> {
        self.check_key(key)?;
        if key.starts_with(b"_") { Err(ApiError::reserved()) } else { Ok(()) }
    }

    /// Refuses values that are too long.
    pub(super) fn check_value(&self, value: &Bytes) -> Result<(), ApiError> {
        let max = self.options.value_bytes_max;
        if value.len() > max { Err(ApiError::too_large("the value", max, "bytes")) } else { Ok(()) }
    }
}

/// Returns the name of a node, or `None` if it is not a member.
pub(super) fn node_name(status: &NodeStatus, node: NodeId) -> Option<String> {
    if status.replica.node == node {
        return Some(status.name.clone());
    }
    status.replica.members.iter().find(|member| member.node == node).map(|found| found.name.clone())
}

/// Returns a place in a queue as the API shows it.
pub(super) fn place_view(
    view: &View,
    status: &NodeStatus,
    kind: QueueKind,
    entry: &QueueEntry,
) -> Place {
    let lease = view.machine.lease(entry.lease);
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    Place {
        token: entry.token.get(),
        lease: HexId(entry.lease.get()),
        node: lease.and_then(|lease| node_name(status, lease.node)),
        pid: lease.and_then(|lease| lease.pid),
        uid: lease.map(|lease| lease.uid),
        info: match kind {
            QueueKind::Barrier | QueueKind::Election => {
                lease.map(|lease| lease.info.clone()).unwrap_or_default()
            }
            QueueKind::Lock => text(&entry.value),
        },
        mode: (kind == QueueKind::Lock).then_some(match entry.mode {
            Mode::Exclusive => ModeView::Exclusive,
            Mode::Shared => ModeView::Shared,
        }),
        value: (kind == QueueKind::Election).then(|| entry.value.clone()),
        since_ms: view.machine.hold(entry.token).map(|hold| hold.since.0),
    }
}
