//! Keeps the entry of a job in `quorumctl services` up to date during one run.

use jiff::{SignedDuration, Timestamp};
use quorumd_base::JOB_KEY_PREFIX;
use quorumd_client::{CandidateState, ServiceId, ServiceKind, StopCause};
use quorumd_supervisor::RunEnd;
use quorumd_supervisor::exit::SUCCESS;
use quorumd_supervisor::listing::{Listing, Publisher};

use super::job::Job;
use super::runs::{Run, Runs, State};
use super::schedule::Schedule;

/// A run that the list of services shows.
pub(super) struct ListedRun<'a> {
    job: &'a Job<'a>,
    runs: Runs,
    pub(super) listing: Listing,
    /// `None` if the name of the job is not UTF-8.
    publisher: Option<Publisher>,
}

impl<'a> ListedRun<'a> {
    /// Shows that the job runs. `runs` includes this run.
    pub(super) fn begin(job: &'a Job<'a>, runs: Runs) -> Self {
        let listing = Listing::default();
        let client = &job.session.client;
        let name = String::from_utf8(job.key.name[JOB_KEY_PREFIX.len()..].to_vec()).ok();
        let publisher =
            name.map(|name| listing.publish(client, ServiceId { kind: ServiceKind::Job, name }));
        let listed = Self { job, runs, listing, publisher };
        // A run that usually outlasts the next due time does not hang.
        let longest = listed.runs.runs.iter().filter_map(|run| run.duration_ms).max();
        let longest = SignedDuration::from_millis(longest.unwrap_or(0).cast_signed());
        listed.set(CandidateState::Running, "", longest.saturating_mul(2));
        listed
    }

    /// Shows how the run has ended, and returns that for the history of its lock.
    pub(super) async fn end(self, end: RunEnd) -> Option<StopCause> {
        let (state, text) = match end {
            RunEnd::Exited(SUCCESS) => (CandidateState::Standby, None),
            RunEnd::Exited(status) => {
                (CandidateState::Unfit, Some(format!("exit status {status}")))
            }
            RunEnd::Interrupted(_) => (CandidateState::Interrupted, Some("interrupted".into())),
            // The report of the host that runs the job replaces this one.
            RunEnd::NotStarted(SUCCESS) => {
                (CandidateState::Unfit, Some("a condition of its unit is not met".into()))
            }
            RunEnd::NotStarted(status) => {
                (CandidateState::Unfit, Some(format!("it could not be started: status {status}")))
            }
        };
        self.set(state, text.as_deref().unwrap_or_default(), SignedDuration::ZERO);
        text.iter().for_each(|text| self.listing.note_failure(text));
        if let Some(publisher) = self.publisher {
            publisher.finish().await;
        }
        text.map(|text| StopCause { text, has_failed: state == CandidateState::Unfit })
    }

    fn set(&self, state: CandidateState, detail: &str, more_time: SignedDuration) {
        // A date that was skipped weeks later says nothing about when the job usually starts.
        let has_dates = matches!(self.job.schedule, Schedule::Calendars(_));
        let is_usual = |run: &&Run| !(has_dates && run.state == State::Skipped);
        let usual = self.runs.runs.iter().filter(is_usual);
        let late = usual.map(|run| run.started.duration_since(run.due)).max();
        let late = late.unwrap_or_default().saturating_add(more_time);
        let zone = self.job.zone(&self.runs).ok();
        let at =
            zone.and_then(|zone| self.job.schedule.overdue_at_ms(Timestamp::now(), late, &zone));
        self.listing.set(state, detail);
        self.listing.update(|report| report.overdue_at_ms = at);
    }
}
