//! Decides whether a new connection may replace the link with a peer.
//!
//! A copy of a member's disk has the member's certificate and incarnation. So a link belongs to one
//! daemon, the *incumbent*, until its connection ends. That delays no restart, because the kernel
//! closes the connections of a process that exits.
//!
//! A hello from another IP address may come from a copy, or from a second interface of the
//! incumbent. So it is refused, and this node dials the member's address instead: the *callback*.
//!
//! Behind a proxy, the connection with a dead host may stay open for a quarter of an hour. But a
//! paused incumbent is just as silent, and only its link keeps its copy out. So a silent link
//! goes to no daemon that dials this node, but only to one that it finds at the member's address.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorumd_base::Boot;

use super::dialer::Origin;

/// How long this node expects to be dialed after the incumbent has refused a renewal.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// For so long, a silent incumbent keeps its link even if its address leads to another daemon. The
/// kernel waits about as long for a host that has vanished.
pub(super) const SILENT_FOR_MAX: Duration = Duration::from_secs(4);

/// What a connection shows about the daemon at its other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Remote {
    pub(super) boot: Boot,
    pub(super) ip: IpAddr,
}

/// The daemon at the other end of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct Incumbent {
    pub(super) remote: Remote,
    callback_until: Option<Instant>,
}

/// Why a new connection must not replace a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    /// The daemon is a copy, unless the incumbent's host has crashed and booted again.
    OtherBoot,
    /// The daemon is a copy that was started as often as the original, unless the incumbent has
    /// several IP addresses.
    OtherAddress,
}

impl Incumbent {
    pub(super) fn new(remote: Remote) -> Self {
        Self { remote, callback_until: None }
    }

    /// Returns why a daemon that has dialed this node must be refused.
    pub(super) fn conflict(&self, dialer: Remote, now: Instant) -> Option<Conflict> {
        if dialer.boot != self.remote.boot {
            return Some(Conflict::OtherBoot);
        }

        // Without this exception, two hosts with several addresses could refuse each other forever.
        let is_expected = self.callback_until.is_some_and(|until| now < until);
        (dialer.ip != self.remote.ip && !is_expected).then_some(Conflict::OtherAddress)
    }

    /// Returns true if a daemon that this node has dialed may have the link, which has been silent
    /// for so long.
    pub(super) fn yields_to(&self, boot: Boot, at: Origin, silent_for: Option<Duration>) -> bool {
        let is_gone = at != Origin::Seen && silent_for.is_some_and(|it| it >= SILENT_FOR_MAX);
        boot == self.remote.boot || is_gone
    }

    /// Notes that the incumbent did not recognize this node's source address, and will dial back.
    pub(super) fn expect_callback(&mut self, now: Instant) {
        self.callback_until = Some(now + CALLBACK_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_callback_may_come_from_another_address() {
        let remote = |boot, host| Remote { boot: Boot(boot), ip: [127, 0, 0, host].into() };
        let mut incumbent = Incumbent::new(remote(5, 1));
        let now = Instant::now();
        assert_eq!(incumbent.conflict(remote(5, 1), now), None);
        assert_eq!(incumbent.conflict(remote(6, 1), now), Some(Conflict::OtherBoot));
        assert_eq!(incumbent.conflict(remote(5, 2), now), Some(Conflict::OtherAddress));

        incumbent.expect_callback(now);
        assert_eq!(incumbent.conflict(remote(5, 2), now), None);
        assert_eq!(incumbent.conflict(remote(6, 2), now), Some(Conflict::OtherBoot));
        let late = now + CALLBACK_TIMEOUT;
        assert_eq!(incumbent.conflict(remote(5, 2), late), Some(Conflict::OtherAddress));
    }

    #[test]
    fn another_boot_needs_the_address_of_the_member_and_a_long_silence() {
        let incumbent = Incumbent::new(Remote { boot: Boot(5), ip: [127, 0, 0, 1].into() });
        let (short, long) = (Some(Duration::from_secs(1)), Some(Duration::from_secs(5)));
        assert!(incumbent.yields_to(Boot(5), Origin::Seen, None));
        assert!(incumbent.yields_to(Boot(6), Origin::Stated, long));
        for (at, silence) in [(Origin::Stated, None), (Origin::Stated, short), (Origin::Seen, long)]
        {
            assert!(!incumbent.yields_to(Boot(6), at, silence), "{at:?} {silence:?}");
        }
    }
}
