//! The errors of the client. Each states if the failed write may have been applied.
//!
//! [`Problem`] is the daemon's own description of an error. `call.rs` decides when to retry.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::hold::Loss;
use super::messages::{Applied, Code, Problem};

/// An error of a request. [`Error::applied`] states if a failed write was applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The connection broke after the request was sent and before the response was complete.
    #[error("the connection to the daemon broke before its response was complete: {detail}")]
    Broken {
        /// The error of the connection.
        detail: String,
    },
    /// The daemon could not be reached. Nothing was sent.
    #[error(
        "cannot reach the daemon at {}: {source}; is quorumd running, and may this user open its \
         socket?",
        socket.display()
    )]
    Connect {
        /// The path of the socket.
        socket: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The client rejected the request and did not send it.
    #[error("{detail}")]
    Invalid {
        /// The reason for the rejection.
        detail: String,
    },
    /// The lock was lost during its work, so another holder may have run since then.
    #[error("the lock was lost: {}", .0.reason())]
    Lost(Loss),
    /// A timed lock had run out or was taken over before its release, so another holder may have
    /// run meanwhile.
    #[error("the work has outlasted its timed lock")]
    Overrun,
    /// The daemon responded with an error.
    #[error("{}", problem_text(.0))]
    Problem(Box<Problem>),
    /// The daemon did not respond in time.
    #[error("the daemon did not respond within {waited:?}")]
    TimedOut {
        /// The time that the client waited.
        waited: Duration,
    },
    /// The daemon's response does not follow the API.
    #[error("cannot parse the daemon's response (status {status}): {detail}")]
    Unexpected {
        /// The HTTP status of the response.
        status: u16,
        /// What is wrong with the response.
        detail: String,
    },
}

fn problem_text(problem: &Problem) -> String {
    match (problem.title.is_empty(), problem.detail.is_empty()) {
        (_, true) => problem.title.clone(),
        (true, false) => problem.detail.clone(),
        (false, false) => format!("{}: {}", problem.title, problem.detail),
    }
}

impl Error {
    /// States if a write that failed with this error was applied. Ignore it for reads.
    pub fn applied(&self) -> Applied {
        match self {
            Self::Connect { .. } | Self::Invalid { .. } | Self::Lost(_) | Self::Overrun => {
                Applied::No
            }
            Self::Broken { .. } | Self::TimedOut { .. } | Self::Unexpected { .. } => Applied::Maybe,
            Self::Problem(problem) => {
                let unsaid = if problem.status == 504 { Applied::Maybe } else { Applied::No };
                problem.applied.unwrap_or(unsaid)
            }
        }
    }

    /// Returns the code of the daemon's error, if the daemon responded with one.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Problem(problem) => Some(problem.code),
            _ => None,
        }
    }

    /// Returns the daemon's description of the error, if the daemon responded with one.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Problem(problem) => Some(problem),
            _ => None,
        }
    }

    /// Returns true if the same request may succeed a little later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Broken { .. } | Self::Connect { .. } | Self::TimedOut { .. } => true,
            Self::Problem(problem) => matches!(
                problem.code,
                Code::Lagged
                    | Code::NoLeader
                    | Code::NotReady
                    | Code::OutcomeUnknown
                    | Code::ShuttingDown
                    | Code::Timeout
                    | Code::TooManyRequests
                    | Code::Unavailable
            ),
            Self::Invalid { .. } | Self::Lost(_) | Self::Overrun | Self::Unexpected { .. } => false,
        }
    }

    /// Corrects the error of a retry whose earlier attempt may have been applied. These refusals
    /// arise before the cluster looks for that attempt, so they say nothing about it.
    pub(super) fn after_unknown(mut self) -> Self {
        if let Self::Problem(problem) = &mut self
            && matches!(problem.code, Code::Forbidden | Code::TooLarge)
        {
            problem.applied = Some(Applied::Maybe);
            problem.detail += "; an earlier attempt may have been applied";
        }
        self
    }

    pub(super) fn unexpected(status: u16, detail: impl ToString) -> Self {
        Self::Unexpected { status, detail: detail.to_string() }
    }
}
