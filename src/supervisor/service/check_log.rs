//! Logs the output of a failing health check, without repeating it at each run.

use std::time::{Duration, Instant};

use crate::reporter::Reporter;

/// Output that differs at each run is logged this many times at once, and then only at intervals.
const PROMPT_LINES_MAX: u64 = 20;
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct CheckLog {
    /// Starts with the first line.
    reporter: Option<Reporter>,
    /// The last line since the check has passed, and its time.
    last: Option<(String, Instant)>,
    /// The number of lines since the check has passed.
    count: u64,
}

impl CheckLog {
    pub(super) fn passed(&mut self) {
        self.last = None;
        self.count = 0;
    }

    pub(super) fn failed(&mut self, line: String) {
        let is_due = self.last.as_ref().is_none_or(|(last, at)| {
            *last != line && (self.count < PROMPT_LINES_MAX || at.elapsed() >= INTERVAL)
        });
        if is_due {
            self.reporter.get_or_insert_with(Reporter::start).print_warning(&line);
            self.last = Some((line, Instant::now()));
            self.count += 1;
        }
    }
}
