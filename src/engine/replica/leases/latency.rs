//! Measures how long the leader takes to confirm the keepalives of this node.

use std::collections::VecDeque;

use quorumd_base::{Instant, Span};

const SAMPLES_MIN: usize = 5;
const SAMPLES_MAX: usize = 15;
const SAMPLE_AGE_MAX: Span = Span::from_secs(120);

/// When the last keepalives were sent, and how long each took.
#[derive(Debug, Default)]
pub(crate) struct RenewalLatency(VecDeque<(Instant, Span)>);

impl RenewalLatency {
    /// Records a keepalive whose response has just arrived.
    pub(crate) fn record(&mut self, sent: Instant, now: Instant) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((sent, now.since(sent)));
    }

    /// Returns the median, or `None` if there were too few keepalives lately.
    pub(crate) fn median(&self, now: Instant) -> Option<Span> {
        let recent = self.0.iter().filter(|&&(sent, _)| now.since(sent) < SAMPLE_AGE_MAX);
        let mut times: Vec<Span> = recent.map(|&(_, took)| took).collect();
        times.sort_unstable();
        (times.len() >= SAMPLES_MIN).then(|| times[times.len() / 2])
    }
}
