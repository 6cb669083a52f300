//! Notices when the wall clock is stepped, which expires certificates just as an outage does.

use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use quorumd_base::lock;

/// Certificates are backdated by this much, so a smaller correction does not matter.
const JUMP_MIN: Duration = Duration::from_hours(1);

/// What both clocks showed at the daemon's start, or after the last jump.
pub(super) struct ClockJumps(Mutex<(Instant, SystemTime)>);

impl ClockJumps {
    pub(super) fn new() -> Self {
        Self(Mutex::new((Instant::now(), SystemTime::now())))
    }

    /// Returns the time since the start or the last jump. A jump counts from the first call after
    /// it, so this must be called regularly.
    pub(super) fn observe(&self, now: Instant, wall: SystemTime) -> Duration {
        let mut base = lock(&self.0);
        let expected = base.1 + now.duration_since(base.0);
        let error = wall.duration_since(expected).unwrap_or_else(|behind| behind.duration());
        if error > JUMP_MIN {
            *base = (now, wall);
        }
        now.duration_since(base.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_in_either_direction_counts_like_a_start() {
        let day = Duration::from_hours(24);
        let (start, wall) = (Instant::now(), SystemTime::now());
        let steps = ClockJumps(Mutex::new((start, wall)));

        for (passed, shown, steady) in [(5, 5, 5), (6, 400, 0), (8, 402, 2), (9, 9, 0)] {
            assert_eq!(steps.observe(start + day * passed, wall + day * shown), day * steady);
        }
    }
}
