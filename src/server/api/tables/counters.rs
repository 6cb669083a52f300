//! Counts the requests and connections of the local API.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::RwLock;

use http::StatusCode;
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use quorumd_base::{read_lock, write_lock};
use quorumd_engine::state::QueueKind;
use tokio::time::Duration;

use crate::node::duration_histogram;

/// The upper bounds of the buckets for the time in a queue, in seconds. Waiting for a day is
/// ordinary.
const QUEUE_BUCKETS: [f64; 9] = [0.01, 0.1, 1.0, 5.0, 30.0, 300.0, 1_800.0, 7_200.0, 86_400.0];

/// One histogram for each value of the labels `L`.
type Histograms<L> = Family<L, Histogram, fn() -> Histogram>;
/// The status code of a response.
type StatusLabel = [(&'static str, u16); 1];

/// The requests and connections of the local API since the daemon started.
#[derive(Debug)]
pub struct RequestMetrics {
    /// The number of open connections.
    pub connections: Gauge,
    /// The number of connected agents of each rule.
    pub agents: Family<[(&'static str, String); 1], Gauge>,
    agent_refusals: Family<[(&'static str, String); 2], Counter>,
    /// The time until the response to a request was sent, or until its stream began.
    durations: Histograms<RouteLabels>,
    /// The time that requests waited in a queue until they were granted.
    queue_waits: Histograms<[(&'static str, &'static str); 1]>,
    requests: Family<(RouteLabels, StatusLabel), Counter>,
    /// The members of `durations` and `requests` that were used. A daemon uses few of them, so
    /// finding one here takes a fraction of the time that hashing the labels does.
    used: RwLock<BTreeMap<(StatusCode, RouteLabels), (Histogram, Counter)>>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            connections: Gauge::default(),
            agents: Family::default(),
            agent_refusals: Family::default(),
            durations: Family::new_with_constructor(duration_histogram),
            queue_waits: Family::new_with_constructor(|| Histogram::new(QUEUE_BUCKETS)),
            requests: Family::default(),
            used: RwLock::default(),
        }
    }
}

/// The route of a request. The labels contain no names from the request, so their number is
/// limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct RouteLabels {
    method: &'static str,
    pattern: &'static str,
}

impl EncodeLabelSet for RouteLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        let path = self.pattern.replace("{*rest}", "*").replace("{rest}", "*");
        [("method", self.method), ("path", path.as_str())].encode(encoder)
    }
}

impl RequestMetrics {
    /// Counts a completed request under the method and the path pattern of its route.
    pub fn count_response(
        &self,
        method: &'static str,
        pattern: &'static str,
        status: StatusCode,
        took: Duration,
    ) {
        let labels = RouteLabels { method, pattern };
        let count = |(durations, requests): &(Histogram, Counter)| {
            durations.observe(took.as_secs_f64());
            requests.inc();
        };

        let used = read_lock(&self.used);
        if let Some(series) = used.get(&(status, labels)) {
            return count(series);
        }
        drop(used);

        let durations = self.durations.get_or_create_owned(&labels);
        let requests = self.requests.get_or_create_owned(&(labels, [("code", status.as_u16())]));
        let mut used = write_lock(&self.used);
        count(used.entry((status, labels)).or_insert((durations, requests)));
    }

    /// Counts a completed request of an etcd client. `method` is its name in gRPC.
    pub fn count_etcd_response(&self, method: &'static str, status: StatusCode, took: Duration) {
        self.count_response("etcd", method, status, took);
    }

    /// Notes that a queue entry was granted after this time. At a barrier, it was released.
    pub fn held(&self, kind: QueueKind, waited: Duration) {
        let kind = match kind {
            QueueKind::Barrier => "barrier",
            QueueKind::Election => "election",
            QueueKind::Lock => "lock",
        };
        self.queue_waits.get_or_create(&[("kind", kind)]).observe(waited.as_secs_f64());
    }

    /// Counts a connection or request that the port for agents has not admitted.
    pub fn count_agent_refusal(&self, rule: &str, reason: &'static str) {
        let labels = [("rule", rule.to_owned()), ("reason", reason.to_owned())];
        self.agent_refusals.get_or_create(&labels).inc();
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register("agents", "Agents that are connected to this node", self.agents.clone());
        registry.register(
            "agent_refusals",
            "Connections and requests of agents that had an unknown key or exceeded a limit",
            self.agent_refusals.clone(),
        );
        registry.register(
            "requests",
            "Completed requests to the local API, by response status code",
            self.requests.clone(),
        );
        registry.register_with_unit(
            "request_duration",
            "Time until the response to a request was sent, or its stream began",
            Unit::Seconds,
            self.durations.clone(),
        );
        registry.register_with_unit(
            "queue_wait",
            "Time spent waiting in the queue of a lock, election or barrier",
            Unit::Seconds,
            self.queue_waits.clone(),
        );
        registry.register(
            "connections",
            "Open connections to the local API",
            self.connections.clone(),
        );
    }
}
