//! Begins a new epoch if the voters of a declared cluster may have been restored from snapshots.
//!
//! Restored voters would issue the fencing tokens of the lost history again. A leader therefore
//! lets all numbers jump, before it appends or confirms anything else, for either of two reasons:
//!
//! - **A long outage**, which voters cannot tell from a restore. All that have connected to the
//!   leader have just started, and were without a leader for over ten minutes by their own clocks.
//!   The numbers follow the slowest of these clocks. So one wrong clock among several neither
//!   causes a jump nor lengthens it.
//! - **A member with lost entries** (`lost.rs`). The numbers then exceed that member's, whatever
//!   the clocks say.
//!
//! A needless jump ends no lock, and loses neither keys nor their history (`state/jump.rs`).

use quorumd_base::{Index, NodeId, Rng, Span, WallMillis, log};

use crate::replica::{Now, Replica};
use crate::state::{EpochStart, Operation};
use crate::wire::Absence;

/// How often a voter records that it has a leader ([`Options::last_contact`]).
///
/// [`Options::last_contact`]: crate::replica::Options::last_contact
pub const CONTACT_INTERVAL: Span = Span::from_secs(20);
/// A shorter outage changes no numbers.
const LONG_OUTAGE: Span = Span::from_secs(10 * 60);

/// A leader's progress towards a new epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NewEpoch {
    /// None is needed, or it has begun.
    #[default]
    Settled,
    /// One may be needed. The state must first have all entries of earlier terms.
    Undecided,
    /// The command waits to be appended.
    Submitted,
    /// The command is at this index.
    Appended(Index),
}

fn is_long(Absence { since, until }: Absence) -> bool {
    // The record may be an interval older than the start of the outage.
    until.0.saturating_sub(since.0) > (LONG_OUTAGE + CONTACT_INTERVAL).as_millis()
}

impl Replica {
    /// Makes hellos say since when this voter has been without a leader. Called at the start.
    pub(crate) fn claim_absence(&mut self) {
        let since = self.options.last_contact;
        self.known_peers().set_absence(since.map(|since| Absence { since, until: since }));
    }

    /// Holds back requests if this node leads and may need a new epoch. Called when the leadership
    /// has changed, and when a peer has connected.
    pub(crate) fn consider_new_epoch(&mut self) {
        let has_reason =
            self.known_peers().claim().absence.is_some() || self.lost_history.is_suspected();
        if self.new_epoch == NewEpoch::Settled
            && self.leadership.leads
            && has_reason
            && self.known_peers().is_declared()
        {
            self.new_epoch = NewEpoch::Undecided;
        }
    }

    /// Forgets a jump that this node has planned as leader. Each leader decides for itself, and a
    /// request that reached another one hours later would outdate all tokens for nothing.
    pub(crate) fn abandon_new_epoch(&mut self) {
        if std::mem::take(&mut self.new_epoch) != NewEpoch::Settled {
            self.requests.cancel_own(|it| matches!(it, Operation::Jump { .. }));
        }
    }

    /// Takes the next step towards a new epoch.
    pub(crate) fn advance_new_epoch(&mut self, now: Now) {
        if let NewEpoch::Appended(index) = self.new_epoch
            && self.view().machine.applied_index() >= index
        {
            self.new_epoch = NewEpoch::Settled;
            self.known_peers().set_absence(None);
            // A member with higher numbers may have connected meanwhile.
            self.consider_new_epoch();
        }
        if self.new_epoch != NewEpoch::Undecided
            || !self.has_applied_own_term()
            || self.lost_history.is_in_doubt()
        {
            return;
        }

        self.new_epoch = NewEpoch::Settled;
        if let Some(jump) = self.needed_jump(now.wall) {
            log::warn!(
                "the voters may have been restored from snapshots, so revisions and fencing \
                 tokens jump ahead"
            );
            self.new_epoch = NewEpoch::Submitted;
            self.requests.submit_own(jump, now.instant);
        }
    }

    /// Returns true if this leader must confirm no read yet. A voter that has caught up claims no
    /// absence any more, so its next leader would not repeat a jump that was lost.
    pub(crate) fn awaits_epoch(&self) -> bool {
        self.new_epoch != NewEpoch::Settled
    }

    fn needed_jump(&self, wall: WallMillis) -> Option<Operation> {
        let view = self.view();
        let (epoch, first_revision) = (view.machine.epoch(), view.machine.epoch_revision());
        drop(view);

        // An earlier jump may have left a member's numbers behind already.
        let lost = self.lost_history.confirmed().map(|(_, it)| (it.epoch, it.revision));
        let lost = lost.filter(|(other, revision)| *other >= epoch || *revision > first_revision);
        let lost = lost.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)));
        let outage_end = self.end_of_long_outage(wall);
        if lost.is_none() && outage_end.is_none() {
            return None;
        }

        // Two restores of one snapshot must draw different epochs.
        let random = Rng::new(wall.0 ^ self.node.get()).next_u64();
        let start = EpochStart::draw(outage_end.unwrap_or_default(), random);
        let start = lost.map_or(start, |(epoch, revision)| start.after(epoch, revision));
        start.is_exact().then_some(Operation::Jump { start, has_lost_writes: lost.is_some() })
    }

    /// Returns the time on the slowest clock, if all voters that have connected were long absent.
    fn end_of_long_outage(&self, wall: WallMillis) -> Option<WallMillis> {
        let known_peers = self.known_peers();
        let own = Absence { until: wall, ..known_peers.claim().absence? };
        let membership = self.raft.membership();

        // A voter with lost entries was not restored, and did not elect this leader.
        let counts =
            |node: &NodeId| membership.is_voter(*node) && !self.lost_history.separates_from(*node);
        let others = known_peers.claims().iter().filter(|(node, _)| counts(node));
        let voters = others.map(|(node, claim)| (*node, claim.absence));
        let voters: Vec<(NodeId, Option<Absence>)> =
            voters.chain([(self.node, Some(own))]).collect();

        let is_quorum = membership.is_quorum(|node| voters.iter().any(|(it, _)| *it == node));
        let ends = voters.iter().map(|(_, it)| it.filter(|it| is_long(*it)).map(|it| it.until));
        // `None` is the smallest, so one voter without a long absence prevents the jump.
        ends.min().flatten().filter(|_| is_quorum)
    }
}
