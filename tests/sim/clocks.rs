//! Simulates the clocks of one host: a hardware clock with its own offset and rate, the clocks
//! that NTP slews, and a wall clock that may be wrong.

use std::time::Duration;

use quorumd_base::{Instant, KernelClocks, Rng, Span, WallMillis};
use quorumd_client::BootInstant;
use quorumd_engine::replica::{Moment, Now};

/// Largest error of a clock's rate, in parts per million, fast or slow. A lease deadline is
/// shortened by a sixteenth to allow for the difference of two clocks. Real clocks have a hundredth
/// of this error.
pub const DRIFT_PPM_MAX: u64 = 20_000;

/// The most by which the kernel lets NTP slew a clock.
const SLEW_PPM_MAX: i128 = 100_000;

const MILLION: i128 = 1_000_000;

#[derive(Clone, Debug)]
pub struct Clock {
    offset: i128,
    rate_ppm: i128,
    slew_ppm: i128,
    wall_skew_ms: i64,
    /// If set, the wall clock has this error instead of its skew.
    fixed_error_ms: Option<i64>,
    /// The time during which all hosts were off. It does not count as true time.
    off_ms: u64,
}

impl Clock {
    /// Creates clocks that run at a random rate.
    pub fn new(drift_ppm_max: u64, rng: &mut Rng) -> Self {
        let rate = i128::from(rng.between(0, 2 * drift_ppm_max)) - i128::from(drift_ppm_max);
        let (rate_ppm, slew_ppm) = (MILLION + rate, (rate.rem_euclid(3) - 1) * SLEW_PPM_MAX);
        let mut clock = Self {
            offset: 0,
            rate_ppm,
            slew_ppm,
            wall_skew_ms: 0,
            fixed_error_ms: None,
            off_ms: 0,
        };
        clock.reboot(rng);
        clock
    }

    /// Restarts the host: its monotonic clock gets a new offset and its wall clock a new error.
    pub fn reboot(&mut self, rng: &mut Rng) {
        self.offset = i128::from(rng.below(1_000_000_000)) + 3_600 * MILLION;
        self.wall_skew_ms = rng.below(4_000) as i64 - 2_000;
    }

    /// Moves the wall clock by up to 20 seconds, or by ten years until the next call.
    pub fn step_wall(&mut self, rng: &mut Rng) {
        const TEN_YEARS_MS: i64 = 10 * 365 * 24 * 3_600 * 1_000;
        if self.wall_skew_ms.abs() > TEN_YEARS_MS / 2 {
            self.wall_skew_ms = 0;
        } else if rng.chance(1, 4) {
            self.wall_skew_ms = if rng.chance(1, 2) { TEN_YEARS_MS } else { -TEN_YEARS_MS };
            return;
        }
        self.wall_skew_ms += rng.below(40_000) as i64 - 20_000;
    }

    /// Lets the clock of clients run at the rate of the hardware. It jumps, so call this early.
    pub fn stop_slewing(&mut self) {
        self.slew_ppm = 0;
    }

    /// Lets ten hours pass while the host is off.
    pub fn pass_night(&mut self) {
        self.pass(10 * 3_600 * 1_000);
    }

    /// Lets this many milliseconds pass while the host is off.
    pub fn pass(&mut self, millis: u64) {
        self.off_ms += millis;
    }

    /// Keeps the wall clock this far ahead of the true time, whatever the faults do to it.
    pub fn fix_wall_error(&mut self, millis: i64) {
        self.fixed_error_ms = Some(millis);
    }

    /// Returns what the host's clocks show at a true time.
    pub fn now(&self, truth: u64) -> Now {
        let skew_ms = self.fixed_error_ms.unwrap_or(self.wall_skew_ms);
        let wall = 1_800_000_000_000 + (truth / 1_000 + self.off_ms) as i64 + skew_ms;
        Now { instant: self.instant(truth), wall: WallMillis(wall as u64) }
    }

    /// Returns the monotonic clock at a true time. The result is at most the largest instant, which
    /// means "never" in deadlines.
    pub fn instant(&self, truth: u64) -> Instant {
        let at = |rate_ppm: i128| {
            let micros = self.offset + i128::from(truth) * rate_ppm / MILLION;
            Span::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
        };
        let (raw, slewed) = (at(self.rate_ppm), at(self.rate_ppm + self.slew_ppm));
        let clocks = KernelClocks { raw, monotonic: slewed, boottime: slewed };
        clocks.instant(clocks.suspended())
    }

    /// Returns both clocks by which a daemon measures a timed lock.
    pub fn moment(&self, truth: u64) -> Moment {
        let slewed = Instant::ZERO + Span::from_duration(self.boottime(truth).since_boot());
        Moment { instant: self.instant(truth), slewed }
    }

    /// Returns the true time at which both clocks have counted `span` from a true time.
    pub fn truth_on_slower(&self, from: u64, span: Span) -> u64 {
        let slewed = self.truth_of_boottime(self.boottime(from) + span.as_duration());
        slewed.max(self.truth(self.instant(from) + span))
    }

    /// Returns the clock of clients at a true time. NTP slews it.
    pub fn boottime(&self, truth: u64) -> BootInstant {
        let micros = self.offset + i128::from(truth) * (self.rate_ppm + self.slew_ppm) / MILLION;
        BootInstant::from_since_boot(Duration::from_micros(micros as u64))
    }

    /// Returns the true time just after the clock of clients has reached `instant`.
    pub fn truth_of_boottime(&self, instant: BootInstant) -> u64 {
        let local = instant.since_boot().as_micros() as i128 + 1 - self.offset;
        u64::try_from(local * MILLION / (self.rate_ppm + self.slew_ppm) + 1).unwrap_or(0)
    }

    /// Returns the first true time at which the monotonic clock shows `instant`.
    pub fn truth(&self, instant: Instant) -> u64 {
        let local = i128::from(instant.as_micros()) - self.offset;
        let rate_ppm = i128::from(self.instant(MILLION as u64).as_micros()) - self.offset;
        let mut truth = u64::try_from((local * MILLION / rate_ppm).max(0)).unwrap_or(u64::MAX);
        while truth > 0 && self.instant(truth - 1) >= instant {
            truth -= 1;
        }
        while truth < u64::MAX && self.instant(truth) < instant {
            truth += 1;
        }
        truth
    }
}

#[test]
fn a_deadline_that_never_comes_has_a_true_time_on_every_clock() {
    // On a fast clock, "never" wrapped around, and the search for its true time did not end.
    let mut rng = Rng::new(1);
    let never = Instant::from_micros(u64::MAX);
    for _ in 0..100 {
        let clock = Clock::new(DRIFT_PPM_MAX, &mut rng);
        assert!(clock.truth(never) > u64::MAX / 2);
        let truth = clock.truth(clock.instant(5_000_000));
        assert!(truth.abs_diff(5_000_000) <= 1, "{truth}");
    }
}
