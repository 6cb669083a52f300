//! Writes messages to standard error from a thread of its own.
//!
//! A stopped terminal (Ctrl-S) or a full pipe blocks the writer. A command must be stopped in time
//! all the same, so a thread writes, and lines are dropped while it is blocked.

use std::io::Write as _;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use quorumd_support::logging::journal_reads_stderr;

/// Lines that wait for the thread. More are dropped.
const LINES_MAX: usize = 64;
/// How long to wait for the last lines at the end.
const FLUSH_WITHIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Reporter {
    lines: Option<SyncSender<String>>,
    finished: Receiver<()>,
    has_journal: bool,
}

impl Reporter {
    pub fn start() -> Self {
        let (lines, inbox) = sync_channel::<String>(LINES_MAX);
        let (done, finished) = sync_channel(1);
        // The thread ends when `lines` is dropped.
        std::thread::spawn(move || {
            // If standard error is closed, there is nowhere to report it.
            inbox.iter().for_each(|line| drop(std::io::stderr().lock().write_all(line.as_bytes())));
            let _ = done.send(());
        });
        Self { lines: Some(lines), finished, has_journal: journal_reads_stderr() }
    }

    /// Writes a line, unless too many wait.
    pub fn print_note(&self, line: &str) {
        self.send("", line);
    }

    /// Does the same, and marks the line for `journalctl -p warning` (sd-daemon(3)).
    pub(crate) fn print_warning(&self, line: &str) {
        self.send(if self.has_journal { "<4>" } else { "" }, line);
    }

    /// Adds a warning to the journal about an event that other lines already tell a terminal.
    pub(crate) fn warn_journal(&self, line: &str) {
        if self.has_journal {
            self.print_warning(line);
        }
    }

    fn send(&self, priority: &str, line: &str) {
        if let Some(lines) = &self.lines {
            let _ = lines.try_send(format!("{priority}quorumctl: {line}\n"));
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.lines = None;
        let _ = self.finished.recv_timeout(FLUSH_WITHIN);
    }
}
