//! Computes when work gets SIGTERM and SIGKILL if its lease is not renewed.
//!
//! The daemon guarantees that nobody else can acquire the lock before `valid_until`. It adds a
//! margin of a sixteenth of the time to live, at least 50 ms, and the client adds about as much for
//! a clock that NTP slows down. The lease is renewed several times within its time to live, so
//! `valid_until` normally lies more than half of it ahead. Without renewals, the work gets:
//!
//! - SIGKILL a twentieth of the time to live before `valid_until`. For 10 s: 0.5 s before it, so
//!   that 1.125 s remain with the margin.
//! - SIGTERM its [stop time](WorkKind::stop_time) before that. For a command and 10 s: 2 s.
//!
//! With a `fence`, the host is reset at the time of that SIGKILL, which comes an eighth of
//! the time to live earlier instead.

use std::time::Duration;

use quorumd_base::limits::deadline_margin;
use quorumd_base::{Span, mutant};
use quorumd_client::{BootInstant, Hold};
use rustix::process::Signal;

use super::signals::{asks_to_end, ends_waiting};

/// Pause between two rounds of killing. Each round also finds the processes that were forked during
/// the round before.
pub(super) const KILL_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// The time to live of a command that is a service: the shortest one that leaves it two seconds
/// after SIGTERM, and lets it run on while the cluster elects a leader or a daemon is restarted.
pub(super) const COMMAND_TTL: Duration = Duration::from_secs(6);
const COMMAND_STOP_TIME: Duration = Duration::from_secs(2);
/// The same for units, which get three seconds. They get a longer lease if they need more time.
pub(super) const UNITS_TTL_MIN: Duration = Duration::from_secs(8);
pub(super) const UNITS_TTL_MAX: Duration = Duration::from_secs(15);
const UNITS_STOP_TIME: Duration = Duration::from_secs(3);

/// Returns the time to live of units that want this much time to stop, in whole seconds.
pub(super) fn units_ttl(wanted: Duration) -> Duration {
    let ttl = wanted.saturating_mul(2).clamp(UNITS_TTL_MIN, UNITS_TTL_MAX);
    Duration::from_secs(ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0))
}

/// What runs under a lock. The kind decides how the work is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    /// A virtual IP, which is removed at once.
    Address,
    /// A command gets a fifth of the time to live to stop, and at least two seconds from
    /// `COMMAND_TTL` on. No renewal prolongs that, because a command may ignore SIGTERM.
    Command,
    /// Units get the time that they request, from a fifth to half of the time to live, and at least
    /// three seconds from `UNITS_TTL_MIN` on. They get more if the lease is renewed again, because
    /// systemd has its own limit.
    Units(Duration),
    /// Units whose host is reset if they survive SIGKILL. They get from a quarter to three eighths
    /// of the time to live.
    FencedUnits(Duration),
}

impl WorkKind {
    /// Returns true if systemd runs the work, and the guard too.
    pub fn is_units(self) -> bool {
        matches!(self, Self::Units(_) | Self::FencedUnits(_))
    }

    /// Returns the time between SIGKILL and the reset of the host, if there is one.
    pub(super) fn fence_after(self, ttl: Duration) -> Option<Duration> {
        matches!(self, Self::FencedUnits(_)).then_some(ttl / 8)
    }

    /// Returns true if the signal asks the supervisor of such work to end.
    pub(super) fn ends_on(self, signal: Signal) -> bool {
        if self.is_units() { asks_to_end(signal) } else { ends_waiting(signal) }
    }

    /// Returns the time between SIGTERM and SIGKILL if the lease is not renewed again.
    pub(super) fn stop_time(self, ttl: Duration) -> Duration {
        // If the TTL is below the usual one, the stop time shrinks by the difference, so that the
        // time for renewals does not. The work always gets at least a fifth of the TTL.
        let least = |usual_stop_time: Duration, usual_ttl: Duration| {
            let shortfall = usual_ttl.saturating_sub(ttl);
            usual_stop_time.saturating_sub(shortfall).max(ttl / 5)
        };
        match self {
            Self::Address => ttl / 20,
            Self::Command => least(COMMAND_STOP_TIME, COMMAND_TTL),
            Self::Units(wanted) => wanted.clamp(least(UNITS_STOP_TIME, UNITS_TTL_MIN), ttl / 2),
            Self::FencedUnits(wanted) => wanted.clamp(ttl / 4, ttl * 3 / 8),
        }
    }
}

/// For how long a supervisor may rely on its lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    /// The time to live of the lease.
    pub ttl: Duration,
    /// Nobody else can acquire the lock before this time.
    pub until: BootInstant,
}

impl Validity {
    pub(super) fn of(hold: &Hold) -> Self {
        Self { ttl: hold.ttl(), until: hold.valid_until() }
    }

    pub(super) fn kill_at(self) -> BootInstant {
        mutant!(SupervisorKillsLate, return self.until + self.ttl / 2);
        self.until - self.ttl / 20
    }

    /// Returns when work of this kind gets SIGTERM unless the lease is renewed.
    pub fn terminate_at(self, kind: WorkKind) -> BootInstant {
        self.kill_at() - kind.fence_after(self.ttl).unwrap_or_default() - kind.stop_time(self.ttl)
    }

    /// Returns for how long from `now` a supervisor may be silent before systemd kills it.
    ///
    /// A pause cannot be told from a hang, so the supervisor has until the work must begin to stop.
    /// Near and after that time, it has the `configured` limit (`WatchdogSec=`) as far as the lease
    /// allows, because a supervisor that works must not be killed while it waits for a renewal.
    pub fn watchdog_limit(
        self,
        kind: WorkKind,
        configured: Duration,
        now: BootInstant,
    ) -> Duration {
        // Other work has a guard that does not depend on systemd.
        let least = if kind.is_units() { self.units_limit(configured, now) } else { configured };
        self.terminate_at(kind).since(now).max(least)
    }

    /// Lowers the `configured` limit of the watchdog to one that is safe for any units.
    pub(super) fn units_limit(self, configured: Duration, now: BootInstant) -> Duration {
        let limit = configured.min(self.ttl / 3);
        self.hang_limit(now).map_or(limit, |latest| latest.min(limit))
    }

    /// Returns when the guard of a command takes over if it hears of no renewal: shortly after a
    /// working supervisor has sent SIGTERM, and early enough to renew the lease.
    pub fn take_over_at(self) -> BootInstant {
        self.kill_at() - WorkKind::Command.stop_time(self.ttl) + self.ttl / 20
    }

    /// Returns after how long systemd must kill the supervisor of a unit if it hangs from `now` on,
    /// so that the guard is there when SIGKILL is due. Returns `None` if the validity has ended.
    pub fn hang_limit(self, now: BootInstant) -> Option<Duration> {
        (now < self.until).then(|| self.kill_at().since(now).max(self.ttl / 40))
    }

    /// Returns the time between SIGTERM and SIGKILL after a takeover with `--now`, when another
    /// host may hold the lock at once: half of the daemon's margin.
    pub(super) fn time_after_loss(self) -> Duration {
        deadline_margin(Span::from_duration(self.ttl)).as_duration() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_waits_until_the_work_must_stop_and_never_outlasts_the_lease() {
        let ms = Duration::from_millis;
        let units = WorkKind::Units(ms(10_000));
        let now = BootInstant::from_since_boot(ms(100_000));

        for (kind, ttl, left, limit) in [
            (units, 30_000, 26_000, 14_500),
            (WorkKind::FencedUnits(ms(10_000)), 30_000, 26_000, 10_750),
            (WorkKind::Address, 30_000, 26_000, 23_000),
            (WorkKind::Address, 2_800, 1_000, 3_000),
            (units, 6_000, 5_000, 2_000),
            // The lease is not renewed: SIGTERM is near, SIGKILL is near, and SIGKILL was sent.
            (units, 30_000, 12_000, 3_000),
            (units, 30_000, 2_500, 1_000),
            (units, 30_000, 1_000, 750),
        ] {
            let validity = Validity { ttl: ms(ttl), until: now + ms(left) };
            let found = validity.watchdog_limit(kind, ms(3_000), now);
            assert_eq!(found, ms(limit), "{kind:?} with {left} of {ttl} ms left");
        }
    }
}
