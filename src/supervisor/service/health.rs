//! Decides from the results of a health check whether a service is healthy, without any I/O.

use std::time::Duration;

use quorumd_client::BootInstant;

/// Longest pause between two runs until the first success, for which a failover waits.
pub(crate) const FIRST_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// What the results so far say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The check has not passed yet, and has not failed often enough.
    Unknown,
    /// The check has passed, and has not failed too often since.
    Healthy,
    /// The check has failed too often in a row.
    Failed,
}

/// The results of one check since the start of what it checks.
#[derive(Clone, Debug)]
pub struct Health {
    failures_max: u64,
    /// Failures before this time do not count, unless the check has passed before.
    grace_until: BootInstant,
    /// The number of results in a row that contradict the verdict.
    contrary: u64,
    verdict: Verdict,
}

impl Health {
    /// Returns the health of a service that has failed after `failures_max` failures in a row.
    pub fn new(failures_max: u64, grace_until: BootInstant) -> Self {
        Self { failures_max, grace_until, contrary: 0, verdict: Verdict::Unknown }
    }

    /// Records a success. After a failure, it takes as many successes as it took failures, so that
    /// a flapping host does not take a virtual IP back again and again.
    pub fn passed(&mut self) -> Verdict {
        self.contrary += 1;
        if self.verdict != Verdict::Failed || self.contrary >= self.failures_max {
            self.contrary = 0;
            self.verdict = Verdict::Healthy;
        }
        self.verdict
    }

    /// Records a failure or a timeout.
    pub fn failed(&mut self, now: BootInstant) -> Verdict {
        if self.verdict != Verdict::Unknown || now >= self.grace_until {
            self.contrary += 1;
        }
        if self.verdict == Verdict::Failed || self.contrary >= self.failures_max {
            self.contrary = 0;
            self.verdict = Verdict::Failed;
        }
        self.verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_in_a_row_after_the_grace_period_or_a_success_count() {
        // One result per second. The grace period ends with the fourth.
        for (results, wanted) in [("-----+-++", "????FFFFH"), ("+--", "HHF"), ("-+-+-+", "?HHHHH")]
        {
            let at = |second| BootInstant::from_since_boot(Duration::from_secs(second));
            let mut health = Health::new(2, at(3));
            let verdict = |(result, second)| match if result == '+' {
                health.passed()
            } else {
                health.failed(at(second))
            } {
                Verdict::Unknown => '?',
                Verdict::Healthy => 'H',
                Verdict::Failed => 'F',
            };
            assert_eq!(results.chars().zip(0..).map(verdict).collect::<String>(), wanted);
        }
    }
}
