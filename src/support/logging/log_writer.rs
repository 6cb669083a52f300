//! Writes log lines from a thread of its own, so that a stalled journal or file stops no renewal.
//!
//! The thread that logs normally waits for its line, which a crash then cannot lose. Once a line is
//! late, nobody waits until the writer has caught up. Nor does anybody wait while writes are slow
//! again and again, or a slow disk would delay the requests with every line.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use quorumd_base::lock;

/// Lines that wait for the thread. More are dropped, and counted in a later line.
const LINES_MAX: usize = 1_024;
/// Longest wait for one line. The replica thread logs too, so this is below any election timeout.
const LINE_WITHIN: Duration = Duration::from_millis(50);
/// A write that takes this long has waited for a disk or a reader.
const SLOW_WRITE: Duration = Duration::from_millis(10);
/// Each slow write counts against the log for this long.
const SLOW_WRITE_COST: Duration = Duration::from_secs(2);
/// While more than this is left to count, nobody waits. A single slow write is ordinary.
const COST_MAX: Duration = Duration::from_secs(6);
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
    /// Until when slow writes count against the log.
    counts_until: Mutex<Option<Instant>>,
}

impl Backlog {
    fn is_slow(&self, now: Instant) -> bool {
        self.is_late.load(Ordering::Relaxed)
            || lock(&self.counts_until).is_some_and(|until| until > now + COST_MAX)
    }

    fn note_slow_write(&self, now: Instant) {
        let mut until = lock(&self.counts_until);
        let later = until.unwrap_or(now).max(now) + SLOW_WRITE_COST;
        *until = Some(later.min(now + 2 * COST_MAX));
    }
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
        let is_slow = self.backlog.is_slow(Instant::now());
        self.write_within(if is_slow { Duration::ZERO } else { LINE_WITHIN }, job);
    }

    /// Waits briefly for the lines that are not written yet.
    pub(super) fn flush(&self) {
        self.write_within(FLUSH_WITHIN, || {});
    }

    fn write_within(&self, limit: Duration, job: impl FnOnce() + Send + 'static) {
        let (done, written) = sync_channel(1);
        let backlog = Arc::clone(&self.backlog);
        let job = Box::new(move || {
            let began = Instant::now();
            job();
            if began.elapsed() >= SLOW_WRITE {
                backlog.note_slow_write(Instant::now());
            }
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

    #[test]
    fn nobody_waits_for_a_log_that_is_often_slow_until_it_has_recovered() {
        let (backlog, now) = (Backlog::default(), Instant::now());
        backlog.note_slow_write(now);
        assert!(!backlog.is_slow(now));

        (0..1_000).for_each(|_| backlog.note_slow_write(now));
        assert!(backlog.is_slow(now));
        assert!(!backlog.is_slow(now + COST_MAX));
    }
}
