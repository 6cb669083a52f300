//! Renders the status of a node as the text of `/metrics`.
//!
//! Nothing is counted here. Every number is read at the moment of the scrape: from a
//! [`NodeStatus`], from the [`Timings`] of the node, or from what the caller adds. No label
//! contains a key of the store, so the numbers of members and of services limit the number of
//! series.

use std::time::{Duration, SystemTime};

use prometheus_client::encoding::text;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};
use quorumd_base::{Span, limits};
use quorumd_engine::raft::Role;

use crate::node::{ExpiryKind, NodeStatus, Timings};

/// The content type of the text that [`render`] returns.
pub const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns all metrics of one node in the OpenMetrics format, which Prometheus reads. `add` adds
/// the metrics of the caller.
pub fn render(status: &NodeStatus, timings: &Timings, add: impl FnOnce(&mut Registry)) -> String {
    let mut registry = Registry::with_prefix("quorumd");
    add_node(&mut registry, status);
    add_timings(&mut registry, timings);
    add(&mut registry);
    add_raft(&mut registry, status);
    add_store(&mut registry, status);
    add_storage(&mut registry, status);
    let mut text = String::new();
    // Writing to a string cannot fail. An incomplete text would have no end mark, and the scraper
    // would reject it.
    let _ = text::encode(&mut text, &registry);
    text
}

fn add_node(registry: &mut Registry, status: &NodeStatus) {
    let replica = &status.replica;
    let labels = vec![
        ("version", status.version.to_owned()),
        ("cluster", status.cluster_name.clone()),
        ("node", status.name.clone()),
    ];
    registry.register("build", "Version, cluster name and node name", Info::new(labels));

    duration(registry, "uptime", "Time since the process started", status.uptime);
    duration(
        registry,
        "longest_pause",
        "Longest time in the last minute in which the node processed no requests or messages",
        status.longest_pause,
    );

    flag(registry, "ready", "1 if a leader is known and the state is current", replica.ready);
    let is_behind = replica.behind.is_some();
    flag(registry, "behind", "1 if the node has stopped applying committed changes", is_behind);
    flag(registry, "draining", "1 if the node is shutting down", status.draining);

    number(
        registry,
        "pending_requests",
        "Requests on this node that are waiting for their outcome",
        replica.pending as u64,
    );
    number(
        registry,
        "pending_requests_max",
        "Maximum number of pending requests; further requests are refused",
        limits::PENDING_REQUESTS_MAX as u64,
    );

    let links = Family::<[(&str, String); 1], Gauge>::default();
    for link in &status.links {
        let peer = [("peer", link.name.clone())];
        links.get_or_create(&peer).set(i64::from(link.is_working()));
    }
    let help = "1 if this node has a connection to the member, unless it has been silent for five \
                seconds";
    registry.register("peer_connected", help, links);

    let expiries = Family::<[(&str, String); 2], Gauge>::default();
    for certificate in &status.certificates {
        let kind = if certificate.kind == ExpiryKind::Own { "own" } else { "authority" };
        let labels = [("kind", kind.to_owned()), ("subject", certificate.subject.clone())];
        expiries.get_or_create(&labels).set(seconds_until(certificate.not_after));
    }
    registry.register_with_unit(
        "certificate_expires_in",
        "Time until a certificate in use expires; negative if it has expired",
        Unit::Seconds,
        expiries,
    );
}

fn add_timings(registry: &mut Registry, timings: &Timings) {
    for (name, help, histogram) in [
        (
            "commit_duration",
            "Time from the request for a write until this node has applied it",
            &timings.commit,
        ),
        (
            "storage_write_duration",
            "Duration of writes to the log, including fsync",
            &timings.log_write,
        ),
        (
            "watch_delay",
            "Time from applying a change until the connection of a watcher has taken it",
            &timings.watch_delay,
        ),
    ] {
        registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
    }

    registry.register_with_unit(
        "peer_round_trip",
        "On the leader: time from a heartbeat until the member has responded",
        Unit::Seconds,
        timings.peer_round_trip.clone(),
    );
}

fn add_raft(registry: &mut Registry, status: &NodeStatus) {
    let replica = &status.replica;
    let raft = registry.sub_registry_with_prefix("raft");
    flag(raft, "leader", "1 if this node is the leader", replica.role == Role::Leader);
    flag(raft, "leader_known", "1 if a leader is known", replica.leader.is_some());
    flag(raft, "joint", "1 during a joint configuration", replica.joint);

    number(raft, "term", "The current term", replica.term.get());
    number(raft, "commit_index", "Highest index known to be committed", replica.commit.get());
    number(raft, "applied_index", "Highest applied index", replica.applied.get());
    number(raft, "last_index", "Last index of the log", replica.last_index.get());
    number(raft, "persisted_index", "Highest index durable on this node", replica.persisted.get());
    number(
        raft,
        "digests_agreed_index",
        "Last index at which a quorum had the same state digest as this node",
        replica.digests_agreed.get(),
    );
    number(raft, "saved_index", "Applied index of the last saved state", replica.saved.get());

    bytes(raft, "log", "Log entries held in memory", replica.log_bytes);
    bytes(
        raft,
        "log_max",
        "Memory limit of the log, at which writes are refused",
        limits::LOG_BYTES_MAX,
    );

    let members = Family::<[(&str, &str); 1], Gauge>::default();
    for (role, votes) in [("voter", true), ("learner", false)] {
        let count = replica.members.iter().filter(|member| member.voter == votes).count();
        members.get_or_create(&[("role", role)]).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    raft.register("members", "Members of the cluster", members);

    let lag = Family::<[(&str, String); 1], Gauge>::default();
    for member in &replica.members {
        let Some(progress) = &member.progress else { continue };
        let behind = replica.last_index.since(progress.matched);
        let labels = [("peer", member.name.clone())];
        lag.get_or_create(&labels).set(i64::try_from(behind).unwrap_or(i64::MAX));
    }
    raft.register("peer_lag_entries", "On the leader: entries that a member lacks", lag);

    let snapshots = Family::<[(&str, &str); 1], Gauge>::default();
    for (direction, outgoing) in [("in", false), ("out", true)] {
        let count = replica.snapshots.iter().filter(|it| it.outgoing == outgoing).count();
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        snapshots.get_or_create(&[("direction", direction)]).set(count);
    }
    raft.register("snapshots", "Snapshots being received or sent", snapshots);
}

fn add_store(registry: &mut Registry, status: &NodeStatus) {
    let store = registry.sub_registry_with_prefix("store");
    number(store, "revision", "The newest revision on this node", status.revision.get());
    number(
        store,
        "compact_revision",
        "The oldest revision that can be read",
        status.compact_revision.get(),
    );
    number(store, "epoch", "Increases when revisions jump, as after a restore", status.epoch.get());
    number(store, "leases", "Leases in the whole cluster", status.leases);
    number(store, "leases_max", "Maximum number of leases", limits::LEASES_MAX as u64);
    bytes(store, "live", "Memory used by current versions of keys", status.live_bytes);
    let history = "Memory used by all retained versions of keys";
    bytes(store, "history", history, status.history_bytes);
    bytes(store, "events", "Memory used by changes for watches", status.event_bytes);
    bytes(store, "max", "Quota of the store; writes are refused above it", status.store_bytes_max);
}

fn add_storage(registry: &mut Registry, status: &NodeStatus) {
    let disk = &status.storage;
    let storage = registry.sub_registry_with_prefix("storage");
    flag(storage, "full", "1 if the disk is too full for writes", status.replica.disk_full);
    bytes(storage, "raft", "Size of raft.log", disk.raft_bytes);
    bytes(storage, "state", "Size of state.redb", disk.state_bytes);
    bytes(storage, "free", "Free space under the data directory", disk.free_bytes);
    bytes(storage, "reserve", "Writes are refused below this free space", disk.reserve_bytes);
    duration(
        storage,
        "last_write",
        "Duration of the last write to the log, including fsync",
        disk.last_write,
    );
}

fn flag(registry: &mut Registry, name: &str, help: &str, value: bool) {
    registry.register(name, help, ConstGauge::new(u64::from(value)));
}

fn number(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstGauge::new(value));
}

fn bytes(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register_with_unit(name, help, Unit::Bytes, ConstGauge::new(value));
}

fn seconds_until(end: SystemTime) -> i64 {
    let whole = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
    match end.duration_since(SystemTime::now()) {
        Ok(left) => whole(left),
        Err(error) => -whole(error.duration()),
    }
}

fn duration(registry: &mut Registry, name: &str, help: &str, value: Span) {
    // Exact up to 2^53 microseconds, 285 years.
    let seconds = value.as_micros() as f64 / 1e6;
    registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(seconds));
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use quorumd_base::{Boot, ClusterId, Epoch, Index, NodeId, Revision, Span, Term};
    use quorumd_engine::raft::{Progress, ProgressState, Role};
    use quorumd_engine::replica::{Gate, MemberStatus, ReplicaStatus};

    use super::{ConstGauge, render};
    use crate::node::{
        Expiry, ExpiryKind, NodeStatus, PeerStatus, StorageStatus, Timings, observe,
    };

    fn status() -> NodeStatus {
        let member = |node: u64, name: &str, voter: bool, matched: u64| MemberStatus {
            node: NodeId(node),
            name: name.to_owned(),
            address: format!("10.0.0.{node}:7400"),
            voter,
            leader: node == 1,
            progress: Some(Progress {
                state: ProgressState::Replicate,
                matched: Index(matched),
                next: Index(matched + 1),
                recent_active: true,
                silent_for: quorumd_base::Span::ZERO,
                cut_off: false,
            }),
        };
        NodeStatus {
            name: "web1".to_owned(),
            cluster_name: "prod".to_owned(),
            version: "1.2.3",
            foreign_dialer: None,
            has_foreign_ip: false,
            gate: Gate::Open,
            replica: ReplicaStatus {
                cannot_write: Vec::new(),
                node: NodeId(1),
                boot: Boot(3),
                cluster: ClusterId(9),
                role: Role::Leader,
                term: Term(7),
                leader: Some(NodeId(1)),
                commit: Index(90),
                applied: Index(89),
                last_index: Index(100),
                persisted: Index(99),
                log_bytes: 4_096,
                saved: Index(50),
                members: vec![member(1, "web1", true, 100), member(2, "web2", false, 80)],
                joint: false,
                membership: Default::default(),
                membership_index: Index(0),
                membership_committed: true,
                change: Default::default(),
                ready: true,
                disk_full: false,
                behind: None,
                falls_behind: false,
                disk_hangs: false,
                format: 1,
                pending: 4,
                snapshots: Vec::new(),
                removed: None,
                lost_entry: None,
                peers_with_lost_entries: Vec::new(),
                digests_agreed: Index(64),
                election_timeout: Span::from_millis(625),
                is_handing_over: true,
                renewal_time: None,
            },
            revision: Revision(33),
            compact_revision: Revision(5),
            epoch: Epoch(1),
            live_bytes: 10,
            history_bytes: 20,
            event_bytes: 5,
            store_bytes_max: 30,
            leases: 2,
            digest: 1,
            storage: StorageStatus {
                raft_bytes: 1,
                state_bytes: 2,
                free_bytes: 3,
                reserve_bytes: 4,
                data_dir: "/secret/path".to_owned(),
                last_write: Span::from_micros(1_500),
            },
            links: vec![PeerStatus {
                name: "web2".to_owned(),
                node: NodeId(2),
                connected: Some(Duration::ZERO),
                is_silent: false,
                ip: None,
                last_error: None,
                failures: 0,
                queued: 0,
                dropped: 0,
            }],
            longest_pause: Span::from_micros(2_500),
            uptime: Span::from_millis(2_500),
            certificates: vec![Expiry {
                kind: ExpiryKind::Own,
                subject: "spiffe://blue/node/n1".to_owned(),
                not_after: SystemTime::now() + Duration::from_secs(1_000),
                renewal: Default::default(),
            }],
            draining: false,
        }
    }

    #[test]
    fn a_status_becomes_openmetrics_text() {
        let timings = Timings::default();
        observe(&timings.commit, Span::from_millis(3));
        let text = render(&status(), &timings, |registry| {
            registry.register("more", "A metric of the caller", ConstGauge::new(3_u64));
        });
        for line in [
            "quorumd_build_info{version=\"1.2.3\",cluster=\"prod\",node=\"web1\"} 1",
            "quorumd_uptime_seconds 2.5",
            "quorumd_longest_pause_seconds 0.0025",
            "quorumd_ready 1",
            "quorumd_peer_connected{peer=\"web2\"} 1",
            "quorumd_raft_leader 1",
            "quorumd_raft_term 7",
            "quorumd_raft_members{role=\"learner\"} 1",
            "quorumd_raft_peer_lag_entries{peer=\"web2\"} 20",
            "quorumd_store_revision 33",
            "quorumd_storage_last_write_seconds 0.0015",
            "quorumd_storage_free_bytes 3",
            "quorumd_commit_duration_seconds_bucket{le=\"0.002\"} 0",
            "quorumd_commit_duration_seconds_bucket{le=\"0.005\"} 1",
            "quorumd_more 3",
        ] {
            assert!(text.lines().any(|found| found == line), "{line:?} is not in:\n{text}");
        }
        assert!(text.ends_with("# EOF\n"), "the end mark is missing:\n{text}");
        assert!(!text.contains("/secret/path"), "a path is in the metrics:\n{text}");
    }
}
