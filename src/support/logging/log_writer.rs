//! Writes log lines from a thread of its own, so that a stalled journal or file stops no renewal.
//!
//! The thread that logs normally waits for its line, which a crash then cannot lose. Once a line is
//! late, nobody waits until the writer has caught up.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Lines that wait for the thread. More are dropped, and counted in a later line.
const LINES_MAX: usize = 1_024;
/// Longest wait for one line. The replica thread logs too, so this is below any election timeout.
const LINE_WITHIN: Duration = Duration::from_millis(50);
/// Longest wait for the last lines at the end of the process.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

pub(super) static LOG_WRITER: LazyLock<LogWriter> = LazyLock::new(LogWriter::start);

/// Writes one line to its destination.
type Job = Box<dyn FnOnce() + Send>;

pub(super) struct LogWriter {
    jobs: SyncSender<Job>,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    is_late: AtomicBool,
    dropped: AtomicU64,
}

impl LogWriter {
    fn start() -> Self {
        let (jobs, queue) = sync_channel(LINES_MAX);
        let writer = Self { jobs, backlog: Arc::default() };

        let backlog = Arc::clone(&writer.backlog);
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || run(&queue, &backlog))
            .expect("a thread can be started unless the system is out of resources");
        writer
    }

    pub(super) fn write(&self, job: impl FnOnce() + Send + 'static) {
        let is_late = self.backlog.is_late.load(Ordering::Relaxed);
        self.write_within(if is_late { Duration::ZERO } else { LINE_WITHIN }, job);
    }

    fn write_within(&self, limit: Duration, job: impl FnOnce() + Send + 'static) {
        let (done, written) = sync_channel(1);
        let job = Box::new(move || {
            job();
            // The thread that logs may no longer wait.
            let _ = done.send(());
        });

        if self.jobs.try_send(job).is_err() {
            self.backlog.dropped.fetch_add(1, Ordering::Relaxed);
        } else if !limit.is_zero() && written.recv_timeout(limit).is_err() {
            self.backlog.is_late.store(true, Ordering::Relaxed);
        }
    }
}

fn run(queue: &Receiver<Job>, backlog: &Backlog) {
    while let Ok(first) = queue.recv() {
        first();
        queue.try_iter().for_each(|job| job());

        let lines = backlog.dropped.swap(0, Ordering::Relaxed);
        if lines > 0 {
            tracing::warn!(
                target: "quorumd::server::telemetry::log_writer",
                lines,
                "log lines were dropped, because the log did not accept them"
            );
        }
        backlog.is_late.store(false, Ordering::Relaxed);
    }
}

/// Waits briefly for the lines that are not written yet.
pub fn flush_log() {
    LOG_WRITER.write_within(FLUSH_WITHIN, || {});
}

/// Standard error, behind the log writer. Each write is one line.
pub(super) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = bytes.to_vec();
        // There is no other place to report that the log has failed.
        LOG_WRITER.write(move || drop(io::stderr().write_all(&line)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_stalled_log_blocks_nobody_and_keeps_the_first_lines_in_order() {
        let writer = LogWriter::start();
        let (stall, stalled) = sync_channel(0);
        writer.write(move || stalled.iter().for_each(|()| {}));
        stall.send(()).unwrap();

        let (log, lines) = channel();
        for number in 0..LINES_MAX + 7 {
            let log = log.clone();
            writer.write(move || log.send(number).unwrap());
        }
        assert_eq!(writer.backlog.dropped.load(Ordering::Relaxed), 7);

        drop((stall, log));
        assert!(lines.iter().eq(0..LINES_MAX));
    }
}
