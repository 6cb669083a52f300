//! Derives the times of a [`Leadership`](super::Leadership) from its grace and its TTL.
//!
//! A step has two parts. A renewal must be granted within the first, and the second is the grace.
//! `_timing.py` in the Python client has the same rules, and `timings.txt` checks both.

use std::time::Duration;

use quorumd_base::Span;
use quorumd_base::limits::{CANDIDATE_TTL_MIN, STEP_MAX};
use quorumd_base::timing::{ELECTION_TIMEOUT_DEFAULT, election_outage};

use super::error::Error;
use super::messages::DurationText;

/// The first part of a step without a TTL.
pub(super) const RENEW_WITHIN: Duration = Duration::from_secs(4);
/// Bounds the time until a leader learns of a move or a pause.
const RENEW_EVERY_MAX: Duration = Duration::from_millis(500);
/// How long a Raft election interrupts renewals at the default timings, with five round trips of
/// 10 ms. It is rounded up to a tenth of a second, because messages name TTLs that derive from it.
const ELECTION_MILLIS: u128 = election_outage(ELECTION_TIMEOUT_DEFAULT, Span::from_millis(5 * 10))
    .as_millis()
    .next_multiple_of(100) as u128;

/// The times of the steps that one call of `lead` requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timing {
    /// `None` leaves the TTL to the sidecar.
    pub(super) ttl: Option<Duration>,
    pub(super) grace: Duration,
    /// The work stops this long after the last granted request was sent.
    pub(super) renew_within: Duration,
}

impl Timing {
    pub(super) fn without_ttl(grace: Duration) -> Self {
        Self { ttl: None, grace: whole_millis(grace), renew_within: RENEW_WITHIN }
    }

    /// Uses the longest step that the TTL covers, which is five sixths of it.
    pub(super) fn with_ttl(grace: Duration, ttl: Duration) -> Result<Self, Error> {
        let (grace, ttl) = (grace.as_nanos().div_ceil(1_000_000), ttl.as_millis());

        // A sidecar's refusal would name `for`, which the caller does not know.
        let largest = u128::from(STEP_MAX.as_millis()) * 6 / 5;
        if ttl > largest {
            let [ttl, largest] = [ttl, largest].map(|it| DurationText(millis(it)));
            let detail = format!("a ttl of {ttl} is too long: use a ttl of at most {largest}");
            return Err(Error::Invalid { detail });
        }

        // The outage is three quarters of a short `renew_within`.
        let shortest_step = grace + ELECTION_MILLIS * 4 / 3;
        let smallest = (shortest_step * 6).div_ceil(5).max(CANDIDATE_TTL_MIN.as_millis().into());
        if ttl < smallest {
            let [grace, ttl, smallest] = [grace, ttl, smallest].map(|it| DurationText(millis(it)));
            let detail = format!(
                "a ttl of {ttl} is too short for a grace of {grace}, because a Raft election could \
                 stop the work: use a ttl of at least {smallest}"
            );
            return Err(Error::Invalid { detail });
        }

        let renew_within = millis(ttl * 5 / 6 - grace);
        Ok(Self { ttl: Some(millis(ttl)), grace: millis(grace), renew_within })
    }

    /// Returns `for`.
    pub(super) fn length(&self) -> Duration {
        self.renew_within.saturating_add(self.grace)
    }

    pub(super) fn renew_every(&self) -> Duration {
        whole_millis(self.renew_within / 8).min(RENEW_EVERY_MAX)
    }

    /// Returns the shortest time from a renewal that has failed to the next one.
    pub(super) fn retry_every(&self) -> Duration {
        whole_millis(self.renew_every() * 2 / 5)
    }

    /// An outage may begin just when a renewal is due. After it, a retry and its response get the
    /// same time again.
    pub(super) fn tolerated_outage(&self) -> Duration {
        self.renew_within.saturating_sub(self.renew_every() * 2)
    }

    /// Returns the age from which a first step begins no work. A step can be old, because an agent
    /// repeats a waiting request at its next member. With a TTL, the step must leave time for a
    /// renewal that is just as slow.
    pub(super) fn first_step_age_max(&self) -> Duration {
        if self.ttl.is_some() { self.renew_within / 2 } else { self.renew_within }
    }
}

/// A request has whole milliseconds, and a step must not be longer than was requested.
pub(super) fn whole_millis(length: Duration) -> Duration {
    Duration::new(length.as_secs(), length.subsec_millis() * 1_000_000)
}

/// Saturates. Sidecars refuse far shorter times.
fn millis(count: u128) -> Duration {
    Duration::from_millis(u64::try_from(count).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn duration(millis: &str) -> Duration {
        Span::parse(&format!("{millis}ms")).unwrap().as_duration()
    }

    #[test]
    fn the_times_are_those_of_the_shared_table() {
        let rows = include_str!("timings.txt").lines().filter(|line| !line.starts_with('#'));
        for row in rows {
            let cells = Vec::from_iter(row.split_whitespace());
            let timing = match cells[1] {
                "-" => Ok(Timing::without_ttl(duration(cells[0]))),
                ttl => Timing::with_ttl(duration(cells[0]), duration(ttl)),
            };
            if let ["needs", smallest] = cells[2..] {
                let advice = format!("at least {}", DurationText(duration(smallest)));
                assert!(timing.unwrap_err().to_string().ends_with(&advice), "{row}");
                continue;
            }
            if let ["allows", largest] = cells[2..] {
                let advice = format!("at most {}", DurationText(duration(largest)));
                assert!(timing.unwrap_err().to_string().ends_with(&advice), "{row}");
                continue;
            }

            let timing = timing.unwrap();
            let derived = [
                timing.length(),
                timing.renew_within,
                timing.renew_every(),
                timing.retry_every(),
                timing.tolerated_outage(),
                timing.first_step_age_max(),
            ];
            assert_eq!(derived[..], Vec::from_iter(cells[2..].iter().map(|it| duration(it))));
        }
    }

    #[test]
    fn every_accepted_ttl_covers_its_step_and_an_election() {
        for grace in (0..3_000).step_by(7).map(Duration::from_millis) {
            let ttls = (1_900..6_000).map(|it| grace + Duration::from_millis(it));
            for timing in ttls.filter_map(|ttl| Timing::with_ttl(grace, ttl).ok()).take(12) {
                assert!(timing.ttl >= Some(timing.length() * 6 / 5), "{timing:?}");
                assert!(timing.tolerated_outage() >= millis(ELECTION_MILLIS), "{timing:?}");
            }
        }
    }

    #[test]
    fn the_longest_durations_overflow_nothing() {
        assert!(Timing::with_ttl(Duration::MAX, Duration::MAX).is_err());
        assert!(Timing::with_ttl(Duration::ZERO, Duration::MAX).is_err());
        assert!(Timing::with_ttl(Duration::MAX, Duration::ZERO).is_err());
    }
}
