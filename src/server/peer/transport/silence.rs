//! Decides whether a connection is *silent*: nothing arrives on it, not even after a probe.
//!
//! The kernel knows only the next hop, which may be a proxy, and some sandboxes report no
//! retransmissions. So the daemons test the whole path themselves. A probe is a request for a
//! receipt (`window.rs`), and any byte from the peer counts as its response.
//!
//! A paused peer is silent too. So silence never ends a connection, but only starts a dial.

use std::time::{Duration, Instant};

use quorumd_support::os::Backoff;

/// The time for the response to a probe, besides the round trips.
const PATIENCE: Duration = Duration::from_millis(300);
/// Leaves time for two retransmissions in a row on a long path that loses packets.
const ROUND_TRIPS: u32 = 6;
/// A longer round trip was measured while the peer was paused.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// A longer round trip is measured again, because a busy start can have delayed the first receipt.
const ROUND_TRIP_OF_LAN: Duration = Duration::from_millis(5);
/// The times between these measurements.
const MEASUREMENTS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
/// A timer of a process that was paused can fire before its sockets are read. So a verdict waits
/// for this much longer, counted from when the process has run again.
pub(in crate::peer) const SECOND_LOOK: Duration = Duration::from_millis(50);
/// How often a node that is too busy to read shows that it runs. It would not see a probe.
pub(in crate::peer) const BUSY_SIGN_EVERY: Duration = Duration::from_millis(200);
/// Each false alarm doubles the patience, up to this factor. Otherwise the dials of hundreds of
/// learners would keep a slow leader slow.
const LENIENCY_MAX: u32 = 8;
/// So long after the last false alarm, the patience is back to normal.
const LENIENT_FOR: Duration = Duration::from_secs(30);

/// How long nothing may arrive before a probe is sent.
#[derive(Clone, Copy, Debug)]
pub(in crate::peer) struct Pace {
    /// Counted from the first message that was written since something arrived.
    after_write: Duration,
    /// Counted from the last arrival.
    when_idle: Duration,
}

impl Pace {
    /// These links are few. Even the idle one between two followers must work for an election.
    pub(in crate::peer) const BETWEEN_VOTERS: Self = Self::millis(250, 500);
    /// A learner gets a heartbeat every 300 ms, so its link with the leader needs no probes. Its
    /// other links are tested within `DEAD_WITHIN`.
    pub(in crate::peer) const OF_LEARNER: Self = Self::millis(500, 8_000);
    /// A voter has hundreds of these, and leaves the first probe and dial to the learner. But only
    /// the leader can notice that the responses to its heartbeats are lost.
    pub(in crate::peer) const TOWARDS_LEARNER: Self = Self::millis(1_000, 16_000);
    /// The sender of a snapshot gets receipts, and the connection is idle afterwards.
    pub(in crate::peer) const OF_SNAPSHOTS: Self = Self::millis(1_000, 16_000);
    /// This node has closed the connection, which the peer must respond to like a probe.
    pub(in crate::peer) const CLOSING: Self = Self::millis(0, 0);

    const fn millis(after_write: u64, when_idle: u64) -> Self {
        Self {
            after_write: Duration::from_millis(after_write),
            when_idle: Duration::from_millis(when_idle),
        }
    }
}

/// What to do next about a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SilenceAction {
    /// Send a probe, and judge again.
    Probe,
    /// Nothing changes before something arrives.
    Silent,
    /// Judge again at this time.
    Wait(Instant),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Only the time for idle connections is running, so a write must be judged at once.
    Idle,
    Listening,
    Probed(Instant),
    /// The response was missing at this time.
    Missed(Instant),
    Silent,
}

/// What has arrived on one connection, and when.
#[derive(Debug)]
pub(super) struct Silence {
    stage: Stage,
    heard_at: Instant,
    /// When the first message after `heard_at` was written.
    written_at: Option<Instant>,
    /// The factor of the patience, and when it ends.
    leniency: Option<(u32, Instant)>,
    measurement_due: Instant,
    measurements: Backoff,
}

impl Silence {
    pub(super) fn new(now: Instant) -> Self {
        let mut measurements = MEASUREMENTS;
        Self {
            stage: Stage::Listening,
            heard_at: now,
            written_at: None,
            leniency: None,
            measurement_due: now + measurements.pause(),
            measurements,
        }
    }

    /// Notes that something has arrived. Returns true if the connection was silent.
    pub(super) fn heard(&mut self, now: Instant) -> bool {
        let was_silent = self.stage == Stage::Silent;
        if was_silent {
            self.leniency = Some(((2 * self.factor(now)).min(LENIENCY_MAX), now + LENIENT_FOR));
        }
        if self.stage != Stage::Idle {
            self.stage = Stage::Listening;
        }
        (self.heard_at, self.written_at) = (now, None);
        was_silent
    }

    /// Notes that a message was written. Returns true if the last [`SilenceAction::Wait`] is now
    /// too long.
    pub(super) fn written(&mut self, now: Instant) -> bool {
        self.written_at.get_or_insert(now);
        let was_idle = self.stage == Stage::Idle;
        if was_idle {
            self.stage = Stage::Listening;
        }
        was_idle
    }

    pub(super) fn judge(
        &mut self,
        pace: Pace,
        round_trip: Duration,
        now: Instant,
    ) -> SilenceAction {
        if round_trip > ROUND_TRIP_OF_LAN && now >= self.measurement_due {
            self.measurement_due = now + self.measurements.pause();
            return SilenceAction::Probe;
        }

        let (due, next) = match self.stage {
            Stage::Idle | Stage::Listening => {
                self.stage = if self.written_at.is_some() { Stage::Listening } else { Stage::Idle };
                let when_idle = self.heard_at + pace.when_idle;
                let after_write = self.written_at.map_or(when_idle, |at| at + pace.after_write);
                (after_write.min(when_idle), Stage::Probed(now))
            }
            Stage::Probed(at) => {
                let patience = PATIENCE + ROUND_TRIPS * round_trip.min(ROUND_TRIP_MAX);
                (at + self.factor(now) * patience, Stage::Missed(now))
            }
            Stage::Missed(at) => (at + SECOND_LOOK, Stage::Silent),
            Stage::Silent => return SilenceAction::Silent,
        };
        if now < due {
            return SilenceAction::Wait(due);
        }

        self.stage = next;
        match next {
            Stage::Probed(_) => SilenceAction::Probe,
            _ => self.judge(pace, round_trip, now),
        }
    }

    fn factor(&self, now: Instant) -> u32 {
        self.leniency.filter(|(_, until)| now < *until).map_or(1, |(factor, _)| factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::DEAD_WITHIN;

    const LAN: Duration = Duration::ZERO;

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Follows the steps while nothing arrives, and returns the time until the verdict.
    fn until_silent(silence: &mut Silence, pace: Pace, trip: Duration, from: Instant) -> Duration {
        let mut now = from;
        loop {
            match silence.judge(pace, trip, now) {
                SilenceAction::Probe => {}
                SilenceAction::Silent => return now - from,
                SilenceAction::Wait(due) => now = due,
            }
        }
    }

    #[test]
    fn links_that_a_lease_or_an_election_needs_are_silent_within_a_second() {
        let start = Instant::now();
        let idle = |pace| until_silent(&mut Silence::new(start), pace, LAN, start);
        let used = |pace| {
            let mut silence = Silence::new(start);
            silence.written(start);
            until_silent(&mut silence, pace, LAN, start)
        };
        for time in [idle(Pace::BETWEEN_VOTERS), used(Pace::BETWEEN_VOTERS), used(Pace::OF_LEARNER)]
        {
            assert!(time < millis(1_000), "{time:?}");
        }
        assert!(idle(Pace::OF_LEARNER) < DEAD_WITHIN);
        assert!(idle(Pace::OF_LEARNER) < idle(Pace::TOWARDS_LEARNER));
    }

    #[test]
    fn a_leader_soon_notices_that_it_does_not_hear_a_learner() {
        let start = Instant::now();
        let mut silence = Silence::new(start);
        silence.written(start);
        assert_eq!(until_silent(&mut silence, Pace::TOWARDS_LEARNER, LAN, start), millis(1_350));
    }

    /// Returns the probes in a minute. The peer responds to them at once. It also sends a heartbeat
    /// this often, to which this node responds.
    fn probes(pace: Pace, heartbeat_every: u64, round_trip: Duration) -> usize {
        let start = Instant::now();
        let mut silence = Silence::new(start);
        let sends_probe = |at: &u64| {
            let now = start + millis(*at);
            if at.is_multiple_of(heartbeat_every) {
                silence.heard(now);
                silence.written(now);
            }
            let is_probe = silence.judge(pace, round_trip, now) == SilenceAction::Probe;
            if is_probe {
                silence.heard(now);
            }
            is_probe
        };
        (1..60_000).filter(sends_probe).count()
    }

    #[test]
    fn heartbeats_need_no_probes_and_an_idle_learner_few() {
        assert_eq!(probes(Pace::BETWEEN_VOTERS, 100, LAN), 0);
        assert_eq!(probes(Pace::OF_LEARNER, 300, LAN), 0);
        assert_eq!(probes(Pace::TOWARDS_LEARNER, 300, LAN), 0);
        assert_eq!(probes(Pace::OF_LEARNER, u64::MAX, LAN), 7);
    }

    #[test]
    fn a_long_round_trip_is_measured_again_ever_more_rarely() {
        assert_eq!(probes(Pace::OF_LEARNER, 300, millis(80)), 5);
    }

    #[test]
    fn only_the_first_write_ends_the_wait_of_an_idle_connection() {
        let now = Instant::now();
        let mut silence = Silence::new(now);
        assert_eq!(
            silence.judge(Pace::OF_LEARNER, LAN, now),
            SilenceAction::Wait(now + millis(8_000))
        );
        silence.heard(now);
        assert_eq!([silence.written(now), silence.written(now)], [true, false]);
        assert_eq!(
            silence.judge(Pace::OF_LEARNER, LAN, now),
            SilenceAction::Wait(now + millis(500))
        );
    }

    #[test]
    fn a_node_that_was_paused_reads_before_it_judges() {
        let (start, pause) = (Instant::now(), millis(60_000));
        let mut silence = Silence::new(start);
        assert_eq!(silence.judge(Pace::BETWEEN_VOTERS, LAN, start + pause), SilenceAction::Probe);

        let now = start + 2 * pause;
        assert_eq!(
            silence.judge(Pace::BETWEEN_VOTERS, LAN, now),
            SilenceAction::Wait(now + SECOND_LOOK)
        );
        assert!(!silence.heard(now));
    }

    #[test]
    fn a_long_path_has_time_for_two_retransmissions() {
        let (start, round_trip) = (Instant::now(), millis(300));
        let timeout = round_trip + millis(200);
        let time = until_silent(&mut Silence::new(start), Pace::CLOSING, round_trip, start);
        assert!(time > timeout + 2 * timeout + round_trip, "{time:?}");
    }

    #[test]
    fn false_alarms_raise_the_patience_for_a_while() {
        let mut now = Instant::now();
        let mut silence = Silence::new(now);
        let times = [0, 0, 0, 0, 0, 60_000].map(|calm| {
            now += millis(calm);
            let time = until_silent(&mut silence, Pace::CLOSING, LAN, now);
            now += time;
            assert!(silence.heard(now));
            time.as_millis()
        });
        assert_eq!(times, [350, 650, 1_250, 2_450, 2_450, 350]);
    }
}
