//! The errors and warnings about a configuration file, each with its position.
//!
//! `file` and `check` find the errors.

use std::fmt;
use std::io;
use std::path::PathBuf;

/// One error or warning at one position in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the file, as the caller gave it.
    pub file: PathBuf,
    /// The line in the file; the first is 1.
    pub line: usize,
    /// The column in characters; the first is 1.
    pub column: usize,
    /// The error, and what is expected instead.
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: {}", self.file.display(), self.line, self.column, self.message)
    }
}

/// The reason why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The content is invalid. Contains every error that was found: the misspelled keys, and then
    /// the others in the order of the file.
    #[error("{}", lines(.0))]
    Invalid(Vec<Finding>),
    /// The file could not be read.
    #[error("cannot read the configuration {}: {source}", .file.display())]
    Read {
        /// The name of the file, as the caller gave it.
        file: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

fn lines(findings: &[Finding]) -> String {
    findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n")
}
