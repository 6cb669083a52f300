//! Announces that this daemon stops, so that short leases outlast its restart.
//!
//! The announcement is a lease that nobody renews (`Bind::Restart`). Until it expires, no leader
//! ends the short leases of this node, which can therefore guarantee their holders the time of the
//! announcement. The next start cannot withdraw it, because the holders rely on the extended lease
//! deadlines.

use crate::base::{Feature, Instant, LeaseId, NodeId, Span, limits};
use crate::engine::replica::{PromiseState, Replica, View};
use crate::engine::state::{Bind, Lease, NewLease, Operation};

/// What a daemon does before it stops.
#[derive(Debug)]
pub struct RestartNotice {
    /// The operation to submit.
    pub operation: Operation,
    /// How long to serve afterwards, until each holder has fetched its new lease deadline.
    pub linger: Span,
}

/// Our clients poll at least eight times within a time to live.
const LINGER_PART_OF_TTL: u64 = 5;

impl View {
    /// Returns how `node` announces its restart, or `None` if no lease needs that.
    pub fn restart_notice(&self, node: NodeId, now: Instant) -> Option<RestartNotice> {
        let longest = match self.short_leases(node, now).map(|lease| lease.ttl).max() {
            Some(longest) => longest,
            // Candidates need their entries kept, but have no deadline to fetch.
            None if self.machine.candidates(node).next().is_some() => Span::ZERO,
            None => return None,
        };
        Feature::RestartNotices.is_in(self.machine.format()).then(|| RestartNotice {
            operation: Operation::GrantLease(NewLease {
                ttl: limits::RESTART_TTL,
                bind: Bind::Restart,
                pid: None,
                uid: 0,
                info: "the daemon restarts".to_owned(),
                process: None,
            }),
            linger: longest.divided_by(LINGER_PART_OF_TTL),
        })
    }

    /// Returns true if `node` has short leases and none is at risk. The next start can adopt a
    /// lease only if this daemon has stopped before the lease is lost.
    pub fn restart_notice_can_wait(&self, node: NodeId, now: Instant) -> bool {
        let is_active = |lease: &Lease| {
            self.promises.promise(lease.id, now).is_some_and(|it| it.state == PromiseState::Active)
        };
        let mut leases = self.short_leases(node, now).peekable();
        leases.peek().is_some() && leases.all(is_active)
    }

    /// Returns true if somebody on this host relies on a lease that the next boot can renew.
    pub fn awaits_next_boot(&self, now: Instant) -> bool {
        let is_valid = |lease: &Lease| {
            self.promises.promise(lease.id, now).is_some_and(|it| it.state != PromiseState::Lost)
        };
        self.machine
            .leases()
            .filter(|it| matches!(it.bind, Bind::None | Bind::Process))
            .any(is_valid)
    }

    /// Returns the leases of `node` that a restart would cost, and on which somebody relies.
    fn short_leases(&self, node: NodeId, now: Instant) -> impl Iterator<Item = &Lease> {
        self.machine.leases().filter(move |lease| {
            let promise = self.promises.promise(lease.id, now);
            let is_promised = promise.is_some_and(|promise| promise.state != PromiseState::Lost);
            let is_short = lease.waits_for_restart() && lease.candidate().is_none();
            is_promised && lease.node == node && is_short
        })
    }
}

impl Replica {
    /// Extends the deadlines of short leases. The announcement was submitted at `since`.
    pub(crate) fn restart_announced(&mut self, view: &mut View, since: Instant, now: Instant) {
        let leases: Vec<LeaseId> = view.short_leases(self.node, now).map(|it| it.id).collect();
        for &lease in &leases {
            view.promises.prolong(lease, since, limits::RESTART_TTL);
        }
        self.published.promises.extend(leases);
    }
}
