//! Runs the operator's command that says whether this host is healthy.

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use quorumd_client::DurationText;
use quorumd_supervisor::process_group::{ProcessGroup, Survivors};
use tokio::process::Command;
use tokio::time::timeout;

use crate::session::duration;

#[derive(Args, Debug)]
pub(super) struct HealthCheck {
    /// Kill CHECK and count it as failed after this time
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1m")]
    check_timeout: Duration,
    /// Command that succeeds if this host is healthy
    #[arg(last = true, value_name = "CHECK")]
    check: Vec<OsString>,
}

impl HealthCheck {
    /// Runs the check once, and returns the reason if it fails.
    pub(super) async fn run(&self) -> Result<(), String> {
        let [program, arguments @ ..] = &self.check[..] else { return Ok(()) };
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(std::io::stderr());
        let ended = async { ProcessGroup::spawn(&mut command, Survivors::Kept)?.wait().await };
        match timeout(self.check_timeout, ended).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("the check has failed ({status})")),
            Ok(Err(error)) => Err(format!("cannot run {}: {error}", program.display())),
            Err(_) => Err(format!("the check took more than {}", DurationText(self.check_timeout))),
        }
    }
}
