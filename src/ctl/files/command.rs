//! Runs the check or the reload command of a file, with a small environment and a time limit.

use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use quorumd_supervisor::process_group::{ProcessGroup, SEARCH_PATH, Survivors};
use quorumd_support::os::script_fault;
use tokio::process::Command;
use tokio::time::timeout;

use super::command_output::Output;
use super::failure::Failure;

/// Time to read the rest of the output after the program has ended. A child that still runs could
/// keep the pipe open for ever.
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

    let cannot_start = |error: std::io::Error| {
        let why = script_fault(&program).unwrap_or_else(|| error.to_string());
        format!("{program} cannot be started: {why}")
    };
    let (mut output, pipe) = Output::new().map_err(cannot_start)?;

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
        .stdout(pipe.try_clone().map_err(cannot_start)?)
        .stderr(pipe);
    let spawned = ProcessGroup::spawn(&mut command, Survivors::Kept);
    // The pipe does not end while this process has its writing end.
    drop(command);
    let mut group = spawned.map_err(cannot_start)?;

    let ended = timeout(time_limit, finish(&mut group, &mut output)).await;
    if ended.is_ok() {
        let _ = timeout(OUTPUT_PATIENCE, output.collect()).await;
    }

    let reason = match ended {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => {
            let fault = script_fault(&program).map(|why| format!("; {why}")).unwrap_or_default();
            format!("{program} ended with {status}{fault}")
        }
        Ok(Err(error)) => format!("{program} cannot be waited for: {error}"),
        Err(_) => format!("{program} was killed after {time_limit:?}"),
    };
    Err(Failure::with_private(reason, output.one_line()))
}

/// Collects the output until the command has ended.
async fn finish(group: &mut ProcessGroup, output: &mut Output) -> std::io::Result<ExitStatus> {
    tokio::select! {
        status = group.wait() => status,
        () = output.collect() => group.wait().await,
    }
}
