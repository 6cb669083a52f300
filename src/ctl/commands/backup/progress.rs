//! Shows on standard error what long work is doing, and for how long it has run.

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorumd_base::lock;

/// Time between two updates of the line on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two lines in a log. Work that ends earlier prints nothing.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Goes to the start of the line on a terminal, and empties it.
const CLEAR_LINE: &str = "\r\x1b[K";

/// The progress of some work. Dropping it clears its line for a result or an error.
pub(super) struct Progress {
    text: Arc<Mutex<String>>,
    /// The thread prints until the sender is dropped. A task would not while the work waits for a
    /// disk or a pipe.
    printer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Progress {
    pub(super) fn start(text: &str) -> Self {
        let text = Arc::new(Mutex::new(text.to_owned()));
        let ((running, ended), shared) = (mpsc::channel(), text.clone());
        let thread = thread::Builder::new().spawn(move || {
            // If standard error is closed, nobody needs the progress.
            let _ = print(&shared, &ended);
        });
        Self { text, printer: thread.ok().map(|thread| (running, thread)) }
    }

    pub(super) fn set(&self, text: impl Into<String>) {
        *lock(&self.text) = text.into();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.printer.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

fn print(text: &Mutex<String>, ended: &mpsc::Receiver<()>) -> io::Result<()> {
    let begun = Instant::now();
    let mut out = io::stderr();
    let (interval, before, after, last) = match out.is_terminal() {
        true => (TERMINAL_INTERVAL, CLEAR_LINE, "", CLEAR_LINE),
        false => (LOG_INTERVAL, "quorumctl: ", "\n", ""),
    };
    while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let text = lock(text).clone();
        let seconds = begun.elapsed().as_secs();
        out.write_all(format!("{before}{text} ({seconds} s){after}").as_bytes())?;
    }
    out.write_all(last.as_bytes())
}
