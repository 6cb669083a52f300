//! What every handler receives: the services, the limits, the number of streams, and the signal to
//! stop.
//!
//! Start at [`Context`]. `page.rs` and `scans.rs` read long lists, and `views.rs` makes the JSON
//! that several resources show.

pub(super) mod marks;
pub(super) mod page;
pub(super) mod scans;
pub(super) mod services;
pub(super) mod views;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use quorumd_base::{Priority, Span, is_reserved, limits, lock};
use quorumd_engine::replica::{RequestError, View};
use quorumd_engine::state::{Outcome, QueueKind};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::api::tables::admission::{Connections, Shortage};
use crate::api::tables::agent::AgentHost;
use crate::api::tables::bound::ReleaseGuards;
use crate::api::tables::counters::RequestMetrics;
use crate::api::tables::grants::Grants;
use crate::api::tables::handovers::Handovers;
use crate::api::tables::new_records::NewRecords;
use crate::api::tables::options::Options;
use crate::api::tables::poll_cache::PollCache;
use crate::api::tables::usage;
use crate::node::{Node, NodeStatus, Topic};
use crate::sidecar::http::params::Freshness;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::stream::Body;
use crate::sidecar::watched_leases::WatchedLeases;
use crate::sidecar::watched_locks::WatchedLocks;
use crate::sidecar::workers::Workers;
use scans::Scans;
use services::Services;
use views::entry_view;

/// How long a stream outlasts a node that is not current. An election must end no stream.
const OUTDATED_GRACE: Duration = Duration::from_secs(3);

/// The state that all handlers share.
#[derive(Clone)]
pub struct Context {
    pub services: Services,
    /// How much of the reserve the request may use. `node` submits with this priority.
    pub priority: Priority,
    pub node: Node,
    /// The agent through which the request has come.
    pub agent: Option<Arc<AgentHost>>,
    pub options: Options,
    pub metrics: Arc<RequestMetrics>,
    /// Ends leases and queue entries when their connection closes.
    pub bound: ReleaseGuards,
    /// True when the daemon stops.
    pub stop: watch::Receiver<bool>,
    pub grants: Arc<Grants>,
    pub workers: Arc<Workers>,
    pub watched_leases: WatchedLeases,
    pub watched_locks: WatchedLocks,
    /// The services that may have to leave this host while it is behind.
    pub handovers: Arc<Handovers>,
    pub new_records: Arc<NewRecords>,
    pub poll_cache: Arc<PollCache>,
    pub scans: Arc<Scans>,
    /// Held by the restore that this node is submitting.
    pub restoring: Arc<tokio::sync::Mutex<()>>,
    /// True if the request has had its turn to scan, and now holds the room for its response.
    pub is_repeated_read: bool,
    /// Why the request has only a spare connection, on which it must not wait.
    shortage: Option<Shortage>,
    /// The number of open streams of each user.
    streams: Arc<Mutex<BTreeMap<u32, usize>>>,
}

/// The permission for one stream. Dropping it allows another stream.
pub struct StreamSlot {
    context: Arc<Context>,
    uid: u32,
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        let mut streams = lock(&self.context.streams);
        if let Some(count) = streams.get_mut(&self.uid) {
            *count -= 1;
            if *count == 0 {
                streams.remove(&self.uid);
            }
        }
    }
}

impl Context {
    pub fn new(
        services: Services,
        options: Options,
        metrics: Arc<RequestMetrics>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        let priority = Priority::Application;
        let node = services.host.node().with_priority(priority);
        let bound = ReleaseGuards::new(services.host.clone());
        let grants = Arc::new(Grants::new(&node));
        Self {
            services,
            priority,
            node,
            agent: None,
            options,
            metrics,
            bound,
            stop,
            workers: Arc::new(Workers::new(grants.clone())),
            grants,
            watched_leases: WatchedLeases::default(),
            watched_locks: WatchedLocks::default(),
            handovers: Arc::default(),
            new_records: Arc::default(),
            poll_cache: Arc::default(),
            scans: Arc::default(),
            restoring: Arc::default(),
            is_repeated_read: false,
            shortage: None,
            streams: Arc::default(),
        }
    }

    /// Returns the same context with other limits, for later requests.
    pub fn with(&self, options: Options) -> Self {
        Self { options, ..self.clone() }
    }

    /// Returns the same context for a request of this priority.
    pub fn with_priority(self: &Arc<Self>, priority: Priority) -> Arc<Self> {
        if priority == self.priority {
            return self.clone();
        }
        let node = self.node.with_priority(priority);
        Arc::new(Self { priority, node, ..Self::clone(self) })
    }

    /// Returns the same context for a read that has waited for room.
    pub fn for_repeated_read(&self) -> Arc<Self> {
        Arc::new(Self { is_repeated_read: true, ..self.clone() })
    }

    /// Returns the same context for the requests of an agent.
    pub fn for_agent(&self, agent: Arc<AgentHost>) -> Arc<Self> {
        Arc::new(Self { node: self.node.for_agent(agent.id), agent: Some(agent), ..self.clone() })
    }

    /// Returns the same context for a request on a spare connection.
    pub fn with_shortage(&self, shortage: Shortage) -> Arc<Self> {
        Arc::new(Self { shortage: Some(shortage), ..self.clone() })
    }

    /// Lets the status and the metrics show who uses the connections and streams.
    pub fn report_usage(&self, connections: Arc<Connections>, options: watch::Receiver<Options>) {
        // The host keeps the function, which therefore must not own the context.
        let streams = self.streams.clone();
        self.services.host.report_usage_with(Box::new(move || {
            let options = options.borrow().clone();
            let of_connections = usage::of_connections(&connections.ordinary(), &options);
            let streams = lock(&streams);
            vec![of_connections, usage::of_streams(&streams, &options)]
        }));
    }

    /// Returns the number of open streams.
    pub fn open_streams(&self) -> usize {
        lock(&self.streams).values().sum()
    }

    /// Reserves a stream for a user. Refuses if this node serves too many streams already, or if
    /// this user has too many.
    pub fn stream_slot(self: &Arc<Self>, uid: u32) -> Result<StreamSlot, ApiError> {
        if let Some(shortage) = self.shortage {
            return Err(ApiError::too_many(shortage.detail()));
        }

        // The port for agents counts their streams, and they take none from this host's callers.
        if self.agent.is_some() {
            return Ok(StreamSlot { context: self.clone(), uid });
        }

        let mut streams = lock(&self.streams);
        let own = streams.get(&uid).copied().unwrap_or(0);
        let all = streams.values().sum::<usize>();
        let [own_max, all_max] = [self.options.connections_per_uid_max, self.options.streams_max()]
            .map(|max| self.priority.limit(max, limits::CONNECTIONS_RESERVE));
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
    pub async fn wait_until_fresh(
        &self,
        freshness: Freshness,
        timeout: Span,
    ) -> Result<(), ApiError> {
        for consistency in freshness.read_barriers() {
            self.node.barrier(consistency, timeout).await?;
        }
        Ok(())
    }

    /// Returns the revision and the epoch for the response to a write.
    pub fn stamp(&self, outcome_revision: quorumd_base::Revision) -> StoreVersion {
        StoreVersion { revision: outcome_revision, epoch: self.node.view().machine.epoch() }
    }

    /// Returns a JSON response that `observe` creates from the current state. `observe` must not
    /// block, because it holds the lock of the view.
    pub fn render<T: Serialize>(
        &self,
        observe: impl FnOnce(&View, &NodeStatus) -> T,
    ) -> Response<Body> {
        let status = self.node.status();
        let (response, store_version) = {
            let view = self.node.view();
            (observe(&view, &status), StoreVersion::of(&view))
        };
        json(StatusCode::OK, &response, store_version)
    }

    /// Returns the outcome, or an error if the state machine refused the operation.
    pub fn accepted_outcome(&self, outcome: Outcome) -> Result<Outcome, ApiError> {
        match outcome {
            Outcome::Refused(mut refusal) => {
                let mut first = Vec::new();
                if let quorumd_engine::state::Refusal::LockHeld { holders } = &mut refusal {
                    let (status, view) = (self.node.status(), self.node.view());
                    holders.retain(|holder| !view.machine.is_late_holder(holder.token));
                    let named = holders.iter().take(limits::NAMED_HOLDERS_MAX);
                    first.extend(named.map(|it| entry_view(&view, &status, QueueKind::Lock, it)));
                }
                Err((refusal, first).into())
            }
            outcome => Ok(outcome),
        }
    }

    /// Waits until all streams must end, because the daemon stops.
    pub async fn stopped(&self) {
        let mut stop = self.stop.clone();
        // An error means that the sender was dropped with the server.
        let _ = stop.wait_for(|stopped| *stopped).await;
    }

    /// Waits until this node has not been current for some seconds, and returns the reason. Ends
    /// the streams that have no message for that state.
    pub async fn outdated(&self) -> RequestError {
        let mut changes = self.node.follow(Topic::Status);
        let mut deadline = None;
        loop {
            let Some(error) = self.node.status().replica.why_outdated() else {
                deadline = None;
                changes.changed().await;
                continue;
            };

            let until = *deadline.get_or_insert(Instant::now() + OUTDATED_GRACE);
            if timeout_at(until, changes.changed()).await.is_err() {
                return error;
            }
        }
    }

    /// Refuses keys that are empty or too long.
    pub fn check_key(&self, key: &[u8]) -> Result<(), ApiError> {
        if key.is_empty() {
            return Err(ApiError::invalid("the key is empty"));
        }
        let max = self.options.key_bytes_max;
        if key.len() > max { Err(ApiError::too_large("the key", max, "bytes")) } else { Ok(()) }
    }

    /// Refuses keys that are empty, too long or reserved for the daemon.
    pub fn check_written_key(&self, key: &[u8]) -> Result<(), ApiError> {
        self.check_key(key)?;
        if is_reserved(key) { Err(ApiError::reserved()) } else { Ok(()) }
    }

    /// Refuses values that are too long.
    pub fn check_value(&self, value: &Bytes) -> Result<(), ApiError> {
        let max = self.options.value_bytes_max;
        if value.len() > max { Err(ApiError::too_large("the value", max, "bytes")) } else { Ok(()) }
    }
}
