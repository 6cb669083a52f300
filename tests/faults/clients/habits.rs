//! Draws the habits of callers: how often they call, for how long, and how they leave.

use std::thread::sleep;
use std::time::Duration;

use quorumd::base::Rng;

use super::Client;
use crate::nemesis::choose;
use crate::support::http::{request, send};

/// How a caller behaves for one turn.
#[derive(Clone, Copy)]
pub struct Habits {
    /// The pause between two requests.
    pub period: Duration,
    /// The parameter `wait` with its `&`, or nothing.
    pub wait: &'static str,
    /// The caller sends no `DELETE` at the end.
    pub leaves_silently: bool,
}

impl Habits {
    /// Long periods are rare, because each takes up much of a run.
    pub fn random(rng: &mut Rng) -> Self {
        let longest = match rng.below(20) {
            0 => 180_000,
            1..=3 => 20_000,
            _ => choose(rng, &[10, 100, 1_000, 4_000]),
        };
        Self {
            period: Duration::from_millis(rng.between(10, longest + 1)),
            wait: choose(rng, &["", "", "&wait=200ms", "&wait=3s", "&wait=10s"]),
            leaves_silently: rng.chance(1, 4),
        }
    }
}

impl Client {
    /// Returns the milliseconds of `for`. Most are short, so that short ones follow a long one.
    pub(super) fn choose_length(&mut self) -> u64 {
        let longest = if self.rng.chance(1, 6) { 6_000 } else { 1_000 };
        self.rng.between(100, longest)
    }

    /// Sometimes does nothing for longer than most leases last. The caller then just continues.
    pub(super) fn freeze_sometimes(&mut self) {
        if self.rng.chance(1, 12) {
            self.pause(6_000);
        }
    }

    /// Sends a request, and closes the connection without reading the response.
    pub(super) fn abandon(&mut self, line: &str, headers: &[(&str, &str)]) {
        let _connection = send(&self.socket, &request(line, headers, b""));
        sleep(Duration::from_millis(choose(&mut self.rng, &[0, 5, 50, 1_000])));
    }
}
