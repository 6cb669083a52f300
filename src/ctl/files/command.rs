//! Runs the check or the reload command of a file, with a small environment and a time limit.

use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use quorumd_base::limits;
use quorumd_supervisor::process_group::{ProcessGroup, SEARCH_PATH, Survivors};
use quorumd_support::os::script_fault;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::failure::Failure;

/// Time to read the rest of the output after the program has ended. A child that still runs could
/// keep the pipes open for ever.
const OUTPUT_PATIENCE: Duration = Duration::from_millis(100);
/// In an argument, these characters are replaced by the path of the content.
pub(super) const PLACEHOLDER: &str = "{}";
/// The environment variables with the path of the rendered file, and with that of the content.
pub(super) const FILE_VARIABLE: &str = "QUORUMD_FILE";
pub(super) const CONTENT_VARIABLE: &str = "QUORUMD_CONTENT";

/// Runs the program `argv[0]` and waits until the program ends. The private part of a failure is
/// the end of the output.
///
/// `file` is the rendered file. `content` is the path of the content to check or to load. The
/// command runs in its own process group, which is killed at the time limit or on drop.
pub(super) async fn run(
    argv: &[String],
    time_limit: Duration,
    file: &Path,
    content: &Path,
) -> Result<(), Failure> {
    let path = content.to_string_lossy();
    let mut argv = argv.iter().map(|argument| argument.replace(PLACEHOLDER, &path));
    let program = argv.next().unwrap_or_default();

    let mut command = Command::new(&program);
    command
        .args(argv)
        .env_clear()
        .env("PATH", SEARCH_PATH)
        .env("LANG", "C.UTF-8")
        .env(FILE_VARIABLE, file)
        .env(CONTENT_VARIABLE, content)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut group = ProcessGroup::spawn(&mut command, Survivors::Kept).map_err(|error| {
        let why = script_fault(&program).unwrap_or_else(|| error.to_string());
        format!("{program} cannot be started: {why}")
    })?;

    let mut output = Vec::new();
    let ended = timeout(time_limit, finish(&mut group, &mut output)).await;

    let reason = match ended {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => {
            let fault = script_fault(&program).map(|why| format!("; {why}")).unwrap_or_default();
            format!("{program} ended with {status}{fault}")
        }
        Ok(Err(error)) => format!("{program} cannot be waited for: {error}"),
        Err(_) => format!("{program} was killed after {time_limit:?}"),
    };
    Err(Failure::with_private(reason, one_line(&output)))
}

/// Collects the output until the command has ended.
async fn finish(group: &mut ProcessGroup, output: &mut Vec<u8>) -> std::io::Result<ExitStatus> {
    let mut out = group.leader.stdout.take();
    let mut err = group.leader.stderr.take();
    let mut from_out = [0; 1024];
    let mut from_err = [0; 1024];
    let mut ended: Option<ExitStatus> = None;
    loop {
        let has_out = out.is_some();
        let has_err = err.is_some();
        if let (Some(status), false, false) = (ended, has_out, has_err) {
            return Ok(status);
        }
        tokio::select! {
            status = group.wait(), if ended.is_none() => ended = Some(status?),
            read = read(&mut out, &mut from_out), if has_out => {
                keep(&from_out, read, &mut out, output);
            }
            read = read(&mut err, &mut from_err), if has_err => {
                keep(&from_err, read, &mut err, output);
            }
            () = sleep(OUTPUT_PATIENCE), if ended.is_some() => (out, err) = (None, None),
        }
    }
}

async fn read<R: AsyncReadExt + Unpin>(from: &mut Option<R>, buffer: &mut [u8]) -> usize {
    match from {
        // An unreadable pipe counts as closed.
        Some(from) => from.read(buffer).await.unwrap_or(0),
        None => 0,
    }
}

/// Appends `count` bytes to the output and cuts off its beginning. A count of zero closes the pipe.
fn keep<R>(buffer: &[u8], count: usize, from: &mut Option<R>, output: &mut Vec<u8>) {
    if count == 0 {
        *from = None;
    }
    output.extend_from_slice(&buffer[..count]);
    let over = output.len().saturating_sub(limits::COMMAND_OUTPUT_BYTES_MAX);
    output.drain(..over);
}

/// Puts the output on one line, without control characters.
fn one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines.join("; ").chars().map(|it| if it.is_control() { ' ' } else { it }).collect()
}
