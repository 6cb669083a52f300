//! Decides when a stop has failed, and what follows from that, without any I/O.
//!
//! Times count from the beginning of the stop. `stop_monitor.rs` takes the samples, and acts.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::mem::replace;
use std::time::Duration;

use quorumd_client::ServiceId;

use crate::fence::Fence;
use crate::kernel::cgroup::BlockedThread;

/// The pause before the first sample, and between a report and the next sample.
pub(super) const SAMPLE_AFTER: Duration = Duration::from_secs(2);
/// A stop has failed when it has had an obstacle for this long.
const FAILED_AFTER: Duration = Duration::from_secs(10);
/// With `fence: watchdog`, the host is reset after this time. It outlasts the failover of a
/// storage path, which begins with SCSI's command timeout of 30 s.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// What the kernel and systemd say about the units at one time.
#[derive(Default)]
pub(super) struct Sample {
    /// The threads in uninterruptible sleep, each with the name of its unit.
    pub(super) blocked: Vec<(String, BlockedThread)>,
    /// A count that rises while an unmount writes its data back.
    pub(super) writes: Option<u64>,
    /// What the stop waits for. A unit that is merely slow is no obstacle, and gets all its
    /// `TimeoutStopSec=`.
    pub(super) obstacle: Option<String>,
    /// True if the stop waits for a start or reload that systemd will end. This also excuses
    /// blocked threads, which are normal during the import of a pool.
    pub(super) is_excused: bool,
}

/// Follows one stop from sample to sample.
#[derive(Default)]
pub(super) struct StopProgress {
    last: Sample,
    progress_at: Duration,
    excused_at: Duration,
    has_failed_before: bool,
    reported: String,
}

/// A stop that has had an obstacle for [`FAILED_AFTER`].
pub(super) struct FailedStop {
    pub(super) obstacle: String,
    /// True only once in a stop, even if the stop makes progress and fails again.
    pub(super) is_first: bool,
    is_excused: bool,
    /// The time since the last progress or excuse.
    stuck_for: Duration,
}

/// What to do about a failed stop.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remedy<'a> {
    /// Keep waiting, and add this remark to the report.
    Wait(String),
    /// Stop waiting, so that the host can shut down.
    GiveUp,
    /// Reset the host, unless the cluster objects to a reset for this service.
    ResetIfAllowed(&'a ServiceId),
    Reset,
}

/// Whether anybody could still repair a failed stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Host {
    Attended,
    /// The stop needs an operator, but the host shuts down. Nobody can log in to it, and the
    /// cluster is losing it anyway.
    Abandoned,
}

/// How a round of the monitor ends.
pub(super) struct RoundEnd {
    /// True if the detail differs from the last one.
    pub(super) is_news: bool,
    pub(super) next_sample: Duration,
}

/// Returns a thread that has not run between two samples, with the name of its unit.
pub(super) fn hung_thread<'a>(
    before: &[(String, BlockedThread)],
    after: &'a [(String, BlockedThread)],
) -> Option<&'a (String, BlockedThread)> {
    after.iter().find(|&thread| before.contains(thread))
}

/// Returns what has kept the stop from progressing between two samples.
fn obstacle_between(before: &Sample, after: &Sample) -> Option<String> {
    if before.writes.is_some() && after.writes > before.writes {
        return None;
    }

    match hung_thread(&before.blocked, &after.blocked) {
        Some((unit, thread)) => {
            Some(format!("{} of {unit} hangs in the kernel", thread.description))
        }
        None => after.obstacle.clone(),
    }
}

impl StopProgress {
    /// Begins a stop whose reason has been reported already.
    pub(super) fn new(reason: &str) -> Self {
        Self { reported: reason.to_owned(), ..Self::default() }
    }

    /// Takes the next sample, and returns the failure if the stop counts as failed now.
    pub(super) fn observe(&mut self, now: Duration, sample: Sample) -> Option<FailedStop> {
        let before = replace(&mut self.last, sample);
        if self.last.is_excused {
            self.excused_at = now;
        }

        let Some(obstacle) = obstacle_between(&before, &self.last) else {
            self.progress_at = now;
            return None;
        };
        if now < self.progress_at + FAILED_AFTER {
            return None;
        }

        Some(FailedStop {
            obstacle,
            is_first: !replace(&mut self.has_failed_before, true),
            is_excused: self.last.is_excused,
            stuck_for: now.saturating_sub(self.progress_at.max(self.excused_at)),
        })
    }

    /// Notes the detail that a sample has led to. Its remedy may have taken until `now`.
    pub(super) fn end_round(&mut self, now: Duration, detail: &str) -> RoundEnd {
        let is_news = replace(&mut self.reported, detail.to_owned()) != detail;
        RoundEnd { is_news, next_sample: now + SAMPLE_AFTER }
    }
}

impl FailedStop {
    /// Returns false if the remedy is the same for any [`Host`], which saves a query of systemd.
    pub(super) fn depends_on_host(&self, fence: Fence) -> bool {
        !self.is_excused && (fence != Fence::None || self.stuck_for >= RESET_AFTER)
    }

    /// `service` is the entry of the units in the list of services, if they have one.
    pub(super) fn remedy<'a>(
        &self,
        fence: Fence,
        service: Option<&'a ServiceId>,
        host: Host,
    ) -> Remedy<'a> {
        if self.is_excused {
            return Remedy::Wait("; the unit gets all of its TimeoutStartSec=".to_owned());
        }

        let is_due = self.stuck_for >= RESET_AFTER;
        let reset = match (fence, host, service) {
            (Fence::None, Host::Abandoned, _) if is_due => return Remedy::GiveUp,
            (Fence::Reboot | Fence::Watchdog, Host::Abandoned, Some(_)) => Remedy::Reset,
            (Fence::Watchdog, Host::Attended, Some(service)) => Remedy::ResetIfAllowed(service),
            _ => return Remedy::Wait(String::new()),
        };
        if is_due {
            reset
        } else {
            Remedy::Wait(format!("; the host may be reset when this has lasted {RESET_AFTER:?}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FENCES: [Fence; 3] = [Fence::None, Fence::Reboot, Fence::Watchdog];

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn busy() -> Sample {
        Sample { obstacle: Some("busy".to_owned()), ..Sample::default() }
    }

    fn blocked(context_switches: &str) -> Vec<(String, BlockedThread)> {
        let (description, context_switches) = ("sync".to_owned(), context_switches.to_owned());
        vec![("db.service".to_owned(), BlockedThread { description, context_switches })]
    }

    fn stuck_for(seconds: u64) -> FailedStop {
        StopProgress::default().observe(at(seconds), busy()).unwrap()
    }

    fn wait(remark: &str) -> Remedy<'static> {
        Remedy::Wait(remark.to_owned())
    }

    #[test]
    fn a_stop_fails_ten_seconds_after_its_last_progress() {
        let mut progress = StopProgress::default();
        assert!(progress.observe(at(9), busy()).is_none());
        assert_eq!(progress.observe(at(10), busy()).unwrap().obstacle, "busy");

        assert!(progress.observe(at(100), Sample::default()).is_none());
        assert!(progress.observe(at(109), busy()).is_none());
        assert_eq!(progress.observe(at(110), busy()).unwrap().stuck_for, at(10));
    }

    #[test]
    fn only_the_first_failure_of_a_stop_is_marked() {
        let mut progress = StopProgress::default();
        assert!(progress.observe(at(10), busy()).unwrap().is_first);
        assert!(!progress.observe(at(12), busy()).unwrap().is_first);
        assert!(progress.observe(at(14), Sample::default()).is_none());
        assert!(!progress.observe(at(24), busy()).unwrap().is_first);
    }

    #[test]
    fn a_thread_that_has_not_run_is_named_before_any_other_obstacle() {
        let sample = |switches| Sample { blocked: blocked(switches), ..busy() };
        let hung = obstacle_between(&sample("1"), &sample("1"));
        assert_eq!(hung.unwrap(), "sync of db.service hangs in the kernel");
        assert_eq!(obstacle_between(&sample("1"), &sample("2")).unwrap(), "busy");
        assert_eq!(obstacle_between(&Sample::default(), &sample("1")).unwrap(), "busy");
    }

    #[test]
    fn only_a_rising_count_of_writes_outweighs_an_obstacle() {
        let sample = |writes| Sample { writes, blocked: blocked("1"), ..busy() };
        assert_eq!(obstacle_between(&sample(Some(1)), &sample(Some(2))), None);
        for (before, after) in [(Some(1), Some(1)), (Some(2), Some(1)), (None, Some(1))] {
            assert!(obstacle_between(&sample(before), &sample(after)).is_some());
        }
        assert!(obstacle_between(&sample(Some(1)), &sample(None)).is_some());
    }

    #[test]
    fn an_excuse_postpones_the_remedy_but_not_the_failure() {
        let service = ServiceId::parse("service/db").unwrap();
        let mut progress = StopProgress::default();
        let excused = progress.observe(at(100), Sample { is_excused: true, ..busy() }).unwrap();
        for fence in FENCES {
            let remedy = excused.remedy(fence, Some(&service), Host::Abandoned);
            assert_eq!(remedy, wait("; the unit gets all of its TimeoutStartSec="));
            assert!(!excused.depends_on_host(fence));
        }
        assert_eq!(progress.observe(at(102), busy()).unwrap().stuck_for, at(2));
    }

    #[test]
    fn without_a_fence_only_an_abandoned_host_gives_up_after_a_minute() {
        assert_eq!(stuck_for(59).remedy(Fence::None, None, Host::Abandoned), wait(""));
        assert_eq!(stuck_for(60).remedy(Fence::None, None, Host::Abandoned), Remedy::GiveUp);
        assert_eq!(stuck_for(600).remedy(Fence::None, None, Host::Attended), wait(""));
    }

    #[test]
    fn a_fenced_service_never_gives_up_and_resets_only_after_a_minute() {
        let service = ServiceId::parse("service/db").unwrap();
        let announced = || wait("; the host may be reset when this has lasted 60s");
        for (fence, host, early, due) in [
            (Fence::Reboot, Host::Attended, wait(""), wait("")),
            (Fence::Reboot, Host::Abandoned, announced(), Remedy::Reset),
            (Fence::Watchdog, Host::Attended, announced(), Remedy::ResetIfAllowed(&service)),
            (Fence::Watchdog, Host::Abandoned, announced(), Remedy::Reset),
        ] {
            assert_eq!(stuck_for(59).remedy(fence, Some(&service), host), early);
            assert_eq!(stuck_for(60).remedy(fence, Some(&service), host), due);
            assert_eq!(stuck_for(60).remedy(fence, None, host), wait(""));
        }
    }

    #[test]
    fn systemd_is_queried_whenever_its_response_matters() {
        let service = ServiceId::parse("service/db").unwrap();
        for (fence, seconds) in FENCES.into_iter().flat_map(|it| [(it, 59), (it, 60)]) {
            let failed = stuck_for(seconds);
            let remedy = |host| failed.remedy(fence, Some(&service), host);
            if !failed.depends_on_host(fence) {
                assert_eq!(remedy(Host::Attended), remedy(Host::Abandoned));
            }
        }
        assert!(!stuck_for(59).depends_on_host(Fence::None));
    }

    #[test]
    fn a_round_reports_only_a_change_and_is_followed_by_a_whole_pause() {
        let mut progress = StopProgress::new("moved");
        assert!(!progress.end_round(at(2), "moved").is_news);
        assert!(progress.end_round(at(4), "busy").is_news);
        assert!(!progress.end_round(at(6), "busy").is_news);

        let end = progress.end_round(at(15), "moved");
        assert_eq!((end.is_news, end.next_sample), (true, at(17)));
    }
}
