//! Measures how long things take on this node. `telemetry/` shows the results as metrics.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use quorumd_base::{Instant, NodeId, Revision, Span, lock};
use quorumd_engine::raft::{Body, Member};
use quorumd_engine::wire::PeerMessage;

use super::clock::Clock;

/// The upper bounds of the buckets of all histograms, in seconds.
pub const DURATION_BUCKETS: [f64; 14] =
    [0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0];

/// Number of revisions whose time is remembered. A watcher that is further behind is not measured.
const PUBLISHED_MAX: usize = 1_024;

/// One histogram for each member, labelled with its name.
pub type PeerHistograms = Family<[(&'static str, String); 1], Histogram, fn() -> Histogram>;

/// How long things take on this node.
#[derive(Debug)]
pub struct Timings {
    /// From the request for a write until this node has applied the write.
    pub commit: Histogram,
    /// One write to `raft.log`, including its sync.
    pub log_write: Histogram,
    /// On the leader: from a heartbeat until the member has responded.
    pub peer_round_trip: PeerHistograms,
    /// From applying a change until the connection of a watcher has taken it.
    pub watch_delay: Histogram,
    /// The latest revisions, and when they were published to the watchers.
    published: Mutex<VecDeque<(Revision, Instant)>>,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            commit: duration_histogram(),
            log_write: duration_histogram(),
            peer_round_trip: Family::new_with_constructor(duration_histogram),
            watch_delay: duration_histogram(),
            published: Mutex::default(),
        }
    }
}

/// Returns an empty histogram of durations.
pub fn duration_histogram() -> Histogram {
    Histogram::new(DURATION_BUCKETS)
}

/// Adds a duration to a histogram.
pub fn observe(histogram: &Histogram, span: Span) {
    // Exact up to 2^53 microseconds, 285 years.
    histogram.observe(span.as_micros() as f64 / 1e6);
}

impl Timings {
    /// Notes that `revision` is visible to watchers since `at`.
    pub(crate) fn published(&self, revision: Revision, at: Instant) {
        let mut published = lock(&self.published);
        if published.len() == PUBLISHED_MAX {
            published.pop_front();
        }
        published.push_back((revision, at));
    }

    /// Notes that a watcher has received the changes of `revision`. The delay does not begin before
    /// `opened`, because a new watcher may request old revisions.
    pub fn delivered(&self, revision: Revision, opened: Instant) {
        let at = {
            let published = lock(&self.published);
            let position = published.partition_point(|(known, _)| *known < revision);
            let is_forgotten = published.front().is_none_or(|(first, _)| revision < *first);
            if is_forgotten { None } else { published.get(position).map(|(_, at)| *at) }
        };
        if let Some(at) = at {
            observe(&self.watch_delay, Clock.instant().since(at.max(opened)));
        }
    }
}

/// Measures the time from a heartbeat until its response, for each member.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    peers: BTreeMap<NodeId, RoundTrip>,
}

#[derive(Debug)]
struct RoundTrip {
    name: String,
    histogram: Histogram,
    /// When the oldest heartbeat without a response was sent.
    sent: Option<Instant>,
}

impl RoundTrips {
    /// Replaces the list of members. The histograms of removed members are dropped.
    pub(crate) fn set_members(&mut self, members: &BTreeMap<NodeId, Member>, all: &PeerHistograms) {
        self.peers.retain(|node, peer| {
            let is_kept = members.get(node).is_some_and(|member| member.name == peer.name);
            if !is_kept {
                all.remove(&[("peer", peer.name.clone())]);
            }
            is_kept
        });
        for (&node, member) in members {
            self.peers.entry(node).or_insert_with(|| RoundTrip {
                name: member.name.clone(),
                histogram: all.get_or_create_owned(&[("peer", member.name.clone())]),
                sent: None,
            });
        }
    }

    /// Notes a message that is sent to a member. Most messages need no reading of the clock.
    pub(crate) fn sent(&mut self, to: NodeId, message: &PeerMessage, now: impl Fn() -> Instant) {
        if let Some(message) = message.raft()
            && let Body::Heartbeat { .. } = message.body
            && let Some(peer) = self.peers.get_mut(&to)
        {
            peer.sent.get_or_insert_with(now);
        }
    }

    /// Notes a message that a member has sent.
    pub(crate) fn received(&mut self, from: NodeId, message: &PeerMessage, now: Instant) {
        if let Some(message) = message.raft()
            && let Body::HeartbeatResponse { .. } = message.body
            && let Some(peer) = self.peers.get_mut(&from)
            && let Some(sent) = peer.sent.take()
        {
            observe(&peer.histogram, now.since(sent));
        }
    }

    /// Notes that the connection to a member has ended or begun: the response to an earlier
    /// heartbeat may be lost.
    pub(crate) fn reconnected(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.sent = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::histogram::Histogram;
    use prometheus_client::registry::Registry;
    use quorumd_base::{Index, Instant, NodeId, Revision, Span, Term};
    use quorumd_engine::raft::{Body, Member, Message};
    use quorumd_engine::wire::PeerMessage;

    use super::{PUBLISHED_MAX, RoundTrips, Timings};
    use crate::node::process::clock::Clock;

    /// Returns the number and the sum of the measured durations.
    fn measured(histogram: &Histogram) -> (u64, f64) {
        let mut registry = Registry::default();
        registry.register("it", "", histogram.clone());
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let value = |name: &str| {
            let mut lines = text.lines();
            lines.find_map(|line| line.strip_prefix(name)).unwrap().parse::<f64>().unwrap()
        };
        (value("it_count ") as u64, value("it_sum "))
    }

    fn message(body: Body) -> PeerMessage {
        PeerMessage::Raft(Message { from: NodeId(1), to: NodeId(2), term: Term(1), body })
    }

    #[test]
    fn a_round_trip_begins_with_the_oldest_heartbeat_without_an_answer() {
        let timings = Timings::default();
        let member = Member { name: "n2".to_owned(), address: "h:1".to_owned() };
        let members = BTreeMap::from([(NodeId(2), member)]);
        let mut trips = RoundTrips::default();
        trips.set_members(&members, &timings.peer_round_trip);
        let heartbeat =
            message(Body::Heartbeat { commit: Index(0), round: 0, all_matched: Index(0) });
        let response = message(Body::HeartbeatResponse { round: 0, last_index: Index(0) });
        let at = |millis| Instant::ZERO + Span::from_millis(millis);
        trips.sent(NodeId(2), &heartbeat, || at(0));
        trips.sent(NodeId(2), &heartbeat, || at(100));
        trips.received(NodeId(2), &response, at(150));
        trips.received(NodeId(2), &response, at(160));
        trips.sent(NodeId(2), &heartbeat, || at(200));
        trips.reconnected(NodeId(2));
        trips.received(NodeId(2), &response, at(900));
        let histogram = timings.peer_round_trip.get_or_create_owned(&[("peer", "n2".to_owned())]);
        assert_eq!(measured(&histogram), (1, 0.15));
        trips.set_members(&BTreeMap::new(), &timings.peer_round_trip);
        let left = timings.peer_round_trip.get(&[("peer", "n2".to_owned())]);
        assert!(left.is_none(), "a removed member must have no histogram");
    }

    #[test]
    fn the_delay_of_a_watch_begins_with_the_change_or_with_the_watch() {
        let timings = Timings::default();
        let now = Clock.instant();
        for revision in 10..20 {
            timings.published(Revision(revision), now);
        }
        timings.delivered(Revision(9), now);
        assert_eq!(measured(&timings.watch_delay).0, 0, "revision 9 is not known");
        timings.delivered(Revision(10), now);
        timings.delivered(Revision(19), now + Span::from_secs(60));
        let (count, seconds) = measured(&timings.watch_delay);
        assert!(count == 2 && seconds < 60.0, "{count} delays, {seconds} s");
        for revision in 20..20 + PUBLISHED_MAX as u64 {
            timings.published(Revision(revision), now);
        }
        timings.delivered(Revision(19), now);
        assert_eq!(measured(&timings.watch_delay).0, 2, "revision 19 is forgotten");
    }
}
