//! Decides each duty of a round: qualify, queue, start the work, release the lock, and pause.
//!
//! The caller carries out one [`Duty`] at a time, and passes its result to [`Rounds::next_duty`].

use std::collections::VecDeque;
use std::time::Duration;

use quorumd_client::{BootInstant, CandidateState, ServiceView, StopCause};

use super::contest::Contest;
use super::preference::Preference;
use super::restart::{Restart, Restarts};
use super::tenure::{Obstacle, ObstacleKind, Tenure};
use crate::address::Renewal;
use crate::exit::SUCCESS;
use crate::machine::{Cause, Outcome};
use crate::signals::asks_to_end;
use crate::timing::{Validity, WorkKind};

/// Pause before a request is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After a pause or a failed move, all candidates return at once. The first one waits this long
/// for a better one, so that it does not start the work only to be preempted.
const GATHER_FOR: Duration = Duration::from_secs(1);
/// How often a leader that [precedes](Contest::Precedes) looks again whether its competitors have
/// left.
const CONTEST_SURVEYS_MAX: u32 = 5;
/// How long a host that could not keep its virtual IPs lets its successor start.
const SUCCESSOR_STARTS_WITHIN: Duration = Duration::from_secs(1);
/// A host that loses its virtual IPs twice within this time stops preempting.
const RELAPSE_WITHIN: Duration = Duration::from_secs(3_600);

const TOO_SLOW: &str = "its lease is renewed too slowly: check the network, or raise the TTL";

/// What the policy knows about the work.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// When the work runs again.
    pub restart: Restart,
    /// `None` for a job, which never yields.
    pub preference: Option<Preference>,
    /// How long each round waits for the lock. `None`: without limit.
    pub wait: Option<Duration>,
    /// True if the work includes virtual IPs.
    pub has_addresses: bool,
}

/// What a supervisor does next. The result is [`Input::Done`] unless another one is named. A duty
/// that waits for the lock may also end with an error or a signal.
#[derive(Clone, Debug)]
pub enum Duty {
    /// Check all requirements. Results in `Qualified` or `Unmet`.
    Qualify,
    /// Wait until the unmet requirement changes, and fail after this time.
    AwaitChange(Duration),
    /// Renew a lease that is in no queue, after granting one if needed. Results in `Probed`.
    Probe,
    /// Get a lease for a candidate that has already waited this long. Results in `Granted`.
    Grant(Option<Preference>, Duration),
    /// Enter the queue.
    Enter,
    /// Results in `Waiting` or `Acquired`, or in `Declined` when a requirement is no longer met or
    /// a better candidate waits behind this one.
    AwaitTurn,
    /// Query the cluster, because a watch may be late. Results in `Surveyed` or `Declined`.
    Survey,
    /// Start the work. Results in `Started` or `TooLate`.
    Start,
    /// Supervise the work, and stop it when the tenure says so. Results in `Ended`.
    Supervise(Box<Tenure>),
    /// Leave running work and its lease alone, or else leave the queue, until the service is
    /// managed again. Results in `Adopted` if that work still runs then.
    HandsOff,
    /// Revoke the lease, if there is one. Nothing runs under it.
    Release(Option<StopCause>),
    /// Report this state and detail for the list of services.
    List(CandidateState, String),
    /// Report a failure, which the list shows until the next one.
    ListFailure(String),
    /// Tell the user.
    Say(Notice),
    /// Wait for this time.
    Sleep(Duration),
    /// Exit with this status.
    Exit(u8),
    /// Exit with the last error.
    Fail,
}

/// What the user is told. Each kind of work has its own words.
#[derive(Clone, Debug)]
pub enum Notice {
    /// A command was stopped because its lock was lost.
    Lost,
    /// A command restarts after this pause, for this reason.
    Restarting(Duration, String),
    /// A signal has stopped the work.
    Stopped,
    /// This host is not a candidate, for this reason.
    Waiting(String),
    /// The other hosts go first for this time.
    Yielding(Duration),
}

/// The result of a [`Duty`].
#[derive(Clone, Debug)]
pub enum Input {
    /// The duty is complete. This is also the first input, unless work runs already.
    Done,
    /// All requirements are met.
    Qualified,
    /// The first requirement that is not met.
    Unmet(Obstacle),
    /// What a renewal would have given work of this kind.
    Probed(WorkKind, Validity),
    /// The candidate has a lease.
    Granted,
    /// Others are first in the queue.
    Waiting,
    /// The candidate holds the lock.
    Acquired,
    /// The candidate cannot use its queue entry.
    Declined,
    /// What the cluster has responded.
    Surveyed(Survey),
    /// The work runs.
    Started,
    /// `maintenance.rs` has decided to end the supervision. This can interrupt any duty.
    Unmanaged,
    /// The work of an unmanaged service runs, and its lease deadline is enforced again.
    Adopted { was_moved_here: bool },
    /// The work was not started, because the lease is about to end.
    TooLate,
    /// Nothing of the work runs any more. It has a cause if it has ended by itself.
    Ended(Outcome, Option<StopCause>, Box<Tenure>),
    /// A request has failed with this message, but may succeed later.
    Unavailable(String),
    /// The duty has failed, and a retry would not help.
    Failed,
    /// A signal asks this process to exit with this status. No work runs.
    Signalled(u8),
}

/// What a new holder finds out before it starts the work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Survey {
    /// True if a requirement is not met.
    pub has_obstacle: bool,
    /// True if a better candidate waits.
    pub is_outranked: bool,
    /// True if an operator moves the work to this host.
    pub was_moved_here: bool,
    /// Whether another service claims one of the virtual IPs.
    pub contest: Contest,
}

/// One wait for the lock, during which a candidate may leave the queue and enter it again.
#[derive(Debug, Default)]
struct Wait {
    /// `None` during the pause after the previous round.
    since: Option<BootInstant>,
    /// True once the daemon has responded, or a wait with a time limit has missed it. From then on,
    /// the wait survives a daemon outage.
    has_begun: bool,
    /// True while the service is paused or moved.
    is_suspended: bool,
    /// The work does not start before this time.
    gather_until: BootInstant,
    is_queued: bool,
    /// The surveys that were repeated for a contest since the lock was acquired.
    contest_surveys: u32,
    survey: Survey,
}

/// The rounds of one candidate.
#[derive(Debug)]
pub struct Rounds {
    settings: Settings,
    restarts: Restarts,
    /// The duties that follow each other while their result is `Done`. `Qualify` follows the last.
    plan: VecDeque<Duty>,
    wait: Wait,
    started_at: BootInstant,
    /// True after the lease was too short for the work. The host then stays out of the queue until
    /// a renewal is fast enough, so that it neither counts as a standby nor preempts in vain.
    must_probe: bool,
    /// True while the last probe was too slow.
    is_slow: bool,
    lost_addresses_at: Option<BootInstant>,
}

impl Rounds {
    /// Returns the rounds of a supervisor that has just started.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            restarts: Restarts::new(settings.restart),
            plan: VecDeque::new(),
            wait: Wait::default(),
            started_at: BootInstant::default(),
            must_probe: false,
            is_slow: false,
            lost_addresses_at: None,
        }
    }

    /// Returns true if an operator has moved the current work here, so that nobody preempts it.
    pub(crate) fn was_moved_here(&self) -> bool {
        self.wait.survey.was_moved_here
    }

    /// Takes the result of the last duty, and returns the next duty.
    pub fn next_duty(&mut self, now: BootInstant, input: Input) -> Duty {
        if let Some(plan) = self.plan_after(now, input) {
            self.plan = plan.into();
        }
        if let Some(duty) = self.plan.pop_front() {
            return duty;
        }

        self.wait.since.get_or_insert(now);
        self.wait.is_queued = false;
        if std::mem::take(&mut self.wait.is_suspended) {
            self.wait.gather_until = now + GATHER_FOR;
        }
        Duty::Qualify
    }

    /// Returns the new plan, or `None` to continue with the current one.
    fn plan_after(&mut self, now: BootInstant, input: Input) -> Option<Vec<Duty>> {
        Some(match input {
            Input::Done => return None,
            Input::Qualified => self.qualified(now),
            Input::Unmet(Obstacle { kind, reason }) => {
                self.wait.has_begun = true;
                self.wait.is_suspended = kind == ObstacleKind::Suspended;
                self.is_slow = false;
                vec![
                    Duty::List(kind.state(), reason.clone()),
                    Duty::Say(Notice::Waiting(reason)),
                    Duty::AwaitChange(self.wait_left(now)),
                ]
            }
            Input::Probed(kind, validity) => self.probed(now, kind, validity),
            Input::Granted => {
                self.wait.has_begun = true;
                self.wait.is_queued = true;
                vec![Duty::Enter, Duty::AwaitTurn]
            }
            Input::Waiting => vec![list(CandidateState::Standby), Duty::AwaitTurn],
            Input::Acquired if self.settings.preference.is_none() => vec![Duty::Start],
            // The sleep is zero in a failover. It applies only after a suspension (`GATHER_FOR`).
            Input::Acquired => {
                self.wait.contest_surveys = 0;
                vec![Duty::Sleep(self.wait.gather_until.since(now)), Duty::Survey]
            }
            Input::Declined => vec![leave()],
            Input::Surveyed(survey) => self.surveyed(survey),
            Input::Started => {
                self.started_at = now;
                vec![Duty::Supervise(Box::new(Tenure::new(now, &self.settings, self.wait.survey)))]
            }
            // The settings stay, so that a host whose work has failed does not preempt again.
            Input::Unmanaged => {
                *self = Self::new(self.settings);
                vec![Duty::HandsOff]
            }
            Input::Adopted { was_moved_here } => {
                self.wait.survey.was_moved_here = was_moved_here;
                return self.plan_after(now, Input::Started);
            }
            Input::TooLate => {
                self.must_probe = true;
                vec![list(CandidateState::Standby), leave()]
            }
            Input::Ended(outcome, own_end, tenure) => self.ended(now, outcome, own_end, &tenure),
            Input::Unavailable(message) => self.unavailable(now, message),
            Input::Failed => vec![leave(), Duty::Fail],
            Input::Signalled(status) => vec![leave(), Duty::Exit(status)],
        })
    }

    fn qualified(&self, now: BootInstant) -> Vec<Duty> {
        if self.must_probe && self.settings.preference.is_some() {
            return vec![Duty::Probe];
        }
        let waited = if self.wait.has_begun { self.waited(now) } else { Duration::ZERO };
        vec![Duty::Grant(self.settings.preference, waited)]
    }

    fn surveyed(&mut self, survey: Survey) -> Vec<Duty> {
        if survey.has_obstacle || survey.is_outranked {
            return vec![leave()];
        }
        match survey.contest {
            Contest::Unopposed => {
                self.wait.survey = survey;
                vec![list(CandidateState::Starting), Duty::Start]
            }
            Contest::Precedes if self.wait.contest_surveys < CONTEST_SURVEYS_MAX => {
                self.wait.contest_surveys += 1;
                vec![Duty::Sleep(RETRY_PAUSE), Duty::Survey]
            }
            Contest::Precedes | Contest::Yields => vec![leave()],
        }
    }

    fn probed(&mut self, now: BootInstant, kind: WorkKind, validity: Validity) -> Vec<Duty> {
        self.wait.has_begun = true;

        // The work must be able to run until the next renewal, a tenth of the TTL later.
        let keeps_work = now + validity.ttl / 10 < validity.terminate_at(kind);
        let keeps_addresses =
            !self.settings.has_addresses || now <= Renewal::last_at(validity.until);
        if (keeps_work && keeps_addresses) || self.wait_left(now).is_zero() {
            self.must_probe = false;
            self.is_slow = false;
            return vec![leave()];
        }

        let mut duties = Vec::new();
        if !std::mem::replace(&mut self.is_slow, true) {
            duties.push(Duty::List(CandidateState::Unfit, TOO_SLOW.into()));
            duties.push(Duty::Say(Notice::Waiting(TOO_SLOW.into())));
        }
        duties.extend([Duty::Sleep(RETRY_PAUSE), Duty::Probe]);
        duties
    }

    fn unavailable(&mut self, now: BootInstant, message: String) -> Vec<Duty> {
        // The daemon may still be starting. Without a limit, a wrong socket would hang a script.
        let is_limited = self.settings.restart == Restart::Never && self.settings.wait.is_some();
        if is_limited && !self.wait.has_begun && !self.wait_left(now).is_zero() {
            self.wait.has_begun = true;
            return vec![leave(), Duty::Say(Notice::Waiting(message)), Duty::Sleep(RETRY_PAUSE)];
        }
        // In the queue, the client has already retried whatever can be retried.
        if self.wait.has_begun && !self.wait.is_queued && !self.wait_left(now).is_zero() {
            return vec![leave(), Duty::Sleep(RETRY_PAUSE)];
        }
        self.wait = Wait::default();
        [vec![leave()], self.restarts.after_outage(message)].concat()
    }

    fn ended(
        &mut self,
        now: BootInstant,
        mut outcome: Outcome,
        own_end: Option<StopCause>,
        tenure: &Tenure,
    ) -> Vec<Duty> {
        // The wait for the carrier ends together with the lease, and either may be noticed first.
        // A command may also fail for lack of the carrier.
        let mut yielded = tenure.cause();
        if (outcome.is_lost || outcome.status != SUCCESS) && tenure.carrier_failure().is_some() {
            yielded = yielded.or(tenure.carrier_failure());
            outcome.has_yielded = true;
        }

        let own_end = own_end.or(self.settings.restart.command_failure(outcome));
        let cause = own_end.or(yielded).or(interruption(outcome));
        let mut duties = list_end(outcome, cause.as_ref());
        duties.push(Duty::Release(cause));
        duties.extend(self.restarts.after_work(outcome, now.since(self.started_at)));

        // One loss of the virtual IPs may be the Raft leader's fault.
        let mut is_unreliable = !outcome.is_lost && !outcome.has_yielded;
        if tenure.has_lost_addresses {
            let previous = self.lost_addresses_at.replace(now);
            is_unreliable |= previous.is_some_and(|at| now.since(at) < RELAPSE_WITHIN);
            duties.push(Duty::Sleep(SUCCESSOR_STARTS_WITHIN));
        }

        // Work that fails on this host must not interrupt a healthy one again and again.
        if is_unreliable && let Some(preference) = &mut self.settings.preference {
            preference.preempts = false;
        }
        self.must_probe = outcome.is_lost || tenure.has_lost_addresses;

        // A candidate that has yielded is still wanted, so its next wait survives a daemon outage
        // from the start. Otherwise a command would exit if the daemon restarts during a pause.
        self.wait = Wait { has_begun: outcome.has_yielded, ..Wait::default() };
        duties
    }

    /// Returns the time so far in whole milliseconds, as the API takes it.
    fn waited(&self, now: BootInstant) -> Duration {
        let waited = now.since(self.wait.since.unwrap_or(now));
        Duration::new(waited.as_secs(), waited.subsec_millis() * 1_000_000)
    }

    fn wait_left(&self, now: BootInstant) -> Duration {
        self.settings.wait.unwrap_or(Duration::MAX).saturating_sub(self.waited(now))
    }
}

fn list(state: CandidateState) -> Duty {
    Duty::List(state, String::new())
}

/// An interrupted wait gives its lease back, because its queue entry may have acquired the lock,
/// and would keep others waiting for its whole time to live.
fn leave() -> Duty {
    Duty::Release(Some(StopCause { text: ServiceView::NOT_STARTED.into(), has_failed: false }))
}

/// Describes the lost lease or the signal that has stopped the work, if there is one.
fn interruption(outcome: Outcome) -> Option<StopCause> {
    let cause = if outcome.is_lost {
        Cause::LeaseEnding
    } else if outcome.signal.is_some_and(asks_to_end) {
        Cause::Signal
    } else {
        return None;
    };
    Some(StopCause { text: cause.to_string(), has_failed: false })
}

/// Returns the duties that list a host whose work has ended.
fn list_end(outcome: Outcome, cause: Option<&StopCause>) -> Vec<Duty> {
    let unfit = |text: &str| Duty::List(CandidateState::Unfit, text.to_owned());
    match cause {
        Some(StopCause { text, has_failed: true }) => {
            vec![Duty::ListFailure(text.clone()), unfit(text)]
        }
        _ if outcome.is_lost || outcome.has_yielded => vec![list(CandidateState::Standby)],
        // The supervisor pauses or exits.
        Some(cause) => vec![unfit(&cause.text)],
        None => vec![unfit("it has ended")],
    }
}
