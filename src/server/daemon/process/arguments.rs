//! Parses the command line of `quorumd`, and refuses a secret in it, without repeating that.

use anyhow::anyhow;
use clap::Parser;
use quorumd_support::secrets::has_secret;

use super::exit::{ExitCode, Failure, report_result};

/// Parses the command line. Prints an error or the help, and then returns the exit code.
pub fn parse_arguments<T: Parser>() -> Result<T, ExitCode> {
    if !std::env::args_os().skip(1).any(|word| has_secret(&word.to_string_lossy())) {
        return Ok(T::parse());
    }

    // A path would be created and printed, so the command must not even begin.
    let error = anyhow!(
        "an argument looks like a secret or a join token, and all users can see it in the process \
         list: put it into a file or a pipe, and give its path, as in `quorumd join --token-file \
         FILE`"
    );
    Err(report_result(Err(Failure::new(ExitCode::Usage, error))))
}
