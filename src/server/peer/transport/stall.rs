//! Decides whether a connection has *stalled*: the other kernel acknowledges nothing that is sent.
//!
//! Silence would be no evidence, because a paused or busy peer is silent too. But its kernel still
//! acknowledges, and the retransmission timeout adapts to a long or full link. So only failed
//! retransmissions count. Two of them take 0.6 to 0.8 seconds on a LAN.

use std::time::Duration;

/// A connection has stalled when so many retransmissions in a row have failed. One fails now and
/// then on every link that loses packets.
const FAILURES_MIN: u8 = 2;
/// The precision of the kernel's times, with some reserve.
const TICK: Duration = Duration::from_millis(20);
/// A beat of a member is late if it takes half as long again as it should.
const LATE: f32 = 1.5;

/// What the kernel reports about the data that was sent on a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sending {
    /// True until either side closes the connection, or the kernel gives it up.
    pub(super) is_open: bool,
    /// Segments that were sent, and are not acknowledged.
    pub(super) unacknowledged: u32,
    /// How often the oldest of them was sent again after a timeout.
    pub(super) retransmissions: u8,
    /// Probes without a response. The kernel counts these instead of retransmissions if the
    /// firewall of this host drops the segments.
    pub(super) probes: u8,
    /// The time since data was last sent, or sent again.
    pub(super) since_sent: Duration,
    /// The retransmission timeout, which doubles with each retransmission.
    pub(super) timeout: Duration,
    /// The time within which an acknowledgement usually arrives.
    pub(super) round_trip: Duration,
}

impl Sending {
    /// Returns true if the kernel waits for no acknowledgement.
    pub(super) fn is_delivered(&self) -> bool {
        self.unacknowledged == 0 && self.probes == 0
    }

    /// Returns true if an acknowledgement has not arrived within the retransmission timeout.
    pub(super) fn is_overdue(&self) -> bool {
        self.retransmissions > 0 || self.failures() > 0
    }

    /// Returns true if so many retransmissions have failed that the next one may be seconds away.
    pub(crate) fn has_stalled(&self) -> bool {
        self.failures() >= FAILURES_MIN
    }

    /// Returns how many retransmissions in a row have had their time, and have failed.
    fn failures(&self) -> u8 {
        let is_under_way = self.since_sent < self.round_trip + TICK;
        // The kernel does not say when it has sent the last probe.
        let probes = self.probes.saturating_sub(1);
        self.retransmissions.saturating_sub(is_under_way.into()).max(probes)
    }

    /// Returns the earliest time at which one more retransmission can have failed.
    fn until_next_failure(&self) -> Duration {
        let verdict_after = self.round_trip + TICK;
        let next = match self.retransmissions > 0 && self.since_sent < verdict_after {
            true => verdict_after,
            false => self.timeout + verdict_after,
        };
        next.saturating_sub(self.since_sent).max(TICK)
    }
}

/// What to do about a connection between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing can go wrong before the next write.
    Delivered,
    /// Dial a replacement, and give up unless TCP connects within this time.
    Dial(Duration),
    /// Ask the kernel again after this time.
    Wait(Duration),
}

/// Allows one dial for each failed retransmission of a stalled connection.
///
/// A dial that connects just after a retransmission has failed shows that the path works, and the
/// connection does not. In a partition both fail, which costs one packet and no handshake. When the
/// partition ends, the next retransmission precedes the next dial, and the connection goes on.
#[derive(Debug, Default)]
pub(super) struct Redials {
    /// The failures for which a dial was allowed.
    used: u8,
}

impl Redials {
    /// Leaves time to resolve a name.
    const CONNECT_WITHIN_MIN: Duration = Duration::from_millis(200);
    /// After a second, the kernel would repeat the first packet of the dial.
    const CONNECT_WITHIN_MAX: Duration = Duration::from_millis(900);

    pub(super) fn judge(&mut self, sending: Sending) -> Verdict {
        let failures = sending.failures();
        let used = std::mem::replace(&mut self.used, failures);
        if sending.is_delivered() {
            Verdict::Delivered
        } else if sending.has_stalled() && failures != used {
            let connect_within = Self::CONNECT_WITHIN_MIN + 2 * sending.round_trip;
            Verdict::Dial(connect_within.min(Self::CONNECT_WITHIN_MAX))
        } else {
            Verdict::Wait(sending.until_next_failure())
        }
    }
}

/// Finds the stall that an agent cannot notice by silence: the member's beats arrive, but the
/// agent's own data does not.
#[derive(Debug)]
pub(crate) struct OneWayStall {
    beat_every: Duration,
    /// For how long the beats have arrived on time.
    punctual_for: Duration,
}

impl OneWayStall {
    pub(crate) fn new(beat_every: Duration) -> Self {
        Self { beat_every, punctual_for: Duration::ZERO }
    }

    /// Notes a beat that has arrived `gap` after the last one. Returns true if the connection has
    /// stalled. After a partition, beats arrive again before the next retransmission is due, so one
    /// must have failed while they were on time.
    pub(crate) fn beat(&mut self, gap: Duration, sending: Sending) -> bool {
        let is_late = gap > self.beat_every.mul_f32(LATE);
        self.punctual_for = if is_late { Duration::ZERO } else { self.punctual_for + gap };
        let last_failure_ago = match sending.failures() < sending.retransmissions {
            true => sending.since_sent + sending.timeout / 2,
            false => sending.since_sent,
        };
        sending.has_stalled() && last_failure_ago < self.punctual_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the kernel's report `age` after a segment was sent that never gets through.
    fn lost_since(age: Duration, round_trip: Duration) -> Sending {
        let timeout = round_trip + millis(200);
        let mut sending = Sending {
            unacknowledged: 1,
            since_sent: age,
            timeout,
            round_trip,
            ..Sending::default()
        };
        while sending.since_sent >= sending.timeout {
            sending.since_sent -= sending.timeout;
            sending.timeout *= 2;
            sending.retransmissions += 1;
        }
        sending
    }

    /// Follows the verdicts about such a segment for five seconds, and returns when they dial.
    fn dials(round_trip: Duration) -> Vec<u128> {
        let (mut redials, mut age, mut dials) = (Redials::default(), Duration::ZERO, Vec::new());
        while age < millis(5_000) {
            match redials.judge(lost_since(age, round_trip)) {
                Verdict::Delivered => panic!("the segment is not acknowledged"),
                Verdict::Dial(within) => {
                    assert!(round_trip < within && within < millis(1_000), "{within:?}");
                    dials.push(age.as_millis());
                }
                Verdict::Wait(time) => age += time,
            }
        }
        dials
    }

    #[test]
    fn one_dial_directly_follows_each_failed_retransmission_but_the_first() {
        assert_eq!(dials(Duration::ZERO), [620, 1_420, 3_020]);
        assert_eq!(dials(millis(300)), [1_820, 3_820]);
    }

    #[test]
    fn a_new_stall_gets_a_new_dial() {
        let mut redials = Redials::default();
        for _ in 0..2 {
            let stalled = lost_since(millis(700), Duration::ZERO);
            assert!(matches!(redials.judge(stalled), Verdict::Dial(_)));
            assert_eq!(redials.judge(Sending::default()), Verdict::Delivered);
        }
    }

    #[test]
    fn a_full_link_and_a_paused_peer_are_no_stall() {
        let (timeout, round_trip) = (millis(2_400), millis(2_200));
        let full = Sending { unacknowledged: 900, timeout, round_trip, ..Sending::default() };
        // A kernel with a full buffer responds to at most two probes in a second.
        let paused = Sending { probes: 2, since_sent: millis(60_000), ..Sending::default() };
        for sending in [full, paused] {
            assert!(matches!(Redials::default().judge(sending), Verdict::Wait(_)), "{sending:?}");
        }
    }

    #[test]
    fn segments_that_this_host_drops_are_a_stall() {
        let sending = Sending { probes: 3, ..Sending::default() };
        assert!(matches!(Redials::default().judge(sending), Verdict::Dial(_)));
    }

    /// Returns what an agent concludes at beats that arrive so long after its segment was lost.
    fn at_beats<const N: usize>(ages: [u64; N]) -> [bool; N] {
        let (mut stall, mut last) = (OneWayStall::new(millis(500)), 0);
        assert!(!stall.beat(millis(500), Sending::default()));
        ages.map(|age| {
            let gap = age - std::mem::replace(&mut last, age);
            stall.beat(millis(gap), lost_since(millis(age), Duration::ZERO))
        })
    }

    #[test]
    fn an_agent_notices_a_stall_while_beats_arrive() {
        assert_eq!(at_beats([500, 1_000, 1_405, 1_900]), [false, true, true, true]);
    }

    #[test]
    fn after_a_partition_an_agent_waits_for_the_next_retransmission() {
        assert_eq!(
            at_beats([1_500, 2_000, 2_500, 3_005, 3_500]),
            [false, false, false, false, true]
        );
    }
}
