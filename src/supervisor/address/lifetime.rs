//! Which lifetime an address may get, so that the kernel removes it before another host adds it.
//!
//! No process has to run for that. With the shortest lease, in seconds from its last renewal, on a
//! correct clock and on one that NTP slows down by a tenth. The kernel's timers follow that clock.
//!
//! ```text
//! 0.5    0.56   the address gets its last lifetime, of one second
//! 1.5    1.67   the kernel usually removes it
//! 2.46   2.73   the validity of the hold ends
//! 2.6    2.89   the kernel has removed it at the latest
//! 2.8    2.8    the lease expires, and the next host holds
//! 2.9    2.9    the next host adds it
//! ```
//!
//! `supervisor/slew_test.rs` checks this together with the client's part.

use std::time::Duration;

use quorumd_base::Span;
use quorumd_client::BootInstant;

/// The default, and the least: with a shorter lease, an address would vanish while the cluster
/// elects a leader.
pub(crate) const TTL_MIN: Span = Span::from_millis(2_800);
/// How long a new holder waits before it adds the address.
pub(crate) const SUCCESSOR_WAITS: Duration = Duration::from_millis(100);
/// How long after the lease deadline an address may remain. A lease of [`TTL_MIN`] leaves this much
/// on the slowest clock before a successor with the fastest clock adds the address. Longer leases
/// leave more.
const AFTER_VALIDITY_MAX: Duration = Duration::from_millis(140);
/// How long an address can outlast its lifetime. Linux checks all lifetimes when any address
/// changes, and then not again for a second (`ADDRCONF_TIMER_FUZZ_MAX`). A timer of this length is
/// up to 80 ms late.
const KERNEL_LATE_MAX: Duration = Duration::from_millis(1_100);
/// The shortest lifetime that the kernel accepts.
pub(crate) const LIFETIME_MIN: Duration = Duration::from_secs(1);
/// The shortest pause between two renewals.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// One renewal of an address in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The lifetime, which the kernel accepts only in whole seconds.
    pub seconds: u32,
    /// The time until the next renewal.
    pub again_after: Duration,
}

impl Renewal {
    /// Returns the last moment at which a lease with this deadline allows a renewal.
    pub(crate) fn last_at(valid_until: BootInstant) -> BootInstant {
        valid_until + AFTER_VALIDITY_MAX - KERNEL_LATE_MAX - LIFETIME_MIN
    }

    /// Returns the renewal under a lease that is valid for `left`, or `None` if even one second
    /// would be too long.
    pub fn within(left: Duration) -> Option<Self> {
        let allowed = (left + AFTER_VALIDITY_MAX).checked_sub(KERNEL_LATE_MAX)?;
        let until_last = allowed.checked_sub(LIFETIME_MIN)?;
        // Longer timers are coarser: up to an eighth of their length late.
        let seconds = u32::try_from((allowed * 8 / 9).as_secs().max(1)).ok()?;
        // Renewals crowd towards the last moment, which a single late timer would miss.
        let again_after = (until_last / 2).clamp(PAUSE_MIN, Duration::from_millis(200) * seconds);
        Some(Self { seconds, again_after })
    }
}
