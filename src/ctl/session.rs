//! What all commands share: the client, the format of the output, and common arguments.

use std::time::Duration;

use clap::Args;
use quorumd_client::{Client, DurationText, IdempotencyKey, WriteOptions};
use quorumd_supervisor::OwnProgram;

use super::output::Output;

/// The client and the options that all commands use.
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) output: Output,
    pub(crate) own: OwnProgram,
}

/// The options of all commands that write.
#[derive(Args, Clone, Debug)]
pub(crate) struct WriteArgs {
    /// Idempotency key, which makes the write safe to retry: it is applied only once
    #[arg(long, value_name = "KEY", value_parser = idempotency_key)]
    idempotency_key: Option<IdempotencyKey>,
    /// How long to retry the write until its outcome is known [default: do not retry]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    retry_for: Option<Duration>,
    /// Time limit for each attempt [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
}

impl WriteArgs {
    pub(crate) fn options(&self) -> WriteOptions {
        WriteOptions {
            idempotency_key: self.idempotency_key.clone(),
            retry_for: self.retry_for,
            timeout: self.timeout,
        }
    }
}

/// Parses a duration as in the API, such as `1m30s`, or a number of seconds, such as `30` or `0.5`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = [whole, fraction].concat();
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let text = if is_number { &format!("{whole}{fraction:0<3.3}ms") } else { text };
    DurationText::parse(text).map(|duration| duration.0)
}

fn idempotency_key(text: &str) -> Result<IdempotencyKey, String> {
    IdempotencyKey::new(text).map_err(|error| error.to_string())
}
