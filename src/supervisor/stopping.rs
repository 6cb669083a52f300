//! When the work under a lock or an election gets SIGTERM, and when SIGKILL.
//!
//! These rules only compare times. `keep.rs` acts on them.
//!
//! The daemon guarantees that nobody else can hold before `valid_until`. It adds a margin of a
//! sixteenth of the time to live, at least 50 ms, before another caller can really hold. The client
//! adds about as much for a clock that NTP slows down. The lease is confirmed several times within
//! its time to live, so `valid_until` normally lies more than half of it ahead. Without
//! confirmations, the work gets:
//!
//! - SIGKILL a twentieth of the time to live before `valid_until`, repeated until nothing is left.
//!   For 10 s: 0.5 s before it, so that 1.125 s remain with the margin.
//! - SIGTERM its [`StopTime`] before that. For a command and 10 s: 2 s.
//!
//! Neither needs the daemon or the network. If somebody revokes the lease or releases the place,
//! another caller can hold at once. Then SIGTERM is sent immediately, and SIGKILL half a margin
//! later.

use std::time::Duration;

use crate::client::BootInstant;

/// Pause between two rounds of killing. Each round also finds the processes that were forked during
/// the round before.
pub(super) const KILL_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// The time to live of a command that is a service: the shortest one that leaves it two seconds
/// after SIGTERM, and lets it run on while the cluster elects a leader or a daemon is restarted.
pub(super) const COMMAND_TTL: Duration = Duration::from_secs(6);
const COMMAND_STOP_TIME: Duration = Duration::from_secs(2);
/// The same for units, which get three seconds. They get a longer lease if they ask for more.
pub(super) const UNITS_TTL_MIN: Duration = Duration::from_secs(8);
const UNITS_TTL_MAX: Duration = Duration::from_secs(15);
const UNITS_STOP_TIME: Duration = Duration::from_secs(3);

/// Returns the time to live of units that want this much time to stop, in whole seconds.
pub(super) fn units_ttl(wanted: Duration) -> Duration {
    let ttl = wanted.saturating_mul(2).clamp(UNITS_TTL_MIN, UNITS_TTL_MAX);
    Duration::from_secs(ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0))
}

/// The next signal to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// SIGKILL to all processes that are left.
    Kill,
    /// The same, after the first time.
    KillAgain,
    /// SIGTERM to all processes.
    Terminate,
}

/// How long work may take between SIGTERM and SIGKILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopTime {
    /// An address is removed at once.
    Address,
    /// A fifth of the time to live, and at least two seconds from [`COMMAND_TTL`] on. No
    /// confirmation prolongs it, because a command may ignore SIGTERM.
    Command,
    /// The time that units ask for, from a fifth to half of the time to live, and at least three
    /// seconds from [`UNITS_TTL_MIN`] on. If the lease is confirmed again they get more, because
    /// systemd has its own limit.
    Units(Duration),
}

impl StopTime {
    /// Returns the time that the work gets if the lease is not confirmed again.
    pub(super) fn within(self, ttl: Duration) -> Duration {
        // What a lease is shorter than the default is taken from the time to stop.
        let least = |time: Duration, default: Duration| {
            time.saturating_sub(default.saturating_sub(ttl)).max(ttl / 5)
        };
        match self {
            Self::Address => ttl / 20,
            Self::Command => least(COMMAND_STOP_TIME, COMMAND_TTL),
            Self::Units(wanted) => wanted.clamp(least(UNITS_STOP_TIME, UNITS_TTL_MIN), ttl / 2),
        }
    }
}

/// The state of stopping the work under one hold. Once it has begun, no confirmation ends it.
#[derive(Debug)]
pub(super) struct Stopping {
    ttl: Duration,
    valid_until: BootInstant,
    stop_time: StopTime,
    /// A time for SIGKILL that no confirmation moves.
    kill_by: Option<BootInstant>,
    stage: Stage,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Running,
    Terminated,
    Killing,
}

impl Stopping {
    /// `ttl`: the time to live of the lease.
    pub(super) fn new(ttl: Duration, valid_until: BootInstant, stop_time: StopTime) -> Self {
        Self { ttl, valid_until, stop_time, kill_by: None, stage: Stage::Running }
    }

    pub(super) fn set_stop_time(&mut self, stop_time: StopTime) {
        self.stop_time = stop_time;
    }

    /// Notes a confirmation of the lease. An earlier time than before changes nothing, because the
    /// guarantee until the later time still holds.
    pub(super) fn confirm(&mut self, valid_until: BootInstant) {
        self.valid_until = self.valid_until.max(valid_until);
    }

    /// Notes that the daemon reported the loss of the hold.
    pub(super) fn lose(&mut self, now: BootInstant) {
        self.kill_by = Some(self.kill_at().min(now + self.margin() / 2));
    }

    pub(super) fn has_begun(&self) -> bool {
        self.stage != Stage::Running
    }

    /// Returns true if the work must stop, because the hold is lost or about to end.
    pub(super) fn is_due(&self, now: BootInstant) -> bool {
        self.has_begun() || now >= self.terminate_at()
    }

    /// Returns the signal that is due at `now`.
    pub(super) fn step(&mut self, now: BootInstant) -> Option<Step> {
        match self.stage {
            Stage::Running if self.is_due(now) => {
                if self.stop_time == StopTime::Command {
                    self.kill_by = Some(self.kill_at());
                }
                self.stage = Stage::Terminated;
                Some(Step::Terminate)
            }
            Stage::Terminated if now >= self.kill_at() => {
                self.stage = Stage::Killing;
                Some(Step::Kill)
            }
            Stage::Killing => Some(Step::KillAgain),
            Stage::Running | Stage::Terminated => None,
        }
    }

    /// Returns when [`Stopping::step`] must be called next. Earlier calls are harmless.
    pub(super) fn next_deadline(&self, now: BootInstant) -> BootInstant {
        match self.stage {
            Stage::Running => self.terminate_at(),
            Stage::Terminated => self.kill_at(),
            Stage::Killing => now + KILL_AGAIN_AFTER,
        }
    }

    /// Returns when a guard that hears of no confirmation takes over: after a working `quorumctl`
    /// has sent SIGTERM, and early enough to renew the lease.
    pub(super) fn take_over_at(&self) -> BootInstant {
        self.terminate_at() + self.ttl / 20
    }

    fn terminate_at(&self) -> BootInstant {
        self.kill_at() - self.stop_time.within(self.ttl)
    }

    fn kill_at(&self) -> BootInstant {
        self.kill_by.unwrap_or(self.valid_until - self.ttl / 20)
    }

    /// The margin that the daemon adds to `valid_until` (`base::limits::promise_margin`).
    fn margin(&self) -> Duration {
        (self.ttl / 16).max(Duration::from_millis(50))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(millis: u64) -> BootInstant {
        BootInstant::from_since_boot(Duration::from_millis(100_000 + millis))
    }

    #[test]
    fn without_confirmations_sigterm_and_sigkill_come_in_time() {
        let mut stopping = Stopping::new(TTL, at(9_000), StopTime::Command);
        assert_eq!(stopping.step(at(0)), None);
        assert_eq!(stopping.next_deadline(at(0)), at(6_500));
        assert_eq!(stopping.step(at(6_499)), None);
        assert!(!stopping.is_due(at(6_499)));
        assert_eq!(stopping.step(at(6_500)), Some(Step::Terminate));
        assert_eq!(stopping.step(at(6_500)), None);
        assert_eq!(stopping.next_deadline(at(0)), at(8_500));
        assert_eq!(stopping.step(at(8_500)), Some(Step::Kill));
        assert_eq!(stopping.next_deadline(at(8_600)), at(8_610), "a pause after a slow round");
        assert_eq!(stopping.step(at(8_610)), Some(Step::KillAgain), "until none is left");
    }

    #[test]
    fn only_a_later_confirmation_moves_the_deadline() {
        let mut stopping = Stopping::new(TTL, at(9_000), StopTime::Command);
        stopping.confirm(at(12_000));
        stopping.confirm(at(3_000));
        assert_eq!(stopping.next_deadline(at(0)), at(9_500));
        assert_eq!(stopping.step(at(9_500)), Some(Step::Terminate));
        stopping.confirm(at(30_000));
        assert_eq!(stopping.next_deadline(at(0)), at(11_500), "stopping goes on");
    }

    #[test]
    fn units_get_the_time_they_ask_for_and_more_if_the_daemon_returns() {
        let units = |seconds| StopTime::Units(Duration::from_secs(seconds));
        assert_eq!([0, 4, 90].map(|wanted| units(wanted).within(TTL).as_secs()), [3, 4, 5]);
        let mut stopping = Stopping::new(TTL, at(9_000), units(4));
        assert_eq!(stopping.step(at(4_499)), None);
        assert_eq!(stopping.step(at(4_500)), Some(Step::Terminate));
        stopping.confirm(at(15_000));
        assert_eq!(stopping.step(at(14_499)), None);
        assert_eq!(stopping.step(at(14_500)), Some(Step::Kill));
    }

    #[test]
    fn the_default_leases_leave_as_much_time_to_stop_as_those_of_the_first_release() {
        assert_eq!(StopTime::Command.within(COMMAND_TTL), Duration::from_secs(2));
        for millis in (0..20_000).step_by(130) {
            let wanted = Duration::from_millis(millis);
            let given = StopTime::Units(wanted).within(units_ttl(wanted));
            assert_eq!(given, Duration::from_millis(millis.clamp(3_000, 7_500)));
        }
    }

    #[test]
    fn a_reported_loss_leaves_half_a_margin() {
        let mut stopping = Stopping::new(TTL, at(9_000), StopTime::Command);
        stopping.lose(at(1_000));
        assert_eq!(stopping.step(at(1_000)), Some(Step::Terminate));
        assert_eq!(stopping.next_deadline(at(0)), at(1_312) + Duration::from_micros(500));
        let mut late = Stopping::new(TTL, at(9_000), StopTime::Command);
        late.lose(at(9_000));
        assert_eq!(late.step(at(9_000)), Some(Step::Terminate));
        assert_eq!(late.step(at(9_000)), Some(Step::Kill));
    }
}
