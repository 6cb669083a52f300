//! Raises the numbers if the voters may have been restored from snapshots.
//!
//! Restored voters would issue the fencing tokens of the lost history again. So before a leader
//! appends or confirms anything else, it looks for these reasons:
//!
//! - **A restart**, which voters cannot tell from a restore. The voters that have kept running are
//!   no quorum (`starts.rs`). The numbers *rise* to the latest time that most of their clocks have
//!   reached, which disturbs nobody (`state/rise.rs`).
//! - **A rise that was too short** (`short_rise.rs`). Its revisions may have repeated lost ones, so
//!   the numbers *jump*, which ends the watches that may have mixed both histories.
//! - **A long outage.** All voters that have connected to the leader have just started, and were
//!   without a leader for over ten minutes by their own clocks. The numbers *jump* to the clock.
//! - **A member with lost entries** (`lost.rs`). The numbers then jump above that member's,
//!   whatever the clocks say.
//!
//! So one wrong clock among several never pushes the numbers ahead. A jump begins a new epoch. It
//! ends no lock, and loses neither keys nor their history (`state/jump.rs`).
//!
//! In format 8, nothing rises, and only a declared cluster jumps.

use std::collections::BTreeMap;

use quorumd_base::{
    Feature, Index, NodeId, ReadContext, RequestId, Rng, Span, WallMillis, limits, log, mutant,
};

use super::starts::Verdict;
use crate::raft::Message;
use crate::replica::{Now, Replica};
use crate::state::{EpochStart, Operation};
use crate::wire::Absence;

/// How often a voter records that it has a leader ([`Options::last_contact`]).
///
/// [`Options::last_contact`]: crate::replica::Options::last_contact
pub const CONTACT_INTERVAL: Span = Span::from_secs(20);
/// A shorter outage begins no epoch.
const LONG_OUTAGE: Span = Span::from_secs(10 * 60);
/// The last contact of a voter that has recorded none. No outage since then is long.
const UNRECORDED: WallMillis = WallMillis(u64::MAX);

/// A leader's progress towards a new epoch or a rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NewEpoch {
    /// None is needed, or it has begun.
    #[default]
    Settled,
    /// One may be needed. The state must first have all entries of earlier terms.
    Undecided,
    /// The command of this request waits to be appended.
    Submitted(RequestId),
    /// The command is at this index.
    Appended(Index),
}

/// The read requests of members that wait for a new epoch or a rise.
pub(crate) type HeldReads = BTreeMap<(NodeId, ReadContext), Message>;

fn is_long(Absence { since, until }: Absence) -> bool {
    // The record may be an interval older than the start of the outage.
    until.0.saturating_sub(since.0) > (LONG_OUTAGE + CONTACT_INTERVAL).as_millis()
}

impl Replica {
    /// Makes hellos say since when this voter has been without a leader. Called at the start.
    pub(crate) fn state_absence(&mut self) {
        let since = self.options.last_contact.or(self.options.follows_clock.then_some(UNRECORDED));
        self.known_peers().set_absence(since.map(|since| Absence { since, until: since }));
        if self.options.follows_clock {
            self.starts.note_start(self.node);
        }
    }

    /// Holds back requests if this node leads and may need a new epoch. Called when the leadership
    /// has changed, and when a peer has connected.
    pub(crate) fn consider_new_epoch(&mut self) {
        let has_reason = self.known_peers().profile().absence.is_some()
            || self.starts.need_verdict()
            || self.lost_history.is_suspected();
        let may_act = self.options.follows_clock || self.known_peers().is_declared();
        if !self.awaits_epoch() && self.leadership.leads && has_reason && may_act {
            self.new_epoch = NewEpoch::Undecided;
        }
    }

    /// Forgets a jump or rise that this node has planned as leader. Each leader decides for itself,
    /// and a jump that reached another one hours later would outdate all tokens for nothing.
    pub(crate) fn abandon_new_epoch(&mut self) {
        if std::mem::take(&mut self.new_epoch) != NewEpoch::Settled {
            self.requests.cancel_own(Operation::raises_numbers);
        }
    }

    /// Takes the next step towards a new epoch.
    pub(crate) fn advance_new_epoch(&mut self, now: Now) {
        if let NewEpoch::Appended(index) = self.new_epoch
            && self.view().machine.applied_index() >= index
        {
            self.settle_new_epoch();
            // A voter, or a member with higher numbers, may have connected meanwhile.
            self.consider_new_epoch();
        }
        if !self.awaits_epoch() && self.leadership.leads && self.owes_rise() && self.has_rises() {
            self.new_epoch = NewEpoch::Undecided;
        }
        if self.new_epoch == NewEpoch::Undecided
            && self.has_applied_own_term()
            && !self.lost_history.is_in_doubt()
        {
            self.decide_new_epoch(now);
        }
        if !self.awaits_epoch() {
            for request in std::mem::take(&mut self.held_reads).into_values() {
                self.step_or_defer(now.instant, request);
            }
        }
    }

    /// Keeps a member's read request until this leader may confirm reads. If too many wait, the
    /// member repeats its request after the next heartbeat.
    pub(crate) fn hold_read(&mut self, context: ReadContext, request: Message) {
        if self.held_reads.len() < limits::PENDING_REQUESTS_MAX {
            self.held_reads.insert((request.from, context), request);
        }
    }

    /// Lets requests go on. The numbers are now above those of any history that was lost before
    /// the decision, so this leader has caught up.
    fn settle_new_epoch(&mut self) {
        self.new_epoch = NewEpoch::Settled;
        self.starts.caught_up();
        self.known_peers().set_absence(None);
    }

    /// Returns true if this leader must confirm no read yet. A voter that has caught up claims no
    /// absence any more, so its next leader would not repeat a jump or rise that was lost.
    pub(crate) fn awaits_epoch(&self) -> bool {
        self.new_epoch != NewEpoch::Settled
    }

    pub(super) fn has_appended_new_epoch(&self) -> bool {
        matches!(self.new_epoch, NewEpoch::Appended(_))
    }

    pub(super) fn has_rises(&self) -> bool {
        self.options.follows_clock && Feature::Rises.is_in(self.view().machine.format())
    }

    fn decide_new_epoch(&mut self, now: Now) {
        let verdict = self.judge_starts(now);
        let restart = match verdict {
            Verdict::Wait => return,
            Verdict::KeepNumbers => None,
            Verdict::Repair(time) | Verdict::RiseTo(time) => Some(time),
        };
        let may_jump = self.has_rises() || self.known_peers().is_declared();
        let jump = self.needed_jump(now.wall, restart.filter(|_| self.has_rises()), verdict);

        if jump.is_none() && matches!(verdict, Verdict::Repair(_)) {
            // The numbers are too large for a jump, now and at every later attempt.
            self.starts.forget_doubtful_rise();
        }

        match (jump.filter(|_| may_jump), restart) {
            (Some(jump), _) => {
                log::warn!(
                    "the voters may have been restored from snapshots, so revisions and fencing \
                     tokens jump ahead"
                );
                self.submit_new_epoch(jump, now);
            }
            (None, Some(restart)) if self.has_rises() => self.rise(restart, now),
            // The snapshots may be from before an upgrade, so the numbers rise with the format.
            (None, Some(restart)) => {
                self.starts.postpone_rise(restart);
                self.settle_new_epoch();
            }
            (None, None) => self.settle_new_epoch(),
        }
    }

    fn rise(&mut self, restart: WallMillis, now: Now) {
        mutant!(RiseOmitted, return self.settle_new_epoch());
        let revision = EpochStart::revision_at(restart);
        if self.is_behind_time(restart) {
            log::info!(%revision, "voters have started, so the revision rises to the clock");
        }
        self.submit_new_epoch(Operation::Rise { revision }, now);
    }

    pub(super) fn is_behind_time(&self, time: WallMillis) -> bool {
        self.view().machine.revision() < EpochStart::revision_at(time)
    }

    fn submit_new_epoch(&mut self, operation: Operation, now: Now) {
        self.new_epoch = NewEpoch::Submitted(self.requests.next_id());
        self.requests.submit_own(operation, now.instant);
    }

    /// Returns the jump that is needed, which goes at least as far as a rise at `restart`.
    fn needed_jump(
        &self,
        wall: WallMillis,
        restart: Option<WallMillis>,
        verdict: Verdict,
    ) -> Option<Operation> {
        let view = self.view();
        let (epoch, first_revision) = (view.machine.epoch(), view.machine.epoch_revision());
        let own_revision = view.machine.revision();
        drop(view);

        // An earlier jump may have left a member's numbers behind already.
        let lost = self.lost_history.confirmed().map(|(_, it)| (it.epoch, it.revision));
        let lost = lost.filter(|(other, revision)| *other >= epoch || *revision > first_revision);
        let lost = lost.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)));
        let outage_end = self.end_of_long_outage(wall);
        let has_lost_writes = lost.is_some() || matches!(verdict, Verdict::Repair(_));
        if !has_lost_writes && outage_end.is_none() {
            return None;
        }

        // Two restores of one snapshot must draw different epochs.
        let random = Rng::new(wall.0 ^ self.node.get()).next_u64();
        let start = EpochStart::draw(outage_end.max(restart).unwrap_or_default(), random);
        let start = lost.map_or(start, |(epoch, revision)| {
            let known = revision.max(own_revision);
            start.towards(wall, known).after(epoch, known)
        });
        start.is_exact().then_some(Operation::Jump { start, has_lost_writes })
    }

    /// Returns the time on the slowest clock, if all voters that have connected were long absent.
    fn end_of_long_outage(&self, wall: WallMillis) -> Option<WallMillis> {
        let voters = self.absences(wall)?;
        let is_quorum = self.raft.membership().is_quorum(|node| voters.contains_key(&node));
        let ends = voters.values().map(|it| it.filter(|it| is_long(*it)).map(|it| it.until));
        // `None` is the smallest, so one voter without a long absence prevents the jump.
        ends.min().flatten().filter(|_| is_quorum)
    }

    /// Returns what each voter that has connected claims, unless this leader has caught up.
    fn absences(&self, wall: WallMillis) -> Option<BTreeMap<NodeId, Option<Absence>>> {
        let known_peers = self.known_peers();
        let own = Absence { until: wall, ..known_peers.profile().absence? };
        let membership = self.raft.membership();

        // A voter with lost entries was not restored, and did not elect this leader.
        let counts =
            |node: &NodeId| membership.is_voter(*node) && !self.lost_history.separates_from(*node);
        let others = known_peers.profiles().iter().filter(|(node, _)| counts(node));
        let voters = others.map(|(node, profile)| (*node, profile.absence));
        Some(voters.chain([(self.node, Some(own))]).collect())
    }
}
