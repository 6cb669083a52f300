//! [`HostTime`]: a time that outlasts the process, and even the boot of its host.

use quorumd_base::{Span, WallMillis};
use serde::{Deserialize, Serialize};

/// A time of this host, which later processes can compare with their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostTime {
    /// The boot of the kernel, from which `uptime_ms` counts.
    pub kernel: u64,
    /// The time since that boot, including suspensions.
    pub uptime_ms: u64,
    /// The wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl HostTime {
    /// Returns what the wall clock showed.
    pub fn wall(self) -> WallMillis {
        WallMillis(self.wall_ms)
    }

    pub(super) fn has_kernel_of(self, other: Self) -> bool {
        self.kernel == other.kernel
    }

    /// Returns the time since `earlier`, or zero. Only across a reboot does it depend on the wall
    /// clock, which somebody may have set.
    pub fn since(self, earlier: Self) -> Span {
        let millis = if self.has_kernel_of(earlier) {
            self.uptime_ms.saturating_sub(earlier.uptime_ms)
        } else {
            self.wall_ms.saturating_sub(earlier.wall_ms)
        };
        Span::from_micros(millis.saturating_mul(1_000))
    }

    pub(super) fn plus(self, span: Span) -> Self {
        let later = |millis: u64| millis.saturating_add(span.as_millis());
        Self { uptime_ms: later(self.uptime_ms), wall_ms: later(self.wall_ms), ..self }
    }
}
