//! The exit statuses of `quorumctl`, and the error that it prints when it fails.
//!
//! | status | means |
//! |---|---|
//! | 0 | done |
//! | 1 | another error |
//! | 2 | the command line is wrong |
//! | 3 | the key, lease or lock does not exist |
//! | 4 | the condition did not hold, the lock was not free or the barrier not complete in time |
//! | 4 | `doctor` has found problems |
//! | 5 | the daemon cannot be reached, has no leader or is not ready: nothing was changed |
//! | 6 | the write may or may not have been applied |
//! | 7 | the lock or the leadership was lost while it was held |
//! | 126 | CMD cannot be run |
//! | 127 | CMD was not found |
//! | other | the exit status of CMD, or 128 plus the number of the signal that ended CMD |

use std::io;

use serde::Serialize;

use crate::client::{Applied, Code, Error};

pub(crate) const SUCCESS: u8 = 0;
pub(crate) const FAILED: u8 = 1;
pub(crate) const USAGE: u8 = 2;
pub(crate) const NOT_FOUND: u8 = 3;
pub(crate) const CONDITION_FAILED: u8 = 4;
pub(crate) const UNAVAILABLE: u8 = 5;
pub(crate) const OUTCOME_UNKNOWN: u8 = 6;
pub(crate) const HOLD_LOST: u8 = 7;
pub(crate) const CANNOT_RUN: u8 = 126;
pub(crate) const COMMAND_NOT_FOUND: u8 = 127;

/// An error that ends `quorumctl`. If the message is empty, nothing is printed.
#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    pub(crate) status: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<Applied>,
    #[serde(rename = "detail")]
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(status: u8, message: impl Into<String>) -> Self {
        Self { status, code: None, applied: None, message: message.into() }
    }

    /// Returns true if the same request may succeed later, when the daemon has a leader again.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.status, UNAVAILABLE | OUTCOME_UNKNOWN)
    }

    /// Returns the failure of a request that only reads: its outcome is never unknown.
    pub(crate) fn into_read_failure(mut self) -> Self {
        self.applied = None;
        if self.status == OUTCOME_UNKNOWN {
            self.status = UNAVAILABLE;
        }
        self
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match (error.code(), error.applied()) {
            (Some(Code::KeyNotFound | Code::LeaseNotFound | Code::LockNotHeld), _) => NOT_FOUND,
            (Some(Code::Conflict | Code::LockHeld | Code::PreconditionFailed), _)
            | (Some(Code::BarrierIncomplete), _) => CONDITION_FAILED,
            (_, Applied::Maybe) => OUTCOME_UNKNOWN,
            _ if matches!(error, Error::Invalid { .. }) => USAGE,
            _ if error.is_transient() => UNAVAILABLE,
            _ => FAILED,
        };
        let (code, applied) = (error.code(), Some(error.applied()));
        Self { status, code, applied, message: error.to_string() }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            // The reader of the output has closed it, as `| head` does. A shell reports SIGPIPE.
            return Self::new(128 + 13, "");
        }
        Self::new(FAILED, error.to_string())
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::new(FAILED, format!("{error:#}"))
    }
}
