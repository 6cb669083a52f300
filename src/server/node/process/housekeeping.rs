//! Lets the daemon's periodic tasks wake up together.
//!
//! With a timer of its own, each of a dozen tasks would wake an idle daemon at another time.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// The time between two ticks.
const TICK: Duration = Duration::from_secs(2);
static FIRST_TICK: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the last tick within `pause`. A pause shorter than a tick is kept exactly.
pub(crate) fn sleep_at_most(pause: Duration) -> Sleep {
    let first_tick = *FIRST_TICK;
    sleep_until(first_tick + wake_up_time(first_tick.elapsed(), pause))
}

/// Both `now` and the result count from the first tick.
fn wake_up_time(now: Duration, pause: Duration) -> Duration {
    let end = now + pause;
    if pause < TICK {
        return end;
    }
    Duration::from_secs(end.as_secs() - end.as_secs() % TICK.as_secs())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    #[test]
    fn long_pauses_end_at_a_tick_and_never_late() {
        let wakes_at = |now, pause| {
            let [now, pause] = [now, pause].map(Duration::from_millis);
            super::wake_up_time(now, pause).as_millis()
        };
        assert_eq!(wakes_at(4_002, 2_000), 6_000);
        assert_eq!(wakes_at(5_700, 2_000), 6_000);
        assert_eq!(wakes_at(4_002, 5_000), 8_000);
        assert_eq!(wakes_at(4_002, 300), 4_302);
    }
}
