//! [`Window`]: limits the bulky bytes that are in flight on one connection.
//!
//! An urgent message waits for all bytes that were written before it: in the socket buffer, and in
//! the queue of the slowest router. TCP fills both, with seconds of data on a slow link. A second
//! connection would still wait in the router. So the sender measures how long receipts take, and
//! keeps no more in flight than the path delivers without much delay.
//!
//! If receipts stay late although the window shrinks, the route may have become longer. The sender
//! then lets the path drain, and measures it again.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use quorumd_base::limits::INFLIGHT_BYTES_MAX;
use quorumd_engine::wire::WireError;

/// A receipt that takes this much longer than the fastest one shrinks the window. The window can
/// double before that is noticed, and so can the delay. A keepalive crosses the leader's link up to
/// three times in each direction, and that of a virtual IP must return within half a second.
const DELAY_MAX: Duration = Duration::from_millis(25);
/// The smallest windows of all peers of a node together: about 50 ms at 10 Mbit/s.
const SHARED_BYTES: usize = 64 * 1024;
/// The smallest window, and the smallest step.
const BYTES_MIN: usize = 1024;
/// The largest step. Receipts must keep arriving while a large window is written.
const STEP_BYTES_MAX: usize = 128 * 1024;
/// A window that is not used is halved this often, because the path may have become slower.
const HALF_LIFE: Duration = Duration::from_secs(1);
/// The number of receipts that measure a path again. The first may still wait behind the bytes of
/// other connections.
const PROBES: u8 = 2;
/// With so many open requests, no sign of life is added. That takes a node which has read nothing
/// for minutes.
const REQUESTS_MAX: usize = 4_096;

/// All connections count seconds from this time, so that those which share a slow link let it drain
/// together. Otherwise each would take the queue of the others for a longer route.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the smallest window of each connection of a node that has this many peers. All its
/// connections may pass through one slow link.
pub(crate) fn share_among(peers: usize) -> usize {
    (SHARED_BYTES / peers.max(1)).max(BYTES_MIN)
}

/// The bulky bytes that were sent and have no receipt yet, and their limit.
///
/// Invariant: `in_flight` is `unrequested` plus the bytes of all `requests`.
#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    in_flight: usize,
    /// The bytes that were sent after the last request for a receipt.
    unrequested: usize,
    /// When each open request was sent, and the bytes that its receipt confirms.
    requests: VecDeque<(Instant, usize)>,
    /// The shortest time that a receipt has taken. `None` before the first receipt.
    fastest: Option<Duration>,
    /// The second, counted from [`ORIGIN`], since which all receipts were late.
    late_since: Option<u64>,
    /// Set while the path is measured again, and nothing bulky is sent: the requests still to send.
    probes_left: Option<u8>,
    /// True if a request must be sent although the window needs none.
    owes_request: bool,
    /// The share that the peer grants to this node.
    peer_share: usize,
    /// When more than half of the window was last in use, or the window was last halved.
    used_at: Instant,
}

impl Window {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            size: BYTES_MIN,
            in_flight: 0,
            unrequested: 0,
            requests: VecDeque::new(),
            fastest: None,
            late_since: None,
            probes_left: None,
            owes_request: false,
            peer_share: BYTES_MIN,
            used_at: now,
        }
    }

    /// Shrinks a window that was not used, but not below the shares of this node and the peer.
    pub(super) fn adjust(&mut self, share: usize, now: Instant) {
        let halvings = now.duration_since(self.used_at).as_millis() / HALF_LIFE.as_millis();
        if halvings > 0 {
            self.size >>= halvings.min(31);
            self.used_at = now;
        }
        self.size = self.size.max(share.min(self.peer_share));
    }

    /// Returns how many bytes may be sent in one frame, or `None` if the window is full.
    pub(super) fn allowance(&self) -> Option<usize> {
        (self.in_flight < self.size && self.probes_left.is_none()).then(|| self.step())
    }

    /// Records that bulky bytes were sent.
    pub(super) fn sent(&mut self, bytes: usize, now: Instant) {
        self.in_flight += bytes;
        self.unrequested += bytes;
        if self.in_flight > self.size / 2 {
            self.used_at = now;
        }
    }

    /// Makes the next request due at once, as a sign of life to which the peer must respond.
    pub(super) fn add_request(&mut self) {
        self.owes_request = self.requests.len() < REQUESTS_MAX;
    }

    /// Returns the shortest time that a receipt has taken on the current route.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.fastest
    }

    /// Returns true if a receipt must be requested now, and records the request. The first request
    /// measures the path before this connection has sent anything bulky.
    pub(super) fn take_request(&mut self, now: Instant) -> bool {
        let is_probe =
            self.requests.is_empty() && (self.fastest.is_none() || self.probes_left.is_some());
        if is_probe && let Some(left) = &mut self.probes_left {
            *left -= 1;
        }

        let is_owed = std::mem::take(&mut self.owes_request);
        let is_due = is_probe || is_owed || self.unrequested >= self.step();
        if is_due {
            self.requests.push_back((now, std::mem::take(&mut self.unrequested)));
        }
        is_due
    }

    /// Handles a receipt. Within one round trip, the receipts double the window or halve it.
    pub(crate) fn receipt(&mut self, peer_share: usize, now: Instant) -> Result<(), WireError> {
        let unrequested = WireError::Malformed("a receipt that was not requested");
        let (requested_at, bytes) = self.requests.pop_front().ok_or(unrequested)?;
        let took = now.duration_since(requested_at);

        // The fastest probe counts, because a busy host can delay any single one.
        if self.probes_left == Some(PROBES - 1) {
            self.fastest = None;
        }
        self.probes_left.take_if(|left| *left == 0);

        let fastest = self.fastest.map_or(took, |fastest| fastest.min(took));
        if took > fastest + DELAY_MAX {
            self.size = self.size.saturating_sub(bytes / 2);
            self.note_late_receipt(now);
        } else {
            self.late_since = None;
            if self.in_flight > self.size / 2 {
                self.size = (self.size + bytes).min(INFLIGHT_BYTES_MAX);
            }
        }

        self.in_flight -= bytes;
        self.fastest = Some(fastest);
        self.peer_share = peer_share.max(BYTES_MIN);
        Ok(())
    }

    /// Begins to measure the path again if all receipts of a whole second were late.
    fn note_late_receipt(&mut self, now: Instant) {
        let second = now.duration_since(*ORIGIN).as_secs();
        if second > *self.late_since.get_or_insert(second) + 1 {
            self.probes_left.get_or_insert(PROBES);
        }
    }

    /// Returns the bytes between two requests for a receipt.
    fn step(&self) -> usize {
        (self.size / 4).clamp(BYTES_MIN, STEP_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Floods `peers` peers through one link with an endless queue for a minute. Returns the
    /// longest wait in that queue, and the part of the time in which the link was busy.
    /// `first` is the round trip at the time when the connections were opened.
    fn flood(
        peers: usize,
        megabits: u64,
        first: Duration,
        round_trip: Duration,
    ) -> (Duration, f64) {
        let (start, length) = (*ORIGIN, Duration::from_secs(60));
        let mut windows: Vec<Window> = (0..peers).map(|_| Window::new(start)).collect();
        let share = share_among(peers);
        let (mut free_at, mut busy, mut longest) = (start, Duration::ZERO, Duration::ZERO);
        let mut receipts = VecDeque::new();
        for (peer, window) in windows.iter_mut().enumerate() {
            assert!(window.take_request(start));
            receipts.push_back((start + first, peer));
        }
        while let Some((now, peer)) = receipts.pop_front().filter(|(at, _)| *at < start + length) {
            let window = &mut windows[peer];
            window.receipt(SHARED_BYTES, now).unwrap();
            window.adjust(share, now);
            loop {
                if window.take_request(now) {
                    receipts.push_back((free_at.max(now) + round_trip, peer));
                }
                let Some(bytes) = window.allowance() else { break };
                window.sent(bytes, now);
                let transfer = Duration::from_nanos(bytes as u64 * 8_000 / megabits);
                free_at = free_at.max(now) + transfer;
                busy += transfer;
                longest = longest.max(free_at - now);
            }
        }
        (longest, busy.div_duration_f64(length))
    }

    #[test]
    fn a_flood_fills_the_link_but_not_its_queue() {
        let cases = [
            (1, 10, 1, 100),
            (4, 10, 1, 100),
            (20, 10, 1, 100),
            (100, 10, 1, 150),
            (2, 10, 50, 150),
            (2, 100, 1, 100),
            (2, 100, 100, 150),
            (2, 1_000, 30, 150),
        ];
        for case @ (peers, megabits, round_trip_ms, wait_ms) in cases {
            let round_trip = Duration::from_millis(round_trip_ms);
            let (longest, busy) = flood(peers, megabits, round_trip, round_trip);
            let is_good = longest < Duration::from_millis(wait_ms) && busy > 0.8;
            assert!(is_good, "{case:?}: {longest:?} in the queue, busy {busy:.2}");
        }
    }

    #[test]
    fn a_flood_fills_the_link_after_the_route_has_become_longer() {
        for peers in [1, 2, 20] {
            let (longest, busy) = flood(peers, 100, Duration::ZERO, Duration::from_millis(80));
            let is_good = longest < Duration::from_millis(150) && busy > 0.8;
            assert!(is_good, "{peers} peers: {longest:?} in the queue, busy {busy:.2}");
        }
    }

    #[test]
    fn one_delayed_probe_is_not_taken_for_the_route() {
        let route = Duration::from_millis(80);
        for delays in [[route, 5 * route], [5 * route, route]] {
            let mut now = Instant::now();
            let fastest = Some(Duration::ZERO);
            let mut window = Window { fastest, probes_left: Some(PROBES), ..Window::new(now) };
            for delay in delays {
                assert!(window.take_request(now));
                now += delay;
                window.receipt(SHARED_BYTES, now).unwrap();
            }
            assert_eq!(window.fastest, Some(route));
            assert!(window.allowance().is_some());
        }
    }

    #[test]
    fn an_idle_window_returns_to_the_smaller_share() {
        let now = Instant::now();
        let mut window = Window { size: INFLIGHT_BYTES_MAX, ..Window::new(now) };
        assert!(window.take_request(now));
        window.receipt(20_000, now).unwrap();
        window.adjust(SHARED_BYTES, now + 10 * HALF_LIFE);
        assert_eq!(window.size, 20_000);
        assert!(window.receipt(20_000, now).is_err(), "no receipt was requested");
    }
}
