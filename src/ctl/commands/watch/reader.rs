//! Ends a command that prints events when the pipe that it writes to has lost its reader.
//!
//! The next write would show that too, but there may never be another event.

use std::future::pending;
use std::io;
use std::os::fd::AsFd as _;

use quorumd_supervisor::exit::Failure;
use quorumd_support::os::watch_readable;
use rustix::fs::{FileType, fstat};
use tokio::io::Interest;

/// Runs `command`, and fails as a write would when nobody reads standard output any more.
pub(crate) async fn while_output_is_read(
    command: impl Future<Output = Result<u8, Failure>>,
) -> Result<u8, Failure> {
    tokio::select! {
        biased;
        result = command => result,
        Ok(()) = until_reader_has_left() => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
    }
}

async fn until_reader_has_left() -> io::Result<()> {
    let output = io::stdout().as_fd().try_clone_to_owned()?;
    if FileType::from_raw_mode(fstat(&output)?.st_mode) != FileType::Fifo {
        return pending().await;
    }
    // epoll(7) reports an error for the write end of a pipe without readers, whatever the interest.
    watch_readable(output)?.ready(Interest::ERROR).await.map(drop)
}
