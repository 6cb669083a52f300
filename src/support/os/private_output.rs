//! Keeps other users from reading a secret that was redirected to a file.

use std::io;

use rustix::fs::{FileType, Mode, fchmod, fstat};

/// Gives standard output mode 0600 if it is an empty, world-readable file, as after `>FILE`.
///
/// Call this before printing anything, because standard error may go to the same file. A file with
/// other content, such as a log, has readers that need its mode, so it is refused.
pub fn make_stdout_private() -> io::Result<()> {
    let status = fstat(io::stdout())?;
    let is_public = FileType::from_raw_mode(status.st_mode) == FileType::RegularFile
        && Mode::from_raw_mode(status.st_mode).contains(Mode::ROTH);
    if !is_public {
        return Ok(());
    }
    if status.st_size > 0 {
        return Err(io::Error::other(
            "this would append a secret to a file that all users can read: run `chmod o-r` on the \
             file, or `umask 077` before you create it",
        ));
    }

    fchmod(io::stdout(), Mode::RUSR | Mode::WUSR).map_err(|error| {
        io::Error::other(format!(
            "the output file is world-readable, and its mode cannot be changed: {error}; remove \
             the file, run `umask 077`, and try again"
        ))
    })
}
