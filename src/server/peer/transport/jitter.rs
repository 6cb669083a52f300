//! Random waits, so that nodes that lost each other at the same time do not dial at the same time.

use std::time::Duration;

use quorumd_base::{Rng, Span};

/// Returns a random duration from `least` to `most`.
pub(crate) fn between(rng: &mut Rng, least: Duration, most: Duration) -> Duration {
    let micros = |duration| Span::from_duration(duration).as_micros();
    Duration::from_micros(rng.between(micros(least), micros(most)))
}

/// Returns a random duration from half of `most` to `most`.
pub(crate) fn upper_half(rng: &mut Rng, most: Duration) -> Duration {
    between(rng, most / 2, most)
}

#[cfg(test)]
mod tests {
    use quorumd_support::os::Backoff;

    use super::{Duration, Rng, upper_half};

    #[test]
    fn waits_double_and_are_bounded() {
        let (millis, mut rng) = (Duration::from_millis, Rng::new(1));
        let mut pauses = Backoff::new(millis(20), millis(1_000));
        for most in [20, 40, 80, 160, 320, 640, 1_000, 1_000].map(millis) {
            assert_eq!(pauses.pause(), most);
            assert!((most / 2..=most).contains(&upper_half(&mut rng, most)));
        }
    }
}
