//! Logs the output of a failing health check, without repeating it at each run.

use std::time::{Duration, Instant};

use crate::reporter::Reporter;

/// Output that differs at each run is logged only this often.
const NEW_OUTPUT_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct CheckLog {
    /// Starts with the first line.
    reporter: Option<Reporter>,
    /// The last line since the check has passed, and its time.
    last: Option<(String, Instant)>,
}

impl CheckLog {
    pub(super) fn passed(&mut self) {
        self.last = None;
    }

    pub(super) fn failed(&mut self, line: String) {
        let is_due =
            |(last, at): &(String, Instant)| *last != line && at.elapsed() >= NEW_OUTPUT_EVERY;
        if self.last.as_ref().is_none_or(is_due) {
            self.reporter.get_or_insert_with(Reporter::start).print_warning(&line);
            self.last = Some((line, Instant::now()));
        }
    }
}
