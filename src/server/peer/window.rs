//! [`Window`]: limits the bulky bytes that are in flight on one connection.
//!
//! An urgent message waits for all bytes that were written before it: in the socket buffer, and in
//! the queue of the slowest router. TCP fills both, with seconds of data on a slow link. A second
//! connection would still wait in the router. So the sender measures how long receipts take, and
//! keeps no more in flight than the path delivers without much delay.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::base::limits::INFLIGHT_BYTES_MAX;
use crate::engine::wire::WireError;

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

/// Returns the smallest window of each connection of a node that has this many peers. All its
/// connections may pass through one slow link.
pub(super) fn share_among(peers: usize) -> usize {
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
        (self.in_flight < self.size).then(|| self.step())
    }

    /// Records that bulky bytes were sent.
    pub(super) fn sent(&mut self, bytes: usize, now: Instant) {
        self.in_flight += bytes;
        self.unrequested += bytes;
        if self.in_flight > self.size / 2 {
            self.used_at = now;
        }
    }

    /// Returns true if a receipt must be requested now, and records the request. The first request
    /// measures the path before this connection has sent anything bulky.
    pub(super) fn take_request(&mut self, now: Instant) -> bool {
        let is_first = self.fastest.is_none() && self.requests.is_empty();
        let is_due = is_first || self.unrequested >= self.step();
        if is_due {
            self.requests.push_back((now, std::mem::take(&mut self.unrequested)));
        }
        is_due
    }

    /// Handles a receipt. Within one round trip, the receipts double the window or halve it.
    pub(super) fn receipt(&mut self, peer_share: usize, now: Instant) -> Result<(), WireError> {
        let unrequested = WireError::Malformed("a receipt that was not requested");
        let (requested_at, bytes) = self.requests.pop_front().ok_or(unrequested)?;
        let took = now.duration_since(requested_at);
        let fastest = self.fastest.map_or(took, |fastest| fastest.min(took));
        if took > fastest + DELAY_MAX {
            self.size = self.size.saturating_sub(bytes / 2);
        } else if self.in_flight > self.size / 2 {
            self.size = (self.size + bytes).min(INFLIGHT_BYTES_MAX);
        }
        self.in_flight -= bytes;
        self.fastest = Some(fastest);
        self.peer_share = peer_share.max(BYTES_MIN);
        Ok(())
    }

    /// Returns the bytes between two requests for a receipt.
    fn step(&self) -> usize {
        (self.size / 4).clamp(BYTES_MIN, STEP_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Floods `peers` peers through one link with an endless queue for ten seconds. Returns the
    /// longest wait in that queue, and the part of the time in which the link was busy.
    fn flood(peers: usize, megabits: u64, round_trip: Duration) -> (Duration, f64) {
        let (start, length) = (Instant::now(), Duration::from_secs(10));
        let mut windows: Vec<Window> = (0..peers).map(|_| Window::new(start)).collect();
        let share = share_among(peers);
        let (mut free_at, mut busy, mut longest) = (start, Duration::ZERO, Duration::ZERO);
        let mut receipts = VecDeque::new();
        for (peer, window) in windows.iter_mut().enumerate() {
            assert!(window.take_request(start));
            receipts.push_back((start + round_trip, peer));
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
                (free_at, busy) = (free_at.max(now) + transfer, busy + transfer);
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
            let (longest, busy) = flood(peers, megabits, Duration::from_millis(round_trip_ms));
            let is_good = longest < Duration::from_millis(wait_ms) && busy > 0.8;
            assert!(is_good, "{case:?}: {longest:?} in the queue, busy {busy:.2}");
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
