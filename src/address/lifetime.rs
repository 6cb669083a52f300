//! Which lifetime an address may get, so that the kernel removes it before another host adds it.
//!
//! No process has to run for that. With the shortest lease, in seconds from its last renewal:
//!
//! ```text
//! 0.8    the address gets its last lifetime, of one second
//! 1.8    the kernel usually removes it
//! 2.625  the promise of the daemon ends
//! 2.8    the lease expires, and the next host holds
//! 2.9    the kernel has removed it at the latest, and the next host adds it
//! ```

use std::time::Duration;

use crate::base::Span;

/// The default, and the least: with a shorter lease, an address would vanish while the cluster
/// elects a leader.
pub(super) const TTL_MIN: Span = Span::from_millis(2_800);
/// How long a new holder waits before it adds the address.
pub(crate) const SUCCESSOR_WAITS: Duration = Duration::from_millis(100);
/// The time from the end of a promise to the expiry of a lease of [`TTL_MIN`].
const PROMISE_MARGIN: Duration = Duration::from_millis(175);
/// How long an address can outlast its lifetime. Linux checks all lifetimes when any address
/// changes, and then not again for a second (`ADDRCONF_TIMER_FUZZ_MAX`). A timer of this length is
/// up to 80 ms late.
const KERNEL_LATE_MAX: Duration = Duration::from_millis(1_100);
/// The shortest pause between two renewals.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// One renewal of an address in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Renewal {
    /// The lifetime, which the kernel accepts only in whole seconds.
    pub(crate) seconds: u32,
    pub(crate) again_after: Duration,
}

impl Renewal {
    /// Returns the renewal under a hold that is valid for `left`, or `None` if even one second
    /// would be too long.
    pub(crate) fn within(left: Duration) -> Option<Self> {
        let allowed = (left + PROMISE_MARGIN + SUCCESSOR_WAITS).checked_sub(KERNEL_LATE_MAX)?;
        let until_last = allowed.checked_sub(Duration::from_secs(1))?;
        let seconds = u32::try_from(allowed.as_secs()).ok()?;
        // Renewals crowd towards the last moment, which a single late timer would miss.
        let again_after = (until_last / 2).clamp(PAUSE_MIN, Duration::from_millis(200) * seconds);
        Some(Self { seconds, again_after })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::promise_margin;

    #[test]
    fn an_unconfirmed_address_outlasts_an_election_but_never_meets_its_successor() {
        let margin = i64::try_from(promise_margin(TTL_MIN).as_millis()).unwrap();
        for promised in (1_830..20_000).step_by(7) {
            let (mut now, mut stays_until) = (0, 0);
            let left = |now| Duration::from_millis(u64::try_from(promised - now).unwrap());
            while let Some(renewal) = Renewal::within(left(now)) {
                assert!(now == 0 || now + 500 < stays_until, "a pause would cost the address");
                let end = now + i64::from(renewal.seconds) * 1_000;
                assert!(end + 1_080 < promised + margin + 100, "{promised} ms, at {now}");
                // The kernel may be 20 ms early.
                stays_until = end - 20;
                now += i64::try_from(renewal.again_after.as_millis()).unwrap();
            }
            assert!(promised - stays_until < 900, "{promised} ms: gone at {stays_until}");
        }
    }
}
