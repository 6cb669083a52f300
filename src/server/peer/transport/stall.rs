//! Decides whether a connection has *stalled*: the other kernel acknowledges nothing that is sent.
//!
//! The kernel of a paused or busy peer still acknowledges, and the retransmission timeout adapts to
//! a long or full link. So failed retransmissions are better evidence than silence (`silence.rs`),
//! where the kernel sees and reports them. Two of them take 0.6 to 0.8 seconds on a LAN.

use std::time::{Duration, Instant};

use super::socket::SYN_REPEATED_AFTER;

/// A connection has stalled when so many retransmissions in a row have failed. One fails now and
/// then on every link that loses packets.
const FAILURES_MIN: u8 = 2;
/// The precision of the kernel's times, with some reserve.
const TICK: Duration = Duration::from_millis(20);
/// A new connection is worth its handshake if it saves more than this wait for a retransmission.
const BACKED_OFF: Duration = Duration::from_secs(1);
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

    /// Returns true if more retransmissions have failed than lost packets would explain.
    pub(super) fn has_stalled(&self) -> bool {
        self.failures() >= FAILURES_MIN
    }

    /// Returns true if the connection will deliver nothing for long, even if the path works again.
    pub(crate) fn has_backed_off(&self) -> bool {
        // The kernel does not say when the next probe is due.
        self.has_stalled() && (self.is_probing() || self.timeout > self.since_sent + BACKED_OFF)
    }

    fn is_probing(&self) -> bool {
        self.probes > self.retransmissions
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
        if self.is_probing() {
            return 2 * TICK;
        }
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

/// Allows one dial for each failed retransmission of a stalled connection, and a handshake only if
/// the path works while the connection does not.
///
/// A dial shows that if it connects just after a retransmission has failed, or before. In a
/// partition both fail, which costs one packet. A dial that connects later may only have found the
/// end of a partition, so the next retransmission decides.
#[derive(Debug, Default)]
pub(super) struct Redials {
    /// The failures for which a dial was allowed.
    used: u8,
    /// When the last of them was sent at the earliest, if that is known.
    failed_at: Option<Instant>,
    /// The failures at the first dial of this stall that has connected.
    connected_after: Option<u8>,
    judged_at: Option<Instant>,
}

impl Redials {
    /// Leaves time to resolve a name.
    const CONNECT_WITHIN_MIN: Duration = Duration::from_millis(200);
    /// What "just after" means, besides the round trips of the retransmission and the dial.
    const JUST_AFTER: Duration = Duration::from_millis(60);

    pub(super) fn judge(&mut self, sending: Sending, now: Instant) -> Verdict {
        if sending.is_delivered() {
            *self = Self::default();
            return Verdict::Delivered;
        }

        let failures = sending.failures();
        let used = std::mem::replace(&mut self.used, failures);
        let judged_at = self.judged_at.replace(now);
        if failures < used {
            self.connected_after = None;
        }
        if !sending.has_stalled() || failures == used {
            return Verdict::Wait(sending.until_next_failure());
        }

        self.failed_at =
            if sending.is_probing() { judged_at } else { now.checked_sub(sending.since_sent) };
        let connect_within = Self::CONNECT_WITHIN_MIN + 2 * sending.round_trip;
        Verdict::Dial(connect_within.min(SYN_REPEATED_AFTER))
    }

    /// Notes that a dial has connected, with this round trip. Returns true if its handshake should
    /// follow.
    pub(super) fn connected(
        &mut self,
        sending: Sending,
        round_trip: Duration,
        now: Instant,
    ) -> bool {
        let worked_before = *self.connected_after.get_or_insert(self.used) < self.used;
        let just_after = Self::JUST_AFTER + sending.round_trip + round_trip;
        let worked_just_after = self.failed_at.is_some_and(|at| now < at + just_after);
        sending.has_stalled() && (worked_before || worked_just_after)
    }
}

/// The bytes of an agent's connection at one beat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) written: u64,
    /// As the member has reported it.
    pub(crate) received: u64,
}

/// Finds the stall that an agent cannot notice by silence: the member's beats arrive, but the
/// agent's own data does not.
#[derive(Debug)]
pub(crate) struct OneWayStall {
    beat_every: Duration,
    /// For how long the beats have arrived on time.
    punctual_for: Duration,
    /// `None` if the member does not report what it has received.
    last_delivery: Option<Delivery>,
    /// For how long the member has received nothing of what the kernel counts as delivered.
    missing_for: Duration,
}

impl OneWayStall {
    /// The time in which a running member reads what its kernel has, besides the round trips.
    const RECEIVED_WITHIN: Duration = Duration::from_millis(900);

    pub(crate) fn new(beat_every: Duration) -> Self {
        let (punctual_for, last_delivery, missing_for) = Default::default();
        Self { beat_every, punctual_for, last_delivery, missing_for }
    }

    /// Notes a beat that has arrived `gap` after the last one. Returns true if the connection has
    /// stalled. After a partition, beats arrive again before the next retransmission is due, so one
    /// must have failed while they were on time.
    pub(crate) fn beat(
        &mut self,
        gap: Duration,
        sending: Sending,
        delivery: Option<Delivery>,
    ) -> bool {
        let is_late = gap > self.beat_every.mul_f32(LATE);
        self.punctual_for = if is_late { Duration::ZERO } else { self.punctual_for + gap };
        let last_failure_ago = match sending.failures() < sending.retransmissions {
            true => sending.since_sent + sending.timeout / 2,
            false => sending.since_sent,
        };
        let is_hidden = self.is_hidden(gap, sending, delivery);
        is_hidden || (sending.has_stalled() && last_failure_ago < self.punctual_for)
    }

    /// Returns true if the connection has stalled although the kernel reports no problem: a proxy
    /// has acknowledged the data, or a sandbox counts no retransmissions.
    fn is_hidden(&mut self, gap: Duration, sending: Sending, delivery: Option<Delivery>) -> bool {
        let last = std::mem::replace(&mut self.last_delivery, delivery);
        let is_missing = last.zip(delivery).is_some_and(|(last, current)| {
            current.received == last.received && last.received < last.written
        });
        if !is_missing || self.punctual_for.is_zero() {
            self.missing_for = Duration::ZERO;
        } else if sending.is_delivered() {
            self.missing_for += gap;
        }
        self.missing_for > Self::RECEIVED_WITHIN + 3 * sending.round_trip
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
        let start = Instant::now();
        while age < millis(5_000) {
            match redials.judge(lost_since(age, round_trip), start + age) {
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

    /// Returns which dials get a handshake. Each begins and connects so long after the loss.
    fn handshakes<const N: usize>(dials: [(u64, u64); N]) -> [bool; N] {
        let (mut redials, start) = (Redials::default(), Instant::now());
        let lost = |age| lost_since(millis(age), Duration::ZERO);
        dials.map(|(begins, connects)| {
            redials.judge(lost(begins), start + millis(begins));
            redials.connected(lost(connects), Duration::ZERO, start + millis(connects))
        })
    }

    #[test]
    fn a_dial_that_may_have_found_the_end_of_a_partition_gets_no_handshake() {
        assert_eq!(handshakes([(620, 625)]), [true]);
        assert_eq!(handshakes([(620, 830), (620, 835)]), [false, false]);
        assert_eq!(handshakes([(1_250, 1_251)]), [false]);
    }

    #[test]
    fn a_late_dial_gets_a_handshake_after_the_next_failure() {
        assert_eq!(handshakes([(620, 830), (1_420, 1_630)]), [false, true]);
    }

    #[test]
    fn only_a_long_wait_for_the_next_retransmission_is_a_backoff() {
        let has_backed_off = |age| lost_since(millis(age), Duration::ZERO).has_backed_off();
        assert_eq!([700, 1_500, 2_500, 3_100].map(has_backed_off), [false, true, false, true]);
    }

    #[test]
    fn a_new_stall_gets_a_new_dial() {
        let mut redials = Redials::default();
        for _ in 0..2 {
            let stalled = lost_since(millis(700), Duration::ZERO);
            assert!(matches!(redials.judge(stalled, Instant::now()), Verdict::Dial(_)));
            assert_eq!(redials.judge(Sending::default(), Instant::now()), Verdict::Delivered);
        }
    }

    #[test]
    fn a_full_link_and_a_paused_peer_are_no_stall() {
        let (timeout, round_trip) = (millis(2_400), millis(2_200));
        let full = Sending { unacknowledged: 900, timeout, round_trip, ..Sending::default() };
        // A kernel with a full buffer responds to at most two probes in a second.
        let paused = Sending { probes: 2, since_sent: millis(60_000), ..Sending::default() };
        for sending in [full, paused] {
            let verdict = Redials::default().judge(sending, Instant::now());
            assert!(matches!(verdict, Verdict::Wait(_)), "{sending:?}");
        }
    }

    #[test]
    fn segments_that_this_host_drops_are_a_stall() {
        let sending = Sending { probes: 3, ..Sending::default() };
        assert!(matches!(Redials::default().judge(sending, Instant::now()), Verdict::Dial(_)));
    }

    /// Returns what an agent concludes at beats that arrive so long after its segment was lost.
    fn at_beats<const N: usize>(ages: [u64; N]) -> [bool; N] {
        let (mut stall, mut last) = (OneWayStall::new(millis(500)), 0);
        assert!(!stall.beat(millis(500), Sending::default(), None));
        ages.map(|age| {
            let gap = age - std::mem::replace(&mut last, age);
            stall.beat(millis(gap), lost_since(millis(age), Duration::ZERO), None)
        })
    }

    /// Returns the first beat at which an agent finds a stall, if its kernel always reports the
    /// same. It has written 100 bytes. Each beat has its gap, and the bytes that were received.
    fn first_stalled(sending: Sending, beats: &[(u64, u64)]) -> Option<usize> {
        let mut stall = OneWayStall::new(millis(500));
        beats.iter().position(|&(gap, received)| {
            stall.beat(millis(gap), sending, Some(Delivery { written: 100, received }))
        })
    }

    #[test]
    fn an_agent_notices_a_stall_that_its_kernel_does_not_report() {
        let nothing = Sending::default();
        assert_eq!(first_stalled(nothing, &[(500, 10); 9]), Some(2));
        assert_eq!(first_stalled(nothing, &[(500, 100); 9]), None);

        let slow_upload = [(500, 10), (500, 10), (500, 20), (500, 20), (500, 30)];
        let pause = [(500, 10), (9_000, 10), (0, 10), (0, 10), (500, 10), (500, 100)];
        assert_eq!(
            [first_stalled(nothing, &slow_upload), first_stalled(nothing, &pause)],
            [None; 2]
        );
        let in_flight = Sending { unacknowledged: 9, ..nothing };
        assert_eq!(first_stalled(in_flight, &[(500, 10); 9]), None);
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
