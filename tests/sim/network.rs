//! Decides which messages arrive, when, how often and in which order.
//!
//! A message is lost if the sender has no connection with the receiver, or if the way there is cut.
//! The sender may notice a cut. `links.rs` simulates dials and hellos.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::Rng;
use quorumd_engine::wire::PeerMessage;

use crate::run::Lean;

/// The longest wait of an urgent message behind bulky ones on a slow link, in microseconds: the
/// queue that the windows of `peer/transport/window.rs` allow for up to twenty peers.
const URGENT_WAIT_MAX: u64 = 100_000;

/// The link of a host with limited bandwidth.
#[derive(Clone, Debug)]
struct SlowLink {
    bytes_per_second: u64,
    /// The true times at which all bytes so far will have left the host, and have reached it.
    free_at: [u64; 2],
}

/// The quality of the network in one run.
#[derive(Clone, Debug)]
pub struct Behaviour {
    /// Messages lost, per thousand.
    pub drop: u64,
    /// Messages delivered twice, per thousand.
    pub duplicate: u64,
    /// Messages that take much longer than others, per thousand. Later messages overtake them.
    pub slow: u64,
    /// Longest ordinary delay, in microseconds.
    pub delay_max: u64,
}

impl Behaviour {
    /// Draws a good or a bad network.
    pub fn draw(lean: Lean, rng: &mut Rng) -> Self {
        let bad = rng.chance(2, 3);
        if lean == Lean::Elections {
            let (drop, duplicate, slow) = (rng.below(60), 60, 50 + rng.below(150));
            return Self { drop, duplicate, slow, delay_max: 200 + rng.below(20_000) };
        }
        let upto = |rng: &mut Rng, most| if bad { rng.below(most) } else { 0 };
        Self {
            drop: upto(rng, 120),
            duplicate: upto(rng, 80),
            slow: upto(rng, 100),
            delay_max: 200 + rng.below(8_000),
        }
    }
}

/// The links between the nodes. A node is identified by its position in the cluster.
#[derive(Clone, Debug)]
pub struct Network {
    /// How often messages are lost, repeated or late.
    pub behaviour: Behaviour,
    /// The current connection of each node (first) with each peer (second).
    links: BTreeMap<(usize, usize), u64>,
    /// The newest connection that each node has ever had with each peer.
    newest: BTreeMap<(usize, usize), u64>,
    /// Number of connections that were ever dialled.
    numbers: u64,
    cut: BTreeSet<(usize, usize)>,
    slow: BTreeMap<(usize, usize), u64>,
    traffic: BTreeMap<usize, [u64; 4]>,
    slow_links: BTreeMap<usize, SlowLink>,
}

impl Network {
    /// Creates a network in which all links are down.
    pub fn new(behaviour: Behaviour) -> Self {
        let (links, newest, cut, slow, traffic, slow_links) = Default::default();
        Self { behaviour, links, newest, numbers: 0, cut, slow, traffic, slow_links }
    }

    /// Ends all network faults.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.slow.clear();
        self.slow_links.clear();
        self.behaviour = Behaviour { drop: 0, duplicate: 0, slow: 0, delay_max: 2_000 };
    }

    /// Cuts the link from `from` to `to`, so that all its messages are lost.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Delays all messages on a link by `more` microseconds from now on.
    pub fn slow_down(&mut self, from: usize, to: usize, more: u64) {
        self.slow.insert((from, to), more);
    }

    /// Limits what a host sends to all peers together, and what it receives from them.
    pub fn limit_bandwidth(&mut self, node: usize, bytes_per_second: u64) {
        self.slow_links.insert(node, SlowLink { bytes_per_second, free_at: [0; 2] });
    }

    /// Returns true if no slow link has much left to carry.
    pub fn is_idle(&self, now: u64) -> bool {
        self.slow_links.values().flat_map(|link| link.free_at).all(|at| at < now + URGENT_WAIT_MAX)
    }

    /// Passes a message of `bytes` bytes through the slow links on its way. Returns the true time
    /// of its arrival, which is `unhindered` without such links.
    pub fn pass_slow_links(
        &mut self,
        (from, to): (usize, usize),
        (message, bytes): (&PeerMessage, u64),
        unhindered: u64,
    ) -> u64 {
        let mut at = unhindered;
        for (direction, node) in [from, to].into_iter().enumerate() {
            let Some(link) = self.slow_links.get_mut(&node) else { continue };
            let transfer = bytes * 1_000_000 / link.bytes_per_second;
            let wait = link.free_at[direction].saturating_sub(at);
            link.free_at[direction] = at + wait + transfer;
            at += transfer + if message.is_bulky() { wait } else { wait.min(URGENT_WAIT_MAX) };
        }
        at
    }

    /// Ends the cut and the delay of a link.
    pub fn restore_link(&mut self, from: usize, to: usize) {
        self.cut.remove(&(from, to));
        self.slow.remove(&(from, to));
    }

    /// Returns true if the link is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns the number of the next connection.
    pub fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Returns the current connection of a node with a peer, as the node sees it.
    pub fn link(&self, node: usize, peer: usize) -> Option<u64> {
        self.links.get(&(node, peer)).copied()
    }

    /// Returns true if a node has a connection with a peer, as the node sees it.
    pub fn is_up(&self, node: usize, peer: usize) -> bool {
        self.link(node, peer).is_some()
    }

    /// Returns true if a node has, or had, this connection with a peer or a newer one.
    pub fn has_seen(&self, node: usize, peer: usize, link: u64) -> bool {
        self.newest.get(&(node, peer)).is_some_and(|newest| *newest >= link)
    }

    /// Sets the connection of a node with a peer.
    pub fn set_up(&mut self, node: usize, peer: usize, link: u64) {
        self.links.insert((node, peer), link);
        let newest = self.newest.entry((node, peer)).or_default();
        *newest = link.max(*newest);
    }

    /// Removes the connection of a node with a peer.
    pub fn set_down(&mut self, node: usize, peer: usize) {
        self.links.remove(&(node, peer));
    }

    /// Counts a message that was sent.
    pub fn count(&mut self, from: usize, to: usize, bytes: u64) {
        for (node, first) in [(from, 0), (to, 2)] {
            let traffic = self.traffic.entry(node).or_default();
            traffic[first] += 1;
            traffic[first + 1] += bytes;
        }
    }

    /// Returns the messages and bytes that a node sent, then those that were sent to it.
    pub fn traffic(&self, node: usize) -> [u64; 4] {
        self.traffic.get(&node).copied().unwrap_or_default()
    }

    /// Returns the delay in microseconds of each copy of a message that arrives.
    pub fn arrivals(&self, from: usize, to: usize, may_repeat: bool, rng: &mut Rng) -> Vec<u64> {
        if !self.is_up(from, to) || self.is_cut(from, to) {
            return Vec::new();
        }
        if rng.chance(self.behaviour.drop, 1_000) {
            return Vec::new();
        }
        let repeats = rng.chance(self.behaviour.duplicate, 1_000) && may_repeat;
        let copies = if repeats { 2 } else { 1 };
        let more = self.slow.get(&(from, to)).copied().unwrap_or(0);
        (0..copies).map(|_| more + self.delay(rng)).collect()
    }

    /// Draws the delay of one message, in microseconds.
    pub fn delay(&self, rng: &mut Rng) -> u64 {
        let ordinary = 50 + rng.below(self.behaviour.delay_max);
        if rng.chance(self.behaviour.slow, 1_000) {
            ordinary + rng.below(600_000)
        } else {
            ordinary
        }
    }
}
