//! The exit statuses of `quorumctl`, and the error that it prints when it fails.
//!
//! `ctl/command.rs` describes them for users. With a command, the status is that of the command, or
//! 128 plus the number of the signal that has ended it.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use quorumd_client::{Applied, Code, Error};
use quorumd_support::os::script_fault;
use serde::Serialize;

pub const SUCCESS: u8 = 0;
pub const FAILED: u8 = 1;
pub const USAGE: u8 = 2;
pub const NOT_FOUND: u8 = 3;
pub const CONDITION_FAILED: u8 = 4;
pub const UNAVAILABLE: u8 = 5;
pub const OUTCOME_UNKNOWN: u8 = 6;
pub const HOLD_LOST: u8 = 7;
pub const CANNOT_RUN: u8 = 126;
pub const COMMAND_NOT_FOUND: u8 = 127;

/// An error that ends `quorumctl`. If the message is empty, nothing is printed.
#[derive(Debug, Serialize)]
pub struct Failure {
    pub status: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<Code>,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied: Option<Applied>,
    #[serde(rename = "detail")]
    pub message: String,
}

impl Failure {
    /// Names the file that the failure is about.
    pub fn about(mut self, file: &Path) -> Self {
        self.message = format!("{}: {}", file.display(), self.message);
        self
    }

    pub fn new(status: u8, message: impl Into<String>) -> Self {
        Self { status, code: None, applied: None, message: message.into() }
    }

    /// Returns the failure of a write that is not sent, because every daemon would refuse its size.
    pub fn too_large(message: String) -> Self {
        Self { status: FAILED, code: Some(Code::TooLarge), applied: Some(Applied::No), message }
    }

    /// Returns the failure of execve(2), with the status that a shell would give it.
    pub fn cannot_run(program: &OsStr, error: &io::Error) -> Self {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let status = if is_missing { COMMAND_NOT_FOUND } else { CANNOT_RUN };
        let reason = script_fault(program).unwrap_or_else(|| error.to_string());
        Self::new(status, format!("cannot run {}: {reason}", program.display()))
    }

    /// Returns true if the same request may succeed later, when the daemon has a leader again.
    pub fn is_transient(&self) -> bool {
        matches!(self.status, UNAVAILABLE | OUTCOME_UNKNOWN)
    }

    /// Returns true if the caller, or its host, lacks the right.
    pub fn is_refused(&self) -> bool {
        self.code == Some(Code::Forbidden)
    }

    /// Converts the error of a request that only reads.
    pub fn of_read(error: Error) -> Self {
        Self::from(error).into_read_failure()
    }

    /// Converts the error of a read that precedes a write, which is then not sent.
    pub fn before_write(error: Error) -> Self {
        Self { applied: Some(Applied::No), ..Self::of_read(error) }
    }

    /// Returns the failure of a request that only reads: its outcome is never unknown.
    pub fn into_read_failure(mut self) -> Self {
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
            // The token of a fenced write is a condition, and not what the command looks for.
            _ if error.problem().is_some_and(|problem| problem.status == 412) => CONDITION_FAILED,
            (Some(Code::KeyNotFound | Code::LeaseNotFound | Code::LockNotHeld), _) => NOT_FOUND,
            (Some(Code::Conflict | Code::LockHeld | Code::PreconditionFailed), _)
            | (Some(Code::BarrierIncomplete), _) => CONDITION_FAILED,
            (_, Applied::Maybe) => OUTCOME_UNKNOWN,
            _ if matches!(error, Error::Invalid { .. }) => USAGE,
            _ if error.is_transient() => UNAVAILABLE,
            _ => FAILED,
        };
        let code = error.code();
        let applied = Some(error.applied());
        let message = match error.problem() {
            // The title of this error only repeats its detail.
            Some(problem) if problem.code == Code::LockHeld => problem.detail.clone(),
            _ => error.to_string(),
        };
        Self { status, code, applied, message }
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
