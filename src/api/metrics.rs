//! Counts requests, connections and streams, and answers `GET /metrics`.
//!
//! `telemetry/` renders the metrics of the node, and `node/` measures how long it takes.

use std::fmt;

use http::{HeaderValue, Response, StatusCode};
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use tokio::time::Duration;

use crate::node::duration_histogram;
use crate::state::QueueKind;
use crate::telemetry::{METRICS_CONTENT_TYPE, render};

use super::context::{ApiRequest, Context};
use super::health::text;
use super::http::problem::ApiError;
use super::http::route::Route;
use super::http::stream::Body;

/// The upper bounds of the buckets for the time in a queue, in seconds. Waiting for a day is
/// ordinary.
const QUEUE_BUCKETS: [f64; 9] = [0.01, 0.1, 1.0, 5.0, 30.0, 300.0, 1_800.0, 7_200.0, 86_400.0];

/// One histogram for each value of the labels `L`.
type Histograms<L> = Family<L, Histogram, fn() -> Histogram>;
/// The status code of an answer.
type StatusLabel = [(&'static str, u16); 1];

/// The requests and connections of the local API since the daemon started.
#[derive(Debug)]
pub(super) struct RequestMetrics {
    /// The number of open connections.
    pub(super) connections: Gauge,
    /// The time until a request was answered, or until its stream began.
    durations: Histograms<RouteLabels>,
    /// The time that places waited in a queue until they held.
    queue_waits: Histograms<[(&'static str, &'static str); 1]>,
    requests: Family<(RouteLabels, StatusLabel), Counter>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            connections: Gauge::default(),
            durations: Family::new_with_constructor(duration_histogram),
            queue_waits: Family::new_with_constructor(|| Histogram::new(QUEUE_BUCKETS)),
            requests: Family::default(),
        }
    }
}

/// The route of a request. The labels contain no names from the request, so their number is
/// limited.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
    /// Counts an answered request. `route` is `None` if there is no such route.
    pub(super) fn answered(
        &self,
        route: Option<&'static Route>,
        status: StatusCode,
        took: Duration,
    ) {
        let labels = match route {
            Some(route) => RouteLabels { method: route.method.as_str(), pattern: route.pattern },
            None => RouteLabels { method: "other", pattern: "other" },
        };
        self.count(labels, status, took);
    }

    /// Counts an answered request of an etcd client. `method` is its name in gRPC.
    pub(super) fn answered_etcd(&self, method: &'static str, status: StatusCode, took: Duration) {
        self.count(RouteLabels { method: "etcd", pattern: method }, status, took);
    }

    fn count(&self, labels: RouteLabels, status: StatusCode, took: Duration) {
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
        self.requests.get_or_create(&(labels, [("code", status.as_u16())])).inc();
    }

    /// Notes that a place in a queue holds after this time. At a barrier, it was released.
    pub(super) fn held(&self, kind: QueueKind, waited: Duration) {
        let kind = match kind {
            QueueKind::Barrier => "barrier",
            QueueKind::Election => "election",
            QueueKind::Lock => "lock",
        };
        self.queue_waits.get_or_create(&[("kind", kind)]).observe(waited.as_secs_f64());
    }

    fn register(&self, registry: &mut Registry) {
        registry.register(
            "requests",
            "Answered requests of the local API, by the status code of the answer",
            self.requests.clone(),
        );
        registry.register_with_unit(
            "request_duration",
            "Time until a request was answered, or until its stream began",
            Unit::Seconds,
            self.durations.clone(),
        );
        registry.register_with_unit(
            "queue_wait",
            "Time in the queue of a lock, election or barrier before a place held",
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

/// `GET /metrics`: returns the metrics as text for Prometheus.
pub(super) async fn metrics(
    context: &Context,
    _ask: ApiRequest,
) -> Result<Response<Body>, ApiError> {
    let media_type = HeaderValue::from_static(METRICS_CONTENT_TYPE);
    let node = &context.node;
    let body = render(&node.status(), node.timings(), |registry| {
        context.metrics.register(registry);
        for (name, help, value) in [
            (
                "bound_processes",
                "Processes on this host that have a lease bound to them",
                context.host.bindings().processes(),
            ),
            (
                "connections_max",
                "Limit of connections: further ones are refused",
                context.options.connections_max,
            ),
            ("streams", "Watches, and callers that wait or hold", context.open_streams()),
            (
                "streams_max",
                "Limit of streams: further ones are refused",
                context.options.streams_max(),
            ),
        ] {
            registry.register(name, help, ConstGauge::new(value as u64));
        }
    });
    Ok(text(body, media_type))
}
