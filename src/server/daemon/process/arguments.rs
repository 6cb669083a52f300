//! Parses the command line of `quorumd`, without repeating a secret that stands in the wrong place.

use anyhow::anyhow;
use clap::{ArgMatches, Parser};
use quorumd_support::secrets::has_secret;

use super::exit::{ExitCode, Failure, report_result};

/// The only argument that may be a secret: that of `quorumd join`.
const TOKEN: &str = "token";

/// Parses the command line. Prints an error or the help, and then returns the exit code.
pub fn parse_arguments<T: Parser>() -> Result<T, ExitCode> {
    let is_exposed = std::env::args_os().any(|word| has_secret(&word.to_string_lossy()));
    if !is_exposed {
        return Ok(T::parse());
    }

    // A path would be created and printed, so the command must not even begin.
    let error = match T::command().try_get_matches() {
        Ok(matches) if !has_misplaced_secret(&matches) => return Ok(T::parse()),
        Err(error) if !error.use_stderr() => error.exit(),
        Ok(_) => anyhow!(
            "an argument looks like a secret or a join token: put that into a file or a pipe, and \
             give its path"
        ),
        Err(error) => anyhow!("{}", error.to_string().trim_start_matches("error: ").trim_end()),
    };
    Err(report_result(Err(Failure::new(ExitCode::Usage, error))))
}

fn has_misplaced_secret(matches: &ArgMatches) -> bool {
    let Some((_, matches)) = matches.subcommand() else { return false };
    let ids = matches.ids().filter(|id| id.as_str() != TOKEN);
    let mut values = ids.filter_map(|id| matches.get_raw(id.as_str())).flatten();
    values.any(|value| has_secret(&value.to_string_lossy()))
}
