//! Collects the output of a command, and keeps its pipe open for the processes that it leaves.
//!
//! A server that a reload command starts in the background inherits the pipe, and would die of
//! SIGPIPE once nobody reads it. The server may outlive `quorumctl files`, as with `--once`, so the
//! last reader is a process of its own. A file in place of the pipe would grow without a limit.

use std::io::{self, PipeReader, PipeWriter};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::thread;

use quorumd_base::{limits, log};
use quorumd_supervisor::process_group::SEARCH_PATH;
use rustix::io::ioctl_fionbio;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// The reading end of a command's output. Dropping this discards all further output.
pub(super) struct Output {
    receiver: Receiver,
    /// Another descriptor of the same end. `None` after all writers have closed theirs.
    spare: Option<PipeReader>,
    /// The last bytes that were read.
    end: Vec<u8>,
}

impl Output {
    /// Creates the pipe. Also returns its writing end.
    pub(super) fn new() -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let receiver = Receiver::from_owned_fd(reader.try_clone()?.into())?;
        Ok((Self { receiver, spare: Some(reader), end: Vec::new() }, writer))
    }

    /// Reads until all writers have closed the pipe. This is safe to cancel.
    pub(super) async fn collect(&mut self) {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = self.receiver.read(&mut buffer).await {
            self.end.extend_from_slice(&buffer[..count]);
            self.end.drain(..self.end.len().saturating_sub(limits::COMMAND_OUTPUT_BYTES_MAX));
        }
        self.spare = None;
    }

    /// Returns the end of the output on one line, without control characters.
    pub(super) fn one_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.end);
        let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        lines.join("; ").chars().map(|it| if it.is_control() { ' ' } else { it }).collect()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.spare.take().map(discard) {
            log::warn!("cannot keep the output of a background process open: {error}");
        }
    }
}

/// Lets `cat` read the pipe until its last writer has ended.
fn discard(mut pipe: PipeReader) -> io::Result<()> {
    ioctl_fionbio(&pipe, false)?;
    let cat = Command::new("cat")
        .env_clear()
        .env("PATH", SEARCH_PATH)
        .current_dir("/")
        .stdin(pipe.try_clone()?)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // Ctrl-C must not reach it, because it does not reach the server.
        .process_group(0)
        .spawn();

    let read_to_end = move || {
        let _ = cat.and_then(|mut cat| cat.wait());
        // A container image may have no `cat`.
        let _ = io::copy(&mut pipe, &mut io::sink());
    };
    thread::Builder::new().spawn(read_to_end).map(drop)
}
