//! The `quorumctl` program. The code of its commands is in `quorumd_ctl`.

use std::process::ExitCode;

use quorumd_ctl::{OwnProgram, run};

fn main() -> ExitCode {
    ExitCode::from(run(OwnProgram::current(), std::env::args_os()))
}
