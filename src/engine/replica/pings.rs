//! Measures the links between the voters, to tell a slow leader from a slow cluster.
//!
//! A leader cannot tell these apart by its own round trips. So when a heartbeat is acknowledged
//! late, all voters ping each other, and each response says how well its sender reaches a quorum.
//! Pings overtake appends and never wait for a disk. A healthy LAN carries none.
//!
//! A link is slow in one of two ways:
//!
//! - It is *delayed* if every ping has been late for seconds. A busy CPU lets some through.
//! - It *stalls* if pings are repeatedly late while another voter responds at once. That is how
//!   packet loss looks through TCP. A pause of this process would delay all responses alike.
//!
//! `handover.rs` acts on the result.

use std::collections::{BTreeMap, VecDeque};

use quorumd_base::{Instant, NodeId, Span};

use super::Replica;
use crate::raft::{Body, Membership};
use crate::wire::{PeerMessage, QuorumLatency};

const PING_INTERVAL: Span = Span::from_millis(100);
/// Older pings are forgotten, and a node stops pinging this long after the last reason to ping.
const WINDOW: Span = Span::from_secs(7);
/// The time after which a report no longer counts.
const REPORT_AGE_MAX: Span = Span::from_secs(2);
/// The number of pings that any verdict needs.
const PINGS_MIN: usize = 25;
/// A ping counts with at most this round trip, even if it is lost.
const ROUND_TRIP_MAX: Span = Span::from_secs(1);
/// The round trip of a delayed link. A renewal takes up to three round trips, and that of a virtual
/// IP must return within half a second.
const DELAY: Span = Span::from_millis(150);
/// A ping has stalled if it takes this much longer than the fastest one on its link.
const STALL: Span = Span::from_millis(40);
/// The number of stalled pings that make a link slow.
const STALLS_MIN: usize = 3;
/// Another voter must be this many times better, so that two similar voters never take turns.
const ADVANTAGE: u64 = 4;

/// The recent pings of this node, and what the other voters have reported.
#[derive(Debug, Default)]
pub(super) struct Pings {
    /// When the oldest unacknowledged heartbeat to each voter was sent.
    heartbeats: BTreeMap<NodeId, Instant>,
    /// This node pings until this time.
    until: Instant,
    next_at: Option<Instant>,
    /// Oldest first.
    sent: VecDeque<Ping>,
    /// The last report of each voter, with the time of the ping that requested it.
    reports: BTreeMap<NodeId, (QuorumLatency, Instant)>,
    /// What this node reports.
    own_report: Option<QuorumLatency>,
    /// When this node took over from a delayed leader, unless it has since led without a delay.
    /// A delay that moves with the leadership comes from the load, and a transfer cannot cure it.
    on_trial_since: Option<Instant>,
}

/// One ping to all other voters.
#[derive(Debug)]
struct Ping {
    context: u64,
    sent_at: Instant,
    /// How much longer than the fastest ping this one may take without having stalled.
    tolerance: Span,
    round_trips: BTreeMap<NodeId, Span>,
}

impl Ping {
    /// Returns the round trip to `voter`, or the time so far if the response is overdue.
    fn round_trip(&self, voter: NodeId, now: Instant) -> Option<Span> {
        let waited = now.since(self.sent_at);
        let overdue = (waited >= DELAY).then_some(waited);
        Some(self.round_trips.get(&voter).copied().or(overdue)?.min(ROUND_TRIP_MAX))
    }
}

/// The quality of the link to one voter, or of the best links that reach a quorum.
#[derive(Clone, Copy, Debug, Default)]
struct Quality {
    latency: QuorumLatency,
    is_delayed: bool,
    /// The mean time that a ping has lost in stalls. Zero if there were too few stalls.
    stall_time: Span,
}

impl Quality {
    /// Returns true if this is slow, and `other` is much better in the same respect.
    fn is_much_worse_than(&self, other: QuorumLatency) -> bool {
        let avoids_delay = self.is_delayed && other.mean.times(ADVANTAGE) < self.latency.mean;
        let avoids_stalls = other.jitter.times(ADVANTAGE) < self.stall_time;
        avoids_delay || (avoids_stalls && other.mean < self.latency.mean)
    }
}

impl Pings {
    /// Returns when the next ping is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_at
    }

    /// Returns the quality of the link to each other voter that was pinged often enough.
    fn links(&self, voters: &[NodeId], now: Instant) -> BTreeMap<NodeId, Quality> {
        let fastest = |voter| self.sent.iter().filter_map(|ping| ping.round_trip(voter, now)).min();
        let fastest: BTreeMap<NodeId, Span> =
            voters.iter().filter_map(|&voter| Some((voter, fastest(voter)?))).collect();
        fastest.keys().filter_map(|&it| Some((it, self.link(it, &fastest, now)?))).collect()
    }

    fn link(&self, to: NodeId, fastest: &BTreeMap<NodeId, Span>, now: Instant) -> Option<Quality> {
        let samples: Vec<(&Ping, Span)> =
            self.sent.iter().filter_map(|ping| Some((ping, ping.round_trip(to, now)?))).collect();
        let newest = &samples[samples.len().checked_sub(PINGS_MIN)?..];
        let is_delayed = newest.iter().all(|&(_, round_trip)| round_trip >= DELAY);

        let mut total = Span::ZERO;
        let mut stall_time = Span::ZERO;
        let mut stalls = 0;
        for &(ping, round_trip) in &samples {
            let is_prompt = |(voter, &best): (&NodeId, &Span)| {
                ping.round_trips.get(voter).is_some_and(|&took| took < best + STALL.divided_by(2))
            };
            let excess = round_trip.less(fastest[&to]);
            // TCP delivers every ping in the end, unless the voter is down.
            let is_late = excess >= ping.tolerance && ping.round_trips.contains_key(&to);
            if is_late && fastest.iter().any(is_prompt) {
                stall_time = stall_time + excess;
                stalls += 1;
            }
            total = total + round_trip;
        }

        let count = samples.len() as u64;
        let mean = total.divided_by(count);
        let latency = QuorumLatency { mean, jitter: mean.less(fastest[&to]) };
        let stall_time = if stalls < STALLS_MIN { Span::ZERO } else { stall_time };
        Some(Quality { latency, is_delayed, stall_time: stall_time.divided_by(count) })
    }
}

/// Returns the lowest value that the links to some quorum do not exceed.
fn best_of_quorum<T: Copy + Ord>(
    links: &BTreeMap<NodeId, Quality>,
    members: &Membership,
    value: fn(&Quality) -> T,
) -> Option<T> {
    let reaches_quorum =
        |limit: &T| members.is_quorum(|it| links.get(&it).is_some_and(|it| value(it) <= *limit));
    links.values().map(value).filter(reaches_quorum).min()
}

impl Replica {
    /// Notes a consensus message that this node sends.
    pub(super) fn time_heartbeat(&mut self, to: NodeId, body: &Body) {
        if matches!(body, Body::Heartbeat { .. }) && self.raft.membership().is_voter(to) {
            self.transfer.pings.heartbeats.entry(to).or_insert(self.now);
        }
    }

    /// Begins to ping if a heartbeat was acknowledged late.
    pub(super) fn heartbeat_acknowledged(&mut self, now: Instant, from: NodeId) {
        let pings = &mut self.transfer.pings;
        if pings.heartbeats.remove(&from).is_some_and(|sent_at| now.since(sent_at) >= STALL) {
            pings.until = now + WINDOW;
        }
    }

    /// Handles a change of the leader or the term. The measurements of the links stay true.
    pub(super) fn restart_pings(&mut self, now: Instant) {
        let is_fast = self.quorum_quality(now).is_some_and(|quality| !quality.is_delayed);
        let pings = &mut self.transfer.pings;
        pings.heartbeats.clear();

        // A voter that does not respond at all has failed, which says nothing about the load.
        let recent = pings.sent.iter().rev().take(PINGS_MIN);
        let late = recent.filter(|ping| ping.round_trips.values().any(|&took| took >= DELAY));
        let replaces_delayed = self.leadership.leads && is_fast && late.count() > PINGS_MIN / 2;
        pings.on_trial_since = replaces_delayed.then_some(now);
    }

    /// Pings the other voters, if that is due.
    pub(super) fn ping_voters(&mut self, now: Instant) {
        let members = self.raft.membership();
        let pings = &mut self.transfer.pings;
        // With fewer than three voters, every quorum includes the slow one.
        let has_choice = members.is_voter(self.node) && members.voters().len() >= 3;
        if now >= pings.until || !has_choice {
            if pings.next_at.is_some() {
                *pings = Pings::default();
            }
            return;
        }
        if pings.next_at.is_some_and(|due| now < due) {
            return;
        }
        pings.next_at = Some(now + PING_INTERVAL);
        pings.sent.retain(|ping| now.since(ping.sent_at) < WINDOW);
        self.transfer.pings.own_report = self.quorum_quality(now).map(|quality| quality.latency);

        // Large appends keep a short queue on each link, and would do so under any leader.
        let tolerance = if self.replicates_bulk() { DELAY } else { STALL };
        let context = self.next_context().0;
        let ping = Ping { context, sent_at: now, tolerance, round_trips: BTreeMap::new() };
        self.transfer.pings.sent.push_back(ping);
        for voter in self.other_voters() {
            self.send(voter, PeerMessage::Ping { context });
        }
    }

    /// Responds to a ping. A ping of the leader makes this node measure its own links too.
    pub(super) fn receive_ping(&mut self, now: Instant, from: NodeId, context: u64) {
        let pings = &mut self.transfer.pings;
        if self.leadership.leader == Some(from) {
            pings.until = now + WINDOW;
        }
        let latency = pings.own_report;
        self.send(from, PeerMessage::Pong { context, latency });
    }

    /// Records the response to a ping.
    pub(super) fn receive_pong(
        &mut self,
        from: NodeId,
        context: u64,
        report: Option<QuorumLatency>,
    ) {
        let members = self.raft.membership();
        let pings = &mut self.transfer.pings;
        let Some(ping) = pings.sent.iter_mut().rfind(|it| it.context == context) else { return };
        let round_trip = *ping.round_trips.entry(from).or_insert(self.now.since(ping.sent_at));
        pings.reports.extend(report.map(|latency| (from, (latency, ping.sent_at))));
        if self.leadership.leads && round_trip >= STALL {
            pings.until = self.now + WINDOW;
        }

        // The load needs a moment to reach a new leader.
        let is_prompt = |voter| ping.round_trips.get(&voter).is_some_and(|&took| took < DELAY);
        if members.is_quorum(|voter| voter == self.node || is_prompt(voter)) {
            pings.on_trial_since.take_if(|since| ping.sent_at.since(*since) >= ROUND_TRIP_MAX);
        }
    }

    /// Returns the voters that reach a quorum much better than this node, if this node is slow.
    pub(super) fn faster_voters(&self, now: Instant) -> Vec<NodeId> {
        let pings = &self.transfer.pings;
        let (Some(own), None) = (self.quorum_quality(now), pings.on_trial_since) else {
            return Vec::new();
        };
        let faster = pings.reports.iter().filter(|&(_, &(latency, requested_at))| {
            now.since(requested_at) < REPORT_AGE_MAX && own.is_much_worse_than(latency)
        });
        let faster: Vec<NodeId> = faster.map(|(&voter, _)| voter).collect();

        // A voter does not notice its own pauses, so the others must agree.
        let is_agreed = self.raft.membership().is_quorum(|voter| faster.contains(&voter));
        if is_agreed { faster } else { Vec::new() }
    }

    /// Returns the voters whose links are slow, and much worse than those to the rest of a quorum.
    pub(super) fn slow_voters(&self, now: Instant) -> Vec<NodeId> {
        let Some(own) = self.quorum_quality(now) else { return Vec::new() };
        let mut links = self.transfer.pings.links(&self.other_voters(), now);
        // A single link also stalls when its voter pauses, so short stalls prove nothing.
        links.retain(|_, link| link.is_delayed || link.stall_time >= STALL);
        links.retain(|_, link| link.is_much_worse_than(own.latency));
        links.into_keys().collect()
    }

    fn quorum_quality(&self, now: Instant) -> Option<Quality> {
        let mut links = self.transfer.pings.links(&self.other_voters(), now);
        links.insert(self.node, Quality::default());

        let members = self.raft.membership();
        let mean = best_of_quorum(&links, members, |link| link.latency.mean)?;
        let jitter = best_of_quorum(&links, members, |link| link.latency.jitter)?;
        Some(Quality {
            latency: QuorumLatency { mean, jitter },
            is_delayed: best_of_quorum(&links, members, |link| link.is_delayed)?,
            stall_time: best_of_quorum(&links, members, |link| link.stall_time)?,
        })
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.raft.membership().voters().iter().copied().filter(|&it| it != self.node).collect()
    }
}
