//! Decides what follows the end of each kind of work, and after which pause.

use std::time::Duration;

use quorumd_client::StopCause;
use quorumd_support::os::Backoff;
use rustix::process::Signal;

use super::rounds::{Duty, Notice, RETRY_PAUSE};
use crate::exit::{HOLD_LOST, SUCCESS};
use crate::machine::Outcome;
use crate::signals::{asks_to_end, status_of};

/// The pauses before restarts of a command. They start over after a run that outlasted the longest.
const COMMAND_PAUSES: Backoff = Backoff::new(Duration::from_millis(200), COMMAND_PAUSE_MAX);
const COMMAND_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long the other hosts go first after the units of a service have failed on this one.
const SERVICE_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// These pauses start over when the units have been healthy for this long.
const SERVICE_RECOVERED_AFTER: Duration = Duration::from_secs(60);
/// How long the other hosts go first after the kernel has refused an address.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// Pause before the supervisor of units retries a request to an unresponsive daemon.
const UNITS_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// When work runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// A command: only after it has yielded to another host.
    Never,
    /// A command: also after it has failed or has lost the lock.
    OnFailure,
    /// Virtual IPs: at once, unless the kernel has refused them.
    AtOnce,
    /// The units of a service: after a growing pause, unless they have yielded.
    WithBackoff {
        /// How long they may run without being healthy.
        grace: Duration,
    },
}

impl Restart {
    fn first_pauses(self) -> Backoff {
        match self {
            Self::Never | Self::OnFailure => COMMAND_PAUSES,
            Self::AtOnce => Backoff::new(REFUSED_PAUSE, REFUSED_PAUSE),
            Self::WithBackoff { .. } => SERVICE_PAUSES,
        }
    }

    /// Describes a command that has failed by itself. Other work reports its own failures.
    pub(super) fn command_failure(self, outcome: Outcome) -> Option<StopCause> {
        let is_command = matches!(self, Self::Never | Self::OnFailure);
        let was_stopped = outcome.is_lost || outcome.has_yielded || has_ended_by_signal(outcome);
        (is_command && outcome.status != SUCCESS && !was_stopped).then(|| StopCause {
            text: format!("the command exited with status {}", outcome.status),
            has_failed: true,
        })
    }
}

/// The restarts of one supervisor. Another round follows the returned duties, unless they exit.
#[derive(Debug)]
pub(super) struct Restarts {
    restart: Restart,
    pauses: Backoff,
}

impl Restarts {
    pub(super) fn new(restart: Restart) -> Self {
        Self { restart, pauses: restart.first_pauses() }
    }

    /// Returns the duties after work that has run and has released its lock.
    pub(super) fn after_work(&mut self, outcome: Outcome, ran_for: Duration) -> Vec<Duty> {
        let recovered_after = match self.restart {
            Restart::WithBackoff { grace } => grace + SERVICE_RECOVERED_AFTER,
            _ => COMMAND_PAUSE_MAX,
        };
        if ran_for > recovered_after {
            self.pauses = self.restart.first_pauses();
        }

        match self.restart {
            Restart::Never | Restart::OnFailure => self.after_command(outcome),
            _ if outcome.signal.is_some() => vec![Duty::Say(Notice::Stopped), Duty::Exit(SUCCESS)],
            Restart::AtOnce if outcome.status == SUCCESS => Vec::new(),
            Restart::WithBackoff { .. } if outcome.has_yielded => Vec::new(),
            Restart::AtOnce | Restart::WithBackoff { .. } => {
                let pause = self.pauses.pause();
                vec![Duty::Say(Notice::Yielding(pause)), Duty::Sleep(pause)]
            }
        }
    }

    fn after_command(&mut self, outcome: Outcome) -> Vec<Duty> {
        let was_asked = has_ended_by_signal(outcome);
        if outcome.has_yielded && !was_asked {
            return Vec::new();
        }

        let mut duties = Vec::new();
        let mut status = outcome.status;
        if outcome.is_lost {
            duties.push(Duty::Say(Notice::Lost));
            status = HOLD_LOST;
        }

        if self.restart == Restart::Never || was_asked || status == SUCCESS {
            duties.push(Duty::Exit(status));
        } else {
            duties.extend(self.restart_command(format!("status {status}")));
        }
        duties
    }

    /// Returns the duties after a round in which the cluster was unavailable. Nothing is held, so a
    /// retry is safe whether or not the last request succeeded.
    pub(super) fn after_outage(&mut self, message: String) -> Vec<Duty> {
        let pause = match self.restart {
            Restart::Never => return vec![Duty::Fail],
            Restart::OnFailure => return self.restart_command(message),
            Restart::AtOnce => RETRY_PAUSE,
            Restart::WithBackoff { .. } => UNITS_RETRY_PAUSE,
        };
        vec![Duty::Say(Notice::Waiting(message)), Duty::Sleep(pause)]
    }

    fn restart_command(&mut self, reason: String) -> Vec<Duty> {
        let pause = self.pauses.pause();
        vec![Duty::Say(Notice::Restarting(pause, reason)), Duty::Sleep(pause)]
    }
}

/// Returns true if a command has ended because of a signal that was forwarded to it.
fn has_ended_by_signal(outcome: Outcome) -> bool {
    outcome.signal.is_some_and(|signal| {
        asks_to_end(signal) || (signal == Signal::HUP && outcome.status == status_of(signal))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_may_survive_a_hangup() {
        let has_ended_by = |signal, status| {
            has_ended_by_signal(Outcome { status, signal: Some(signal), ..Outcome::default() })
        };
        assert!(has_ended_by(Signal::TERM, 0));
        assert!(has_ended_by(Signal::HUP, 129) && !has_ended_by(Signal::HUP, 1));
    }
}
