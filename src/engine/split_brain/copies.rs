//! Decides from probes whether this daemon runs on a copy of a member's disk, beside the original.
//!
//! Peers cannot tell a copy from a member that has rebooted or moved. So the daemon itself looks
//! for a second daemon with the same incarnation, and only a response counts as evidence:
//!
//! - **At its member address**, after a peer has refused it (`peer/incumbent.rs`). If the original
//!   is there, the copy shares its network and its names, and ends. A copy whose certificates are
//!   outdated gets no response any more, and relies on an earlier one from the same IP address.
//! - **At its former IP address**, if it has started at a new one. If the original is there, the
//!   copy may be part of a restore drill. It goes on, but leaves the real members alone
//!   (`peer/originals.rs`). The original may just be down, so it is enough that another voter runs
//!   twice: at its former IP address, and where its name leads now.

use core::net::IpAddr;
use std::collections::BTreeSet;

use quorumd_base::Boot;

/// The names of members, each with an IP address.
pub type Locations = BTreeSet<(String, IpAddr)>;

/// Who has responded to a probe for one incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Daemon {
    /// The daemon that has sent the probe.
    This,
    /// Another daemon has responded with the wanted incarnation.
    Other {
        /// The number of starts of its data directory.
        boot: Boot,
        /// Where it has responded.
        ip: IpAddr,
    },
    /// One side does not trust the certificate of the other.
    Unauthenticated {
        /// Where it has responded.
        ip: IpAddr,
    },
}

/// What a probe of one of its own addresses says about this daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyVerdict {
    /// The address leads to this daemon.
    Original,
    /// Another daemon runs there as this member.
    Copy,
    /// The address leads to a known original, with which TLS fails by now.
    OutdatedCopy,
    /// Nobody has responded as this member.
    Unknown,
}

/// Judges the daemon `name` by who was `found` at its address. `originals` are from earlier probes.
pub fn judge(name: &str, found: Option<Daemon>, originals: &Locations) -> CopyVerdict {
    match found {
        Some(Daemon::This) => CopyVerdict::Original,
        Some(Daemon::Other { .. }) => CopyVerdict::Copy,
        Some(Daemon::Unauthenticated { ip }) if originals.contains(&(name.to_owned(), ip)) => {
            CopyVerdict::OutdatedCopy
        }
        Some(Daemon::Unauthenticated { .. }) | None => CopyVerdict::Unknown,
    }
}

/// Returns true if a voter has responded to its name, but not from its former IP address.
pub fn has_moved(by_name: Option<Daemon>, former_ip: IpAddr) -> bool {
    matches!(by_name, Some(Daemon::Other { ip, .. }) if ip != former_ip)
}

/// Returns true if two daemons run as one voter. One host may have both addresses, and its daemon
/// may restart between two probes. So the name is probed `before` and `after` the former address.
pub fn runs_twice(
    before: Option<Daemon>,
    at_former_ip: Option<Daemon>,
    after: Option<Daemon>,
) -> bool {
    match (before, at_former_ip) {
        (Some(Daemon::Other { boot: copy, .. }), Some(Daemon::Other { boot: original, .. })) => {
            copy != original && after == before
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    fn daemon(boot: u64, host: u8) -> Option<Daemon> {
        Some(Daemon::Other { boot: Boot(boot), ip: ip(host) })
    }

    #[test]
    fn only_a_response_or_a_known_original_makes_a_copy() {
        let originals = Locations::from([("q1".to_owned(), ip(1))]);
        let distrusts = |host| Some(Daemon::Unauthenticated { ip: ip(host) });
        for (found, verdict) in [
            (Some(Daemon::This), CopyVerdict::Original),
            (daemon(4, 2), CopyVerdict::Copy),
            (distrusts(1), CopyVerdict::OutdatedCopy),
            (distrusts(2), CopyVerdict::Unknown),
            (None, CopyVerdict::Unknown),
        ] {
            assert_eq!(judge("q1", found, &originals), verdict, "{found:?}");
        }
    }

    #[test]
    fn a_voter_with_two_addresses_runs_once_even_if_it_restarts() {
        assert!(has_moved(daemon(5, 2), ip(1)));
        assert!(!has_moved(daemon(5, 1), ip(1)) && !has_moved(None, ip(1)));

        assert!(runs_twice(daemon(5, 2), daemon(4, 1), daemon(5, 2)));
        assert!(!runs_twice(daemon(5, 2), daemon(5, 1), daemon(5, 2)));
        assert!(!runs_twice(daemon(5, 2), daemon(6, 1), daemon(6, 2)));
        assert!(!runs_twice(daemon(5, 2), None, daemon(5, 2)));
    }
}
