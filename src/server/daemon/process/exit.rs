//! The exit codes of `quorumd`, on which scripts and units rely, and the messages at the end.
//!
//! docs/reference/configuration.md lists the exit codes.

use std::io::Write;
use std::path::Path;

use anyhow::anyhow;
use quorumd_engine::storage::StorageError;
use quorumd_engine::wire::HelloRefusal;
use quorumd_support::secrets::without_secret;

use crate::node::{Ended, StartError};
use crate::pki::PkiError;

/// The exit codes of `quorumd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExitCode {
    /// 0: stopped cleanly.
    Clean,
    /// 3: the data directory is in use, belongs to another node or cluster, or has a wrong state.
    DataDirectory,
    /// 1: anything else.
    Other,
    /// 4: a write or sync failed, or the data on disk is damaged.
    Storage,
    /// 2: the command line or the configuration is wrong.
    Usage,
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code.number())
    }
}

impl ExitCode {
    /// Returns the number that the parent process receives.
    pub fn number(self) -> u8 {
        match self {
            Self::Clean => 0,
            Self::Other => 1,
            Self::Usage => 2,
            Self::DataDirectory => 3,
            Self::Storage => 4,
        }
    }
}

/// The reason why a command failed: an exit code and a message.
#[derive(Debug)]
pub(crate) struct Failure {
    pub code: ExitCode,
    pub error: anyhow::Error,
}

impl Failure {
    pub fn new(code: ExitCode, error: impl Into<anyhow::Error>) -> Self {
        Self { code, error: error.into() }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self { code: ExitCode::Other, error }
    }
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Self {
        // The message already contains its source.
        anyhow!("{error}").into()
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let code = match &error {
            StartError::Directory { .. } | StartError::Diverged(_) | StartError::Refused { .. } => {
                ExitCode::DataDirectory
            }
            StartError::Pki(_) => ExitCode::Usage,
            StartError::Recover(_) | StartError::State(_) => ExitCode::Storage,
            StartError::Storage(StorageError::InUse { .. }) => ExitCode::DataDirectory,
            StartError::Storage(_) => ExitCode::Storage,
            _ => ExitCode::Other,
        };
        Self { code, error: anyhow!("{error}") }
    }
}

impl From<&Ended> for Failure {
    fn from(ended: &Ended) -> Self {
        let code = match ended {
            // One voter claims a rollback, and may be wrong: exit so that the supervisor starts the
            // node again.
            Ended::Refused { refusal: HelloRefusal::RolledBack, .. } => ExitCode::Other,
            Ended::Copy { .. }
            | Ended::Diverged(_)
            | Ended::OutdatedCopy { .. }
            | Ended::Refused { .. } => ExitCode::DataDirectory,
            Ended::Storage(_) | Ended::StoppedOnFullDisk => ExitCode::Storage,
            _ => ExitCode::Other,
        };
        Self { code, error: anyhow!("{ended}") }
    }
}

/// Prints the program's version.
pub fn version() -> ExitCode {
    print_line(&format!("quorumd {}", quorumd_base::VERSION));
    ExitCode::Clean
}

/// Writes the manual pages of a program into a directory.
pub fn write_manual(program: clap::Command, directory: &Path) -> ExitCode {
    let written = clap_mangen::generate_to(program, directory);
    report_result(written.map_err(|error| anyhow!("{}: {error}", directory.display()).into()))
}

/// Prints a line to the standard output. Ignores a closed stream, which is no reason to fail.
pub(crate) fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Returns the exit code of a finished command, and prints its error as the last line of the error
/// stream.
pub(crate) fn report_result(result: Result<(), Failure>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::Clean,
        Err(failure) => {
            let mut stderr = std::io::stderr().lock();
            let _ =
                writeln!(stderr, "quorumd: {}", without_secret(&format!("{:#}", failure.error)));
            // The stream stays locked until the process has ended, so other threads log no more.
            std::mem::forget(stderr);
            failure.code
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Ended, ExitCode, Failure, HelloRefusal};

    /// `quorumd.service` has `RestartPreventExitStatus=2 3`. A report of a rollback may be a false
    /// alarm, so it must not prevent a restart.
    #[test]
    fn rollback_claim_allows_a_restart() {
        let code = |refusal| Failure::from(&Ended::Refused { by: "n2".to_owned(), refusal }).code;
        assert_eq!(code(HelloRefusal::RolledBack), ExitCode::Other);
        assert_eq!(code(HelloRefusal::ClusterIdentity), ExitCode::DataDirectory);
    }
}
