//! Carries out the duties of `policy/`: waits for a lock, runs some work under it, and repeats.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;

use quorumd_client::{
    Acquiring, BootInstant, CandidateState, Code, Error, HexId, Hold, Place, StopCause, Turn,
};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::candidate::requirement::Requirement;
use super::candidate::{Candidate, next_turn};
use super::exit::{CONDITION_FAILED, Failure, SUCCESS};
use super::listing::Listing;
use super::machine::{Event, Supervisor};
use super::management::Held;
use super::policy::{
    Duty, Input, Notice, Observation, Preference, Restart, Rounds, Settings, Tenure,
};
use super::runner::{Runner, Work, granted, reached};
use super::signals::status_of;
use super::timing::{Validity, WorkKind};

/// Work that this process starts itself, each time it acquires the lock.
pub(super) trait Task: Work {
    fn restart(&self) -> Restart;

    fn has_addresses(&self) -> bool {
        false
    }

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

    fn report_waiting(&mut self, position: u64, holders: &[Place], holder_count: u64);

    fn report(&mut self, notice: Notice);

    /// Informs the guard, and starts the work. After a failure, nothing runs.
    fn start(&mut self, hold: &Hold) -> Result<(), Failure>;

    /// Returns how the work has ended, if it has done so by itself.
    fn own_end(&mut self) -> Option<StopCause> {
        None
    }

    /// Tells the guard that the lock was released.
    fn released(&mut self) {}
}

/// Why the rounds have returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Exit(u8),
    /// `management/` carries out [`Duty::HandsOff`], and then calls again with a new task.
    HandsOff,
}

impl Ending {
    /// Returns the exit status of work without a service file, which nobody can unmanage.
    pub(super) fn status(self) -> u8 {
        let Self::Exit(status) = self else { unreachable!("only `management/` ends supervision") };
        status
    }
}

/// Why a duty has no result of its own.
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

impl Runner<'_> {
    /// Runs rounds until `task` or a signal ends them, and keeps a service in the list meanwhile.
    pub(super) async fn run_rounds(
        &mut self,
        candidate: Candidate,
        task: &mut impl Task,
    ) -> Result<Ending, Failure> {
        // A candidate without a preference is not a service, so it is not listed.
        if candidate.preference.is_none() {
            return self.repeat(candidate, task).await;
        }
        let Some(id) = candidate.id.clone() else { return self.repeat(candidate, task).await };

        let publisher = self.listing.publish(self.client, id);
        let result = self.repeat(candidate, task).await;

        if let Ok(Ending::HandsOff) = result {
            return result;
        }

        // Nothing would start a command again, but systemd restarts the other supervisors.
        if task.kind() == WorkKind::Command || matches!(result, Ok(Ending::Exit(SUCCESS))) {
            publisher.withdraw().await;
        } else {
            let error = result.as_ref().err().map(|failure| &*failure.message);
            self.listing.set(CandidateState::Unfit, error.unwrap_or("its supervisor restarts"));
            publisher.finish().await;
        }
        result
    }

    /// Carries out each duty of the policy, and passes the result back as its next input.
    async fn repeat(
        &mut self,
        candidate: Candidate,
        task: &mut impl Task,
    ) -> Result<Ending, Failure> {
        let mut rounds = self.suspended.take().unwrap_or_else(|| {
            Rounds::new(Settings {
                restart: task.restart(),
                preference: candidate.preference,
                wait: candidate.request.wait(),
                has_addresses: task.has_addresses(),
            })
        });
        let management = self.management.clone();

        let mut round = Round {
            hold: None,
            runner: self,
            candidate: &candidate,
            task,
            unmet: None,
            acquiring: None,
            waiting_under: None,
            supervisor: None,
        };

        let mut input = round.resume();
        let mut last_failure = None;
        loop {
            let result = match rounds.next_duty(BootInstant::now(), input) {
                Duty::Exit(status) => return Ok(Ending::Exit(status)),
                Duty::Fail => return Err(last_failure.expect("only an error leads to this step")),
                Duty::HandsOff => {
                    round.abandon_work();
                    round.runner.suspended = Some(rounds);
                    return Ok(Ending::HandsOff);
                }
                Duty::Supervise(tenure) => {
                    let held = round.hold.as_ref().map(|hold| Held::of(hold, &rounds));
                    management.held.send_replace(held);

                    // After this error the work may still run.
                    let result =
                        management.unless_unmanaged(Box::pin(round.supervise(tenure))).await;
                    Ok(result.inspect_err(|_| round.abandon_work())?)
                }
                duty => management.unless_unmanaged(Box::pin(round.carry_out(duty))).await,
            };

            // The failure is kept here for `Duty::Fail`, because the policy learns only its kind.
            input = match result {
                Ok(input) => input,
                Err(Interruption::Signalled(status)) => Input::Signalled(status),
                Err(Interruption::Failed(failure)) => {
                    let failure = last_failure.insert(failure);
                    if failure.is_transient() {
                        Input::Unavailable(failure.message.clone())
                    } else {
                        Input::Failed
                    }
                }
            };
        }
    }

    /// Waits for `done` while no work runs. Meanwhile the task does its idle work, and a signal can
    /// end the wait.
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

/// What one duty leaves for the next ones.
struct Round<'a, 'r, T> {
    runner: &'a mut Runner<'r>,
    candidate: &'a Candidate,
    task: &'a mut T,
    /// The requirement that was not met, and why.
    unmet: Option<(&'a Requirement, String)>,
    acquiring: Option<Acquiring>,
    /// The lease of the queue entry, if the last wait has ended with [`Input::Waiting`].
    waiting_under: Option<HexId>,
    hold: Option<Hold>,
    supervisor: Option<Supervisor>,
}

impl<T: Task> Round<'_, '_, T> {
    /// Returns the first input, which says whether the work runs already.
    fn resume(&mut self) -> Input {
        let Some((hold, adopted)) = self.runner.resumed.take() else { return Input::Done };
        let supervisor = self.supervisor.insert(Supervisor::new(self.task.kind()));
        supervisor.handle(BootInstant::now(), Event::Adopted(Validity::of(&hold)));
        self.runner.record_hold(&hold, self.task.kind());
        self.hold = Some(hold);
        adopted
    }

    /// Keeps the lock of running work, which only the guard or a later round may release.
    fn abandon_work(&mut self) {
        self.runner.watch_lease(None);
        if self.runner.management.held.send_replace(None).is_some() {
            self.hold.take().expect("work runs under a lock").abandon();
        }
    }

    async fn carry_out(&mut self, duty: Duty) -> Result<Input, Interruption> {
        let client = self.runner.client;
        let candidate = self.candidate;
        match duty {
            Duty::Qualify => return self.qualify().await,
            Duty::AwaitChange(within) => self.await_change(within).await?,
            Duty::Probe => return self.probe().await,
            Duty::Grant(preference, waited) => return self.grant(preference, waited).await,
            Duty::Enter => {
                self.prepare().await?;
                let acquiring = self.acquiring.as_mut().expect("a lease was granted");
                self.runner.idle_until(acquiring.enter(), self.task).await??;
            }
            Duty::AwaitTurn => return self.await_turn().await,
            Duty::Survey => {
                let survey = candidate.survey(client, self.held_lease());
                return Ok(self.attempt(survey).await?.map_or(Input::Declined, Input::Surveyed));
            }
            Duty::Start => return self.start(),
            Duty::Release(cause) => self.release(cause).await,
            Duty::List(state, detail) => self.runner.listing.set(state, &detail),
            Duty::ListFailure(detail) => {
                self.runner.reporter.warn_journal(&format!("failed on this host: {detail}"));
                self.runner.listing.note_failure(&detail);
            }
            Duty::Say(notice) => self.task.report(notice),
            Duty::Sleep(pause) => {
                let end = BootInstant::now() + pause;
                self.runner.idle_until(end.reached(), self.task).await?;
            }
            Duty::Supervise(_) | Duty::HandsOff | Duty::Exit(_) | Duty::Fail => {
                unreachable!("see the caller")
            }
        }
        Ok(Input::Done)
    }

    async fn qualify(&mut self) -> Result<Input, Interruption> {
        let unmet = self.candidate.unmet(self.runner.client);
        let unmet = self.runner.idle_until(unmet, self.task).await?;
        self.unmet = unmet.map_err(|error| Failure::from(error).into_read_failure())?;
        Ok(match &self.unmet {
            Some((requirement, reason)) => Input::Unmet(requirement.obstacle(reason)),
            None => Input::Qualified,
        })
    }

    async fn await_change(&mut self, within: Duration) -> Result<(), Interruption> {
        let (requirement, reason) = self.unmet.take().expect("a requirement was not met");
        let changed = timeout(within, requirement.changed(self.runner.client, Some(&reason)));
        if self.runner.idle_until(changed, self.task).await?.is_err() {
            return Err(Failure::new(CONDITION_FAILED, reason).into());
        }
        Ok(())
    }

    /// Renews a lease that is in no queue, to learn whether renewals are fast enough for the work.
    async fn probe(&mut self) -> Result<Input, Interruption> {
        if self.acquiring.is_none() {
            self.grant(self.candidate.preference, Duration::ZERO).await?;
        }

        let acquiring = self.acquiring.as_ref().expect("a lease was granted");
        let renewed = self.runner.idle_until(acquiring.renew(), self.task).await?;
        let validity = match renewed {
            Ok((ttl, until)) => Validity { ttl, until },
            Err(error) if error.code() == Some(Code::LeaseNotFound) => {
                // The next probe grants a new lease.
                self.acquiring = None;
                Validity::default()
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Input::Probed(self.task.kind(), validity))
    }

    async fn grant(
        &mut self,
        preference: Option<Preference>,
        waited: Duration,
    ) -> Result<Input, Interruption> {
        let Candidate { request, queue, .. } = self.candidate;
        let ttl = match (request.ttl(), preference) {
            (None, Some(_)) => self.task.service_ttl().await,
            _ => None,
        };

        let request = request.for_work(preference, ttl, waited);
        self.runner.listing.set_timing(request.ttl(), self.task.kind());
        let acquiring = self.acquiring.insert(request.place(self.runner.client, queue.name()));
        self.runner.idle_until(acquiring.lease(), self.task).await??;
        Ok(Input::Granted)
    }

    /// Prepares the task for the lease, which the client replaces if it ends during the wait.
    async fn prepare(&mut self) -> Result<HexId, Interruption> {
        let acquiring = self.acquiring.as_mut().expect("a lease was granted");
        let lease = self.runner.idle_until(acquiring.lease(), self.task).await??;
        if let Some(recorder) = &self.runner.recorder {
            recorder.granted(lease);
        }
        self.task.prepare(lease)?;
        Ok(lease)
    }

    /// Waits until the lock is acquired, a queue entry has its first position, or this host must
    /// leave the queue.
    async fn await_turn(&mut self) -> Result<Input, Interruption> {
        let waiting_under = self.waiting_under.take();
        let lease = self.prepare().await?;

        // This begins with a read of the whole queue, so it must not restart for each position.
        let (candidate, client) = (self.candidate, self.runner.client);
        let mut must_leave = pin!(candidate.must_leave(client, lease));
        loop {
            let acquiring = self.acquiring.as_mut().expect("a lease was granted");
            let next = next_turn(acquiring, self.runner.reporter);
            let turn = async {
                tokio::select! {
                    biased;
                    turn = next => turn.map(Some),
                    () = &mut must_leave => Ok(None),
                }
            };

            match self.runner.idle_until(turn, self.task).await?? {
                Some(Turn::Held(hold)) => {
                    self.hold = Some(hold);
                    return Ok(Input::Acquired);
                }
                Some(Turn::Waiting { position, holders, holder_count }) => {
                    self.task.report_waiting(position, &holders, holder_count);
                }
                None => return Ok(Input::Declined),
            }

            let current = self.prepare().await?;
            if current != lease || waiting_under != Some(lease) {
                self.waiting_under = Some(current);
                return Ok(Input::Waiting);
            }
        }
    }

    fn held_lease(&self) -> HexId {
        self.hold.as_ref().expect("the lock was acquired").lease()
    }

    /// Returns the response to a request, or `None` if the cluster is unavailable.
    async fn attempt<R>(
        &mut self,
        request: impl Future<Output = Result<R, Error>>,
    ) -> Result<Option<R>, Interruption> {
        match self.runner.idle_until(request, self.task).await? {
            Err(error) if error.is_transient() => Ok(None),
            response => Ok(Some(response?)),
        }
    }

    fn start(&mut self) -> Result<Input, Interruption> {
        let hold = self.hold.as_ref().expect("the lock was acquired");
        let is_outdated = self.acquiring.as_ref().is_some_and(|it| it.precedes_jump(hold.token()));
        self.supervisor = granted(hold, self.task.kind()).filter(|_| !is_outdated);

        // Since the lock was acquired, this process may have been paused, or have seen a new epoch.
        if self.supervisor.is_none() {
            return Ok(Input::TooLate);
        }
        self.runner.record_hold(hold, self.task.kind());
        self.task.start(hold)?;
        Ok(Input::Started)
    }

    /// Supervises the running work until it has ended. The lock is kept for `Duty::Release`.
    async fn supervise(&mut self, mut tenure: Box<Tenure>) -> io::Result<Input> {
        let hold = self.hold.as_mut().expect("the lock was acquired");
        let mut supervisor = self.supervisor.take().expect("the work was started");

        // Watching the cluster can only make the holder yield. The lease deadline is enforced by
        // `Runner::run`, which does not depend on these futures.
        let (sender, observations) = mpsc::channel(1);
        let observing = self.candidate.observe(self.runner.client, hold.lease(), sender);
        let listing = self.runner.listing.clone();
        let deciding =
            until_yield(&mut tenure, self.runner.lease.subscribe(), observations, listing);
        let must_yield = async {
            tokio::select! {
                biased;
                never = observing => match never {},
                reason = deciding => Event::Yield(reason),
            }
        };

        let outcome = self.runner.run(&mut supervisor, hold, self.task, must_yield).await?;

        self.runner.management.held.send_replace(None);
        self.runner.listing.set_outdated_ttl(None);
        self.runner.listing.set_impairment(None);
        Ok(Input::Ended(outcome, self.task.own_end(), tenure))
    }

    async fn release(&mut self, cause: Option<StopCause>) {
        if let Some(acquiring) = self.acquiring.take() {
            acquiring.leave_for(cause.as_ref()).await;
        }
        if let Some(hold) = self.hold.take() {
            self.runner.release(hold, cause).await;
            self.task.released();
        }
        if let Some(recorder) = &self.runner.recorder {
            recorder.released();
        }
    }
}

/// Keeps the tenure informed until it says that the holder must yield, and returns the reason.
async fn until_yield(
    tenure: &mut Tenure,
    mut lease: watch::Receiver<Option<(Validity, WorkKind)>>,
    mut observations: mpsc::Receiver<Observation>,
    listing: Listing,
) -> String {
    loop {
        let now = BootInstant::now();
        if let Some((validity, kind)) = *lease.borrow_and_update() {
            tenure.observe(now, Observation::Lease(kind, validity));
        }
        listing.set_impairment(tenure.impairment(now));
        if let Some(cause) = tenure.poll(now) {
            return cause.text.clone();
        }

        tokio::select! {
            biased;
            Some(observation) = observations.recv() => {
                tenure.observe(BootInstant::now(), observation);
            }
            Ok(()) = lease.changed() => {}
            () = reached(tenure.next_deadline()) => {}
        }
    }
}
