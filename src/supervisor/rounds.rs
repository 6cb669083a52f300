//! Waits for a lock, runs some work under it, and begins again if that is wanted.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::candidate::queue::RETRY_PAUSE;
use super::candidate::requirement::Requirement;
use super::candidate::{Candidate, next_turn};
use super::exit::{CONDITION_FAILED, Failure, SUCCESS};
use super::machine::{Cause, Event, Outcome, Supervisor};
use super::runner::{Runner, Work, granted};
use super::signals::{asks_to_end, status_of};
use super::timing::WorkKind;
use crate::client::{
    Acquiring, BootInstant, CandidateState, HexId, Hold, Place, ServiceView, StopCause, Turn,
};

/// After a pause or a failed move, all candidates return at once. The first one waits this long
/// for a better one, so that it does not start the work only to be preempted.
const GATHER_FOR: Duration = Duration::from_secs(1);

/// Work that this process starts itself, each time it holds.
pub(super) trait Task: Work {
    /// Does what is needed while nothing is held. This future may be dropped at any time.
    async fn idle(&mut self) -> io::Result<Infallible>;

    /// Returns the time to live of a service that names none. `None`: that of the daemon.
    async fn service_ttl(&self) -> Option<Duration> {
        None
    }

    /// Gets ready for a queue entry with this lease, which may acquire the lock at any moment.
    fn prepare(&mut self, _lease: HexId) -> Result<(), Failure> {
        Ok(())
    }

    fn report_waiting(&mut self, position: u64, holders: &[Place]);

    /// Reports why this host is no candidate.
    fn report_unmet(&mut self, _reason: &str) {}

    /// Informs the guard, and starts the work. After a failure, nothing runs.
    fn start(&mut self, hold: &Hold) -> Result<(), Failure>;

    /// Returns how the work has ended, if it has done so by itself.
    fn own_end(&mut self, outcome: Outcome) -> Option<StopCause>;

    /// Decides what follows a round.
    fn after(&mut self, round: Result<Outcome, Failure>) -> Result<Next, Failure>;
}

/// What follows a round.
pub(super) enum Next {
    /// Another round, after this pause.
    Again(Duration),
    Exit(u8),
}

/// Why a round ended before its work had run.
enum Interruption {
    Failed(Failure),
    /// A signal ends this process with this status.
    Signalled(u8),
}

impl<E: Into<Failure>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// One wait for a hold, during which a candidate may leave the queue and enter it again.
struct Wait<'a> {
    candidate: &'a Candidate,
    since: BootInstant,
    /// The work does not start before this time.
    gather_until: BootInstant,
    /// True once the daemon has responded. From then on, the wait survives a daemon outage.
    has_begun: bool,
}

impl Wait<'_> {
    /// Returns the time so far in whole milliseconds, as the API takes it.
    fn waited(&self) -> Duration {
        let waited = BootInstant::now().since(self.since);
        Duration::new(waited.as_secs(), waited.subsec_millis() * 1_000_000)
    }

    fn left(&self) -> Duration {
        self.candidate.request.wait().unwrap_or(Duration::MAX).saturating_sub(self.waited())
    }

    fn outlasts(&self, failure: &Failure) -> bool {
        failure.is_transient() && self.has_begun && !self.left().is_zero()
    }
}

impl Runner<'_> {
    /// Runs rounds until `task` or a signal ends them, and keeps a service in the list meanwhile.
    /// Returns the exit status.
    pub(super) async fn run_rounds(
        &mut self,
        candidate: Candidate,
        task: &mut impl Task,
    ) -> Result<u8, Failure> {
        let id = candidate.id.clone().filter(|_| candidate.preference.is_some());
        let Some(id) = id else { return self.repeat(candidate, task).await };
        let publisher = self.listing.publish(self.client, id);
        let result = self.repeat(candidate, task).await;
        // Nothing would start a command again, but systemd restarts the other supervisors.
        if task.kind() == WorkKind::Command || matches!(result, Ok(SUCCESS)) {
            publisher.withdraw().await;
        } else {
            let error = result.as_ref().err().map(|failure| &*failure.message);
            self.listing.set(CandidateState::Unfit, error.unwrap_or("its supervisor restarts"));
            publisher.finish().await;
        }
        result
    }

    async fn repeat(
        &mut self,
        mut candidate: Candidate,
        task: &mut impl Task,
    ) -> Result<u8, Failure> {
        loop {
            let round = match self.start(&candidate, task).await {
                Ok((hold, supervisor)) => Ok(self.work(&candidate, hold, supervisor, task).await?),
                Err(Interruption::Failed(failure)) => Err(failure),
                Err(Interruption::Signalled(status)) => return Ok(status),
            };
            if let Ok(Outcome { is_lost: false, has_yielded: false, .. }) = round
                && let Some(preference) = &mut candidate.preference
            {
                // Work that fails on this host must not interrupt a healthy one again and again.
                preference.preempts = false;
            }
            let pause = match task.after(round)? {
                Next::Again(pause) => pause,
                Next::Exit(status) => return Ok(status),
            };
            match self.idle_until(sleep(pause), task).await {
                Ok(()) => {}
                Err(Interruption::Failed(failure)) => return Err(failure),
                Err(Interruption::Signalled(status)) => return Ok(status),
            }
        }
    }

    /// Supervises work that was started, releases its lock, and says why.
    async fn work(
        &mut self,
        candidate: &Candidate,
        hold: Hold,
        supervisor: Supervisor,
        task: &mut impl Task,
    ) -> io::Result<Outcome> {
        let (must_stop, yielded) =
            (candidate.must_stop(self.client, hold.lease()), Cell::new(None));
        let must_yield = async {
            let cause = must_stop.await;
            yielded.set(Some(cause.clone()));
            Event::Yield(cause.text)
        };
        let (hold, outcome) = self.supervise(supervisor, hold, task, must_yield).await?;
        let was_asked = outcome.signal.is_some_and(asks_to_end).then_some(Cause::Signal);
        let stopped = outcome.is_lost.then_some(Cause::LeaseEnding).or(was_asked);
        let stopped = stopped.map(|it| StopCause { text: it.to_string(), has_failed: false });
        let cause = task.own_end(outcome).or(yielded.take()).or(stopped);
        match &cause {
            Some(StopCause { text, has_failed: true }) => {
                self.listing.note_failure(text);
                self.listing.set(CandidateState::Unfit, text);
            }
            _ if outcome.is_lost || outcome.has_yielded => {
                self.listing.set(CandidateState::Standby, "")
            }
            // It pauses or exits.
            _ => self
                .listing
                .set(CandidateState::Unfit, cause.as_ref().map_or("it has ended", |it| &it.text)),
        }
        self.release(hold, cause).await;
        Ok(outcome)
    }

    /// Waits for the hold, and starts the work.
    async fn start(
        &mut self,
        candidate: &Candidate,
        task: &mut impl Task,
    ) -> Result<(Hold, Supervisor), Interruption> {
        let since = BootInstant::now();
        let mut wait = Wait { candidate, since, gather_until: since, has_begun: false };
        let not_started = StopCause { text: ServiceView::NOT_STARTED.into(), has_failed: false };
        loop {
            let mut acquiring = match self.qualify(&mut wait, task).await {
                Err(Interruption::Failed(failure)) if wait.outlasts(&failure) => {
                    self.idle_until(sleep(RETRY_PAUSE), task).await?;
                    continue;
                }
                qualified => qualified?,
            };
            wait.has_begun = true;
            let held = self.wait_in_queue(candidate, &mut acquiring, task).await;
            // An interrupted wait gives its lease back, because its queue entry may have acquired
            // the lock, and would keep others waiting for its whole time to live.
            acquiring.leave_for(Some(&not_started)).await;
            let Some(hold) = held? else { continue };
            let started = self.start_under(&hold, &wait, task).await;
            if let Ok(Some(supervisor)) = started {
                return Ok((hold, supervisor));
            }
            self.release(hold, Some(not_started.clone())).await;
            started?;
        }
    }

    /// Waits until all needs are met. Returns a waiter that has a lease, but is not queued yet.
    async fn qualify(
        &mut self,
        wait: &mut Wait<'_>,
        task: &mut impl Task,
    ) -> Result<Acquiring, Interruption> {
        let (client, candidate) = (self.client, wait.candidate);
        loop {
            let unmet = self.idle_until(candidate.unmet(client), task).await?;
            let unmet = unmet.map_err(|error| Failure::from(error).into_read_failure())?;
            let Some((requirement, reason)) = unmet else { break };
            wait.has_begun = true;
            self.listing.set(requirement.state_if_unmet(), &reason);
            task.report_unmet(&reason);
            let changed = timeout(wait.left(), requirement.changed(client, Some(&reason)));
            if self.idle_until(changed, task).await?.is_err() {
                return Err(Failure::new(CONDITION_FAILED, reason).into());
            }
            if let Requirement::NotPaused(_) | Requirement::NotMovedAway(_) = requirement {
                wait.gather_until = BootInstant::now() + GATHER_FOR;
            }
        }
        let ttl = match (candidate.request.ttl(), candidate.preference) {
            (None, Some(_)) => task.service_ttl().await,
            _ => None,
        };
        let waited = if wait.has_begun { wait.waited() } else { Duration::ZERO };
        let request = candidate.request.for_work(candidate.preference, ttl, waited);
        let mut acquiring = request.place(client, candidate.queue.name());
        self.idle_until(acquiring.lease(), task).await??;
        Ok(acquiring)
    }

    /// Returns the hold, or `None` if the candidate yields.
    async fn wait_in_queue(
        &mut self,
        candidate: &Candidate,
        acquiring: &mut Acquiring,
        task: &mut impl Task,
    ) -> Result<Option<Hold>, Interruption> {
        let (client, reporter) = (self.client, self.reporter);
        let mut lease = acquiring.lease().await?;
        task.prepare(lease)?;
        self.idle_until(acquiring.enter(), task).await??;
        loop {
            let turn = async {
                tokio::select! {
                    biased;
                    turn = next_turn(acquiring, reporter) => turn.map(Some),
                    () = candidate.must_leave(client, lease) => Ok(None),
                }
            };
            match self.idle_until(turn, task).await?? {
                Some(Turn::Held(hold)) => return Ok(Some(hold)),
                Some(Turn::Waiting { position, holders }) => {
                    self.listing.set(CandidateState::Standby, "");
                    task.report_waiting(position, &holders);
                }
                None => return Ok(None),
            }
            // The lease may be a new one.
            lease = acquiring.lease().await?;
            task.prepare(lease)?;
        }
    }

    /// Starts the work, or returns `None` if the candidate should wait again.
    async fn start_under(
        &mut self,
        hold: &Hold,
        wait: &Wait<'_>,
        task: &mut impl Task,
    ) -> Result<Option<Supervisor>, Interruption> {
        self.idle_until(wait.gather_until.reached(), task).await?;
        let may_start = wait.candidate.may_start(self.client, hold.lease());
        let may_start = match self.idle_until(may_start, task).await? {
            Err(error) if error.is_transient() => false,
            answer => answer?,
        };
        let supervisor = granted(hold, task.kind()).filter(|_| may_start);
        if supervisor.is_some() {
            self.listing.set(CandidateState::Starting, "");
            task.start(hold)?;
        }
        Ok(supervisor)
    }

    async fn idle_until<T>(
        &mut self,
        done: impl Future<Output = T>,
        task: &mut impl Task,
    ) -> Result<T, Interruption> {
        let mut done = pin!(done);
        loop {
            tokio::select! {
                biased;
                signal = self.signals.next() => if task.kind().ends_on(signal) {
                    // A service that is stopped has done what it was asked to do.
                    let is_command = task.kind() == WorkKind::Command;
                    let status = if is_command { status_of(signal) } else { SUCCESS };
                    return Err(Interruption::Signalled(status));
                },
                result = &mut done => return Ok(result),
                failed = task.idle() => match failed? {},
            }
        }
    }
}
