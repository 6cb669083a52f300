//! Decides how often stalled connections are replaced, and how long a replacement is waited for.
//!
//! `stall.rs` decides whether a connection has stalled.

use std::time::{Duration, Instant};

use quorumd_support::os::Backoff;

use super::stall::Sending;

/// Spaces out the replacements on a path where each new connection stalls too.
#[derive(Debug)]
pub(crate) struct StallSeries {
    last_stall: Option<Instant>,
    pauses: Backoff,
    /// The end of the pause after the last replacement of this series.
    paused_until: Option<Instant>,
}

impl StallSeries {
    /// So long without a stall ends a series. That is longer than the kernel needs to end a stalled
    /// connection, which is then dialed again.
    const HEALTHY_AFTER: Duration = Duration::from_secs(8);
    const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

    pub(crate) fn new() -> Self {
        Self { last_stall: None, pauses: Self::PAUSES, paused_until: None }
    }

    /// Notes that a connection is stalled.
    pub(crate) fn stalled(&mut self, now: Instant) {
        self.end_if_healthy(now);
        self.last_stall = Some(now);
    }

    /// Returns true if the last replacement is too recent for another one.
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Notes a new connection. Returns true if it is worth logging, as the first of its series.
    pub(crate) fn replaced(&mut self, now: Instant) -> bool {
        self.end_if_healthy(now);
        self.paused_until.replace(now + self.pauses.pause()).is_none()
    }

    fn end_if_healthy(&mut self, now: Instant) {
        if self.last_stall.is_none_or(|stall| now >= stall + Self::HEALTHY_AFTER) {
            *self = Self::new();
        }
    }
}

/// Why a node stops waiting for the response to the hello of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::peer) enum GiveUp {
    /// The hello is not acknowledged, so the old connection is the better one.
    HelloLost,
    /// The old connection has ended, and no response has followed.
    LinkLost,
}

/// The wait for the response to the hello of a replacement, during which no frames are carried.
///
/// A peer whose kernel has the hello may be paused, and will switch when it resumes. So that wait
/// lasts as long as the old connection does, unless the peer turns out to run (`renewal.rs`).
#[derive(Debug, Default)]
pub(in crate::peer) struct HelloWait {
    /// Remembered, because a later keepalive probe looks like unacknowledged data.
    is_delivered: bool,
    /// The time into the wait at which the old connection was last seen open.
    old_open_at: Duration,
}

impl HelloWait {
    /// The time for the acknowledgement of the hello, and for the response once the old connection
    /// has ended. The end of a dead connection must still be reported within `DEAD_WITHIN`.
    const PATIENCE: Duration = Duration::from_secs(2);

    /// Must be called often, from when the hello was written to the new connection.
    pub(in crate::peer) fn judge(
        &mut self,
        waited: Duration,
        old: Sending,
        new: Sending,
    ) -> Option<GiveUp> {
        // A peer that accepts the hello closes the old connection, which may overtake its response.
        if !old.is_open {
            return (waited >= self.old_open_at + Self::PATIENCE).then_some(GiveUp::LinkLost);
        }

        self.old_open_at = waited;
        self.is_delivered |= new.is_delivered();
        let is_old_better = new.has_stalled() && !old.is_overdue();
        let is_lost = !self.is_delivered && (is_old_better || waited >= Self::PATIENCE);
        is_lost.then_some(GiveUp::HelloLost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::transport::socket::DEAD_WITHIN;

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns how many replacements so many stalls cause, and how many of them are logged.
    fn replacements(stalls: u32, gap: Duration) -> (usize, usize) {
        let (mut series, start) = (StallSeries::new(), Instant::now());
        let logged = Vec::from_iter((0..stalls).filter_map(|stall| {
            let now = start + stall * gap;
            series.stalled(now);
            (!series.is_paused(now)).then(|| series.replaced(now))
        }));
        (logged.len(), logged.iter().filter(|it| **it).count())
    }

    #[test]
    fn only_stalls_in_quick_succession_are_replaced_ever_more_rarely() {
        assert_eq!(replacements(900, millis(700)), (16, 1));
        assert_eq!(replacements(900, millis(10_000)), (900, 900));
    }

    fn working() -> Sending {
        Sending { is_open: true, ..Sending::default() }
    }

    fn stalled() -> Sending {
        Sending { unacknowledged: 1, retransmissions: 2, since_sent: millis(100), ..working() }
    }

    #[test]
    fn a_lost_hello_is_given_up_as_soon_as_the_old_connection_works() {
        let mut wait = HelloWait::default();
        let lost_once = Sending { retransmissions: 1, ..stalled() };
        assert_eq!(wait.judge(millis(300), working(), lost_once), None);
        assert_eq!(wait.judge(millis(700), stalled(), stalled()), None);
        assert_eq!(wait.judge(millis(800), working(), stalled()), Some(GiveUp::HelloLost));
        assert_eq!(wait.judge(millis(2_000), stalled(), stalled()), Some(GiveUp::HelloLost));
    }

    #[test]
    fn a_delivered_hello_is_waited_for_while_the_old_connection_lasts() {
        let (mut wait, closed) = (HelloWait::default(), Sending::default());
        assert_eq!(wait.judge(millis(25), working(), working()), None);
        let probing = Sending { probes: 1, ..working() };
        assert_eq!(wait.judge(millis(60_000), working(), probing), None);

        assert_eq!(wait.judge(millis(60_025), closed, working()), None);
        // The kernel has used half of the time to notice the end.
        let in_time = millis(60_000) + DEAD_WITHIN / 4;
        assert_eq!(wait.judge(in_time, closed, working()), Some(GiveUp::LinkLost));
    }
}
