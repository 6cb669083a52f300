//! The timer of the replica thread.
//!
//! tokio's timers would wake the thread up to three times for one deadline, once on each level of
//! their wheel, and once more whenever the deadline moves. A timerfd wakes it once.

use std::io;
use std::os::fd::OwnedFd;

use quorumd_base::{Instant, Span};
use quorumd_support::os::watch_readable;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;

/// The shortest wait. Work that is due more often, such as appends to a few learners, is combined.
const WAIT_MIN: Span = Span::from_millis(1);
/// An alarm that is too early is postponed only if it would ring within this time, which is longer
/// than between two heartbeats to a learner. Each heartbeat and each append moves the deadline, and
/// following all of them would cost a system call each.
const POSTPONED_WITHIN: Span = Span::from_millis(400);

/// Rings at the last deadline that was set, or earlier.
#[derive(Debug)]
pub(super) struct Alarm {
    timer: AsyncFd<OwnedFd>,
    rings_at: Option<Instant>,
}

impl Alarm {
    /// Creates an alarm that is not set. It belongs to the current runtime.
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        let timer = watch_readable(timer)?;
        Ok(Self { timer, rings_at: None })
    }

    pub(crate) fn set(&mut self, deadline: Instant, now: Instant) {
        if !needs_setting(self.rings_at, deadline, now) {
            return;
        }
        self.rings_at = Some(deadline);

        let wait = deadline.since(now).max(WAIT_MIN).as_duration();
        let once = Itimerspec {
            it_value: Timespec::try_from(wait).expect("a span has fewer than 2^63 seconds"),
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
        };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)
            .expect("the timer and its time are valid");
    }

    /// Waits until the alarm rings. Cancel-safe.
    pub(super) async fn ringing(&mut self) {
        // Each expiry is a new event of epoll, so the timer need not be read.
        let ready = self.timer.readable().await;
        ready.expect("the runtime runs as long as its tasks").clear_ready();
        self.rings_at = None;
    }
}

fn needs_setting(rings_at: Option<Instant>, deadline: Instant, now: Instant) -> bool {
    let Some(rings_at) = rings_at else { return true };
    if deadline <= rings_at {
        return deadline < rings_at;
    }
    rings_at <= now + POSTPONED_WITHIN
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorumd_base::{Instant, Span};

    use super::{Alarm, needs_setting};
    use crate::node::process::clock::Clock;

    #[test]
    fn an_earlier_deadline_is_always_followed_and_a_later_one_only_in_time() {
        let at = |millis| Instant::ZERO + Span::from_millis(millis);
        let is_followed = |deadline, now| needs_setting(Some(at(1_000)), at(deadline), at(now));
        assert!(needs_setting(None, at(5_000), at(0)));
        assert!(is_followed(999, 0));
        assert!(!is_followed(1_000, 900));
        assert!(!is_followed(1_100, 100));
        assert!(is_followed(1_700, 700));
    }

    #[tokio::test]
    async fn the_alarm_rings_for_each_deadline_even_if_that_has_passed() {
        let mut alarm = Alarm::new().unwrap();
        for wait in [0, 0, 100, 0].map(Span::from_millis) {
            let now = Clock.instant();
            alarm.set(now + Span::from_secs(3_600), now);
            alarm.set(now + wait, now);
            tokio::time::timeout(Duration::from_secs(60), alarm.ringing()).await.unwrap();
            // NTP may steer the timer's clock, but not by this much.
            assert!(Clock.instant().since(now) >= wait.divided_by(2), "it rang early");
        }
    }
}
