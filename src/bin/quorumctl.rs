//! The `quorumctl` program. The code of its commands is in `quorumd::ctl`.

use std::process::ExitCode;

use quorumd::ctl::{OwnProgram, run};

fn main() -> ExitCode {
    ExitCode::from(run(OwnProgram::current(), std::env::args_os()))
}
