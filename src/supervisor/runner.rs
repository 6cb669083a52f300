//! Carries out what `machine.rs` decides, with real clocks, signals and leases.

use std::future::{pending, ready};
use std::io;
use std::pin::pin;
use std::time::Duration;

use quorumd_client::{
    BootInstant, CandidateState, Client, Condition, HexId, Hold, HoldState, StopCause, WriteOptions,
};
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::timeout;

use super::exit::SUCCESS;
use super::listing::{Listing, clipped};
use super::machine::{Action, Cause, Event, Outcome, Supervisor};
use super::management::Link;
use super::policy::{Input, Rounds};
use super::reporter::Reporter;
use super::service::lease_note::LeaseRecorder;
use super::signals::Signals;
use super::timing::{Validity, WorkKind};
use super::watchdog::Watchdog;

/// How long to wait for the daemon to confirm a release. Without one, the lease expires.
pub(super) const RELEASE_WITHIN: Duration = Duration::from_secs(3);
/// The cause in the history of a lock that a guard has released.
pub(super) const SUPERVISOR_DIED: &str = "its supervisor was killed, or has hung";

/// What runs under a lock. The methods carry out the [`Action`]s of the same names. Only
/// [`Work::ended`] waits, so that nothing delays a deadline.
pub(super) trait Work {
    fn kind(&self) -> WorkKind;

    fn inform_guard(&mut self, _: &Hold) {}

    fn forward(&mut self, _: Signal) -> io::Result<()> {
        Ok(())
    }

    fn terminate(&mut self, cause: Cause) -> io::Result<()>;

    /// Returns false if nothing was left.
    fn kill(&mut self) -> io::Result<bool>;

    fn fence(&mut self) {}

    /// Waits until nothing of the work runs, and returns its exit status. This future may be
    /// dropped at any time.
    async fn ended(&mut self) -> io::Result<u8>;
}

/// A process that supervises work: `quorumctl`, or its guard.
pub(super) struct Runner<'a> {
    pub(super) client: &'a Client,
    pub(super) reporter: &'a Reporter,
    pub(super) listing: Listing,
    pub(super) signals: Signals,
    pub(super) watchdog: Option<Watchdog>,
    /// The lease deadline and the kind of the running work.
    pub(super) lease: watch::Sender<Option<(Validity, WorkKind)>>,
    pub(super) management: Link,
    /// Tells the guard of a service file about each lease.
    pub(super) recorder: Option<LeaseRecorder>,
    /// The rounds while their step is `HandsOff`.
    pub(super) suspended: Option<Rounds>,
    /// The lock of work that already runs when the rounds continue, and their input.
    pub(super) resumed: Option<(Hold, Input)>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(client: &'a Client, reporter: &'a Reporter) -> io::Result<Self> {
        Ok(Self {
            client,
            reporter,
            listing: Listing::default(),
            signals: Signals::listen()?,
            watchdog: None,
            lease: watch::Sender::new(None),
            management: Link::default(),
            recorder: None,
            suspended: None,
            resumed: None,
        })
    }

    /// Supervises running work until it has ended, and returns the `Hold` so that it can be
    /// released. `interruption` is one more event, which may come at any time.
    pub(super) async fn supervise(
        &mut self,
        mut supervisor: Supervisor,
        mut hold: Hold,
        work: &mut impl Work,
        interruption: impl Future<Output = Event>,
    ) -> io::Result<(Hold, Outcome)> {
        let result = self.run(&mut supervisor, &mut hold, work, interruption).await;

        match result {
            Ok(outcome) => Ok((hold, outcome)),
            Err(error) => {
                // The work may still run, and dropping the `Hold` would release the lock. This
                // process ends with the error, which leaves both to the guard.
                hold.abandon();
                Err(error)
            }
        }
    }

    /// Supervises the work that another process has started, and then releases its lock.
    pub(super) async fn adopt(
        &mut self,
        mut supervisor: Supervisor,
        hold: Hold,
        work: &mut impl Work,
        interruption: impl Future<Output = Event>,
    ) -> io::Result<Outcome> {
        supervisor.handle(BootInstant::now(), Event::Adopted(Validity::of(&hold)));
        let (hold, outcome) = self.supervise(supervisor, hold, work, interruption).await?;

        let has_failed = work.kind() != WorkKind::Command || outcome.status != SUCCESS;
        let text = SUPERVISOR_DIED.to_owned();
        self.release(hold, has_failed.then_some(StopCause { text, has_failed })).await;
        Ok(outcome)
    }

    /// Passes events to the supervisor and carries out its actions, until the work has ended.
    pub(super) async fn run(
        &mut self,
        supervisor: &mut Supervisor,
        hold: &mut Hold,
        work: &mut impl Work,
        interruption: impl Future<Output = Event>,
    ) -> io::Result<Outcome> {
        let mut interruption = pin!(interruption);
        let mut is_interrupted = false;
        let mut has_killed = false;
        loop {
            // The time that units need to stop can change, and the deadlines depend on it.
            supervisor.set_kind(work.kind());
            self.watch_lease(Some((supervisor.validity(), work.kind())));

            for action in supervisor.poll(BootInstant::now()) {
                match action {
                    Action::InformGuard => {
                        work.inform_guard(hold);
                        if work.kind() == WorkKind::Address {
                            self.record_hold(hold, work.kind());
                        }
                    }
                    Action::Report(state) => self.reporter.print_note(&change_line(&state, hold)),
                    Action::Forward(signal) => work.forward(signal)?,
                    Action::Terminate(cause) => {
                        let cause = match (cause, hold.takeover()) {
                            (Cause::LeaseEnding, Some(by)) => Cause::TakenOver(by.to_owned()),
                            (cause, _) => cause,
                        };
                        self.listing.set(CandidateState::Stopping, &cause.to_string());
                        if matches!(cause, Cause::LeaseEnding | Cause::TakenOver(_)) {
                            self.reporter.warn_journal(&cause.to_string());
                        }
                        work.terminate(cause)?;
                    }
                    Action::Fence => work.fence(),
                    Action::Kill => {
                        // The kill is repeated until the work has ended, but reported only once.
                        if work.kill()? && !has_killed {
                            self.reporter.print_note("killing what is left with SIGKILL");
                        }
                        has_killed = true;
                    }
                    Action::Release(outcome) => {
                        self.watch_lease(None);
                        return Ok(outcome);
                    }
                    other => unreachable!("{other:?} while the work runs"),
                }
            }

            // The deadline comes before signals and lease changes, so that they cannot delay it.
            let event = tokio::select! {
                biased;
                status = work.ended() => {
                    supervisor.handle(BootInstant::now(), Event::WorkEnded(status?));
                    continue;
                }
                () = reached(supervisor.next_deadline(BootInstant::now())) => None,
                signal = self.signals.next() => Some(Event::Signal(signal)),
                state = hold.changed() => Some(Event::Lease(state)),
                event = &mut interruption, if !is_interrupted => {
                    is_interrupted = true;
                    Some(event)
                }
            };

            // If this process was stopped for a while, the work may have ended long before.
            let ended = tokio::select! {
                biased;
                status = work.ended() => Some(Event::WorkEnded(status?)),
                () = ready(()) => None,
            };
            for event in event.into_iter().chain(ended) {
                supervisor.handle(BootInstant::now(), event);
            }
        }
    }

    pub(super) fn record_hold(&self, hold: &Hold, kind: WorkKind) {
        if let Some(recorder) = &self.recorder {
            recorder.held(hold, kind);
        }
    }

    pub(super) fn watch_lease(&self, lease: Option<(Validity, WorkKind)>) {
        self.lease.send_replace(lease);
        if let Some(watchdog) = &self.watchdog {
            watchdog.follow(lease);
        }
    }

    /// Releases a lock under which nothing runs, even if the daemon restarts at this moment.
    pub(super) async fn release(&self, hold: Hold, cause: Option<StopCause>) {
        let lease = hold.lease();
        let valid_until = hold.valid_until();
        let cause = cause.map(|cause| StopCause { text: clipped(&cause.text), ..cause });
        let release = async {
            let Some(cause) = &cause else { return hold.release().await };
            hold.release_with_cause(cause).await
        };

        // If the daemon is unavailable, revoking the lease still spares the next holder the wait
        // for its expiry.
        if let Ok(Err(error)) = timeout(RELEASE_WITHIN, release).await
            && error.is_transient()
        {
            let _ =
                timeout(valid_until.remaining(), revoke(self.client, lease, cause.as_ref())).await;
        }
    }
}

/// Returns a supervisor whose work must be started now, or `None` if it is too late for that.
pub(super) fn granted(hold: &Hold, kind: WorkKind) -> Option<Supervisor> {
    let mut supervisor = Supervisor::new(kind);
    let now = BootInstant::now();
    supervisor.handle(now, Event::Granted(Validity::of(hold)));
    supervisor.handle(now, Event::Lease(hold.state()));
    supervisor.poll(now).contains(&Action::Start).then_some(supervisor)
}

/// Waits for a deadline, or forever if there is none.
pub(super) async fn reached(deadline: Option<BootInstant>) {
    match deadline {
        Some(deadline) => deadline.reached().await,
        None => pending().await,
    }
}

/// Revokes a lease. If that fails, the lease has ended or will expire.
pub(super) async fn revoke(client: &Client, lease: HexId, cause: Option<&StopCause>) {
    let retrying = WriteOptions::retrying(RELEASE_WITHIN);
    let _ = timeout(RELEASE_WITHIN, client.revoke_lease_for(lease, cause, &retrying)).await;
}

fn change_line(state: &HoldState, hold: &Hold) -> String {
    let left = state.valid_until.remaining().as_millis();
    match &state.condition {
        Condition::AtRisk { reason } if hold.takeover() == Some(reason) => {
            format!("{reason}, so the work must end within {left} ms")
        }
        Condition::AtRisk { reason } => {
            format!("at risk, no other caller can take over for {left} ms: {reason}")
        }
        Condition::Held => "no longer at risk".to_owned(),
        Condition::Lost(loss) => format!("lost: {}", loss.reason()),
    }
}
