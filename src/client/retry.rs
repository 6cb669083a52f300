//! Decides if a failed write is sent again.
//!
//! A repetition is safe only while the cluster remembers the idempotency key of an attempt that it
//! has applied. Attempts that were certainly not applied leave nothing to remember, so a write can
//! wait for an absent daemon as long as its caller wants.

use std::time::Duration;

use quorumd_support::os::Backoff;

use super::clock::BootInstant;
use super::error::Error;
use super::messages::Applied;

/// All attempts end within this time from the first one that may have been applied. The cluster
/// remembers a key for ten minutes, which leaves a minute for an attempt that is delayed.
pub(super) const REPEAT_WITHIN: Duration = Duration::from_secs(9 * 60);
/// The pauses between attempts.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The attempts of one write. Times are those of the boot clock, because the cluster also forgets
/// while this host sleeps.
pub(super) struct Retries {
    give_up: BootInstant,
    repeat_within: Duration,
    /// When the first attempt that may have been applied was sent.
    unknown_since: Option<BootInstant>,
    pauses: Backoff,
}

impl Retries {
    pub(super) fn new(give_up: BootInstant, repeat_within: Duration) -> Self {
        Self { give_up, repeat_within, unknown_since: None, pauses: PAUSES }
    }

    /// Notes the failure of the attempt that began at `sent`. Returns the pause before the next
    /// one, or `None` if the caller's time is over.
    pub(super) fn failed(
        &mut self,
        error: &Error,
        sent: BootInstant,
        now: BootInstant,
    ) -> Option<Duration> {
        if error.applied() == Applied::Maybe {
            self.unknown_since.get_or_insert(sent);
        }
        let pause = self.pauses.pause();
        (now + pause < self.give_up).then_some(pause)
    }

    /// Returns how long an attempt that begins now may take, in whole seconds, or `None` if it
    /// could apply the write a second time.
    pub(super) fn time_left(&self, now: BootInstant) -> Option<Duration> {
        let Some(since) = self.unknown_since else { return Some(Duration::MAX) };
        let seconds = (since + self.repeat_within).since(now).as_secs();
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootInstant {
        BootInstant::from_since_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn only_an_unknown_outcome_limits_the_attempts() {
        let source = std::io::ErrorKind::NotFound.into();
        let absent = Error::Connect { socket: "s".into(), source };
        let unknown = Error::Broken { detail: String::new() };
        let mut retries = Retries::new(at(0) + Duration::MAX, REPEAT_WITHIN);
        assert_eq!(retries.failed(&absent, at(0), at(0)), Some(PAUSES.clone().pause()));
        assert_eq!(retries.time_left(at(10_000)), Some(Duration::MAX));
        retries.failed(&unknown, at(10_000), at(10_100));
        retries.failed(&absent, at(10_200), at(10_200));
        retries.failed(&unknown, at(10_300), at(10_400));
        assert_eq!(retries.time_left(at(10_500)), Some(Duration::from_secs(40)));
        assert_eq!(retries.time_left(at(10_540)), None);
    }
}
