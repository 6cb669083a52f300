//! [`Signs`]: what the hellos that reach a blank node show of an existing cluster.

use std::collections::BTreeSet;

use quorumd_base::{Instant, Span, limits, mutant};

use super::StartObstacle;

/// How long a blank node listens before it takes part in a new cluster. Members dial a lost peer at
/// least once a second, and give up an attempt after two.
pub const LISTEN: Span = Span::from_secs(4);
/// A member that has dialed this node does so again within this time, even if DNS is slow.
const DIALS_AGAIN_WITHIN: Span = Span::from_secs(10);

#[derive(Debug)]
pub(super) struct Signs {
    /// From this time on, the node may take it that nobody dials.
    pub(super) quiet_from: Instant,
    /// The member or stranger that has dialed last.
    last: Option<StartObstacle>,
    /// All members that have dialed since the start of this process.
    pub(super) members: BTreeSet<String>,
}

impl Signs {
    pub(super) fn new(now: Instant) -> Self {
        let quiet_from = now + LISTEN;
        mutant!(BlankNodeDoesNotListen, let quiet_from = now);
        Self { quiet_from, last: None, members: BTreeSet::new() }
    }

    pub(super) fn dialed(&mut self, dialer: StartObstacle, now: Instant) {
        if let StartObstacle::Member(name) = &dialer
            && self.members.len() < limits::MEMBERS_MAX
        {
            self.members.insert(name.clone());
        }
        self.quiet_from = now + DIALS_AGAIN_WITHIN;
        self.last = Some(dialer);
    }

    /// Returns the last dialer, unless it has fallen silent.
    pub(super) fn recent(&self, now: Instant) -> Option<&StartObstacle> {
        self.last.as_ref().filter(|_| now < self.quiet_from)
    }
}
