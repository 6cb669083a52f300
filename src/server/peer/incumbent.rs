//! Decides whether a new connection may replace the link with a peer.
//!
//! A copy of a member's disk has the member's certificate and incarnation. So a link belongs to one
//! daemon, the *incumbent*, until its connection ends. That delays no restart, because the kernel
//! closes the connections of a process that exits.
//!
//! A hello from another IP address may come from a copy, or from a second interface of the
//! incumbent. So it is refused, and this node dials the member's address instead: the *callback*.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorumd_base::Boot;

/// How long this node expects to be dialed after the incumbent has refused a renewal.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);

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
}
