//! Decides whether the numbers must rise, because voters have started.
//!
//! A voter that has just started may have been rolled back, and may then have forgotten entries
//! that were committed with its help. So a leader trusts its log only if *running* voters vouch
//! for it. **The numbers rise unless these voters are a quorum.** Silence vouches for nothing:
//!
//! - A new leader counts its votes, including those that arrive just after it has won. A voter that
//!   merely follows it may have had a committed entry that the leader has overwritten.
//! - A leader to which a started voter connects counts the responses to a new round of heartbeats.
//!   The other voters may have replaced it while it was paused.
//!
//! A node counts a voter as running again once the node has caught up since that voter's hello,
//! because it then has all that the voter may have forgotten. So a rolling restart causes no rise.

use std::collections::BTreeSet;

use quorumd_base::{Index, Instant, NodeId, ReadContext, Term, WallMillis, mutant};

use super::clocks::Clocks;
use super::short_rise::DoubtfulRise;
use crate::raft::{Body, Campaign, Message};
use crate::replica::{Now, Replica};
use crate::state::{EpochStart, Operation};

/// What this node knows about the starts of the voters.
#[derive(Debug, Default)]
pub(crate) struct Starts {
    /// The voters that have started since this node last began to catch up.
    new: BTreeSet<NodeId>,
    /// The voters that count as running once this node has caught up.
    covered: BTreeSet<NodeId>,
    catch_up: CatchUp,
    /// The voters that have voted for this node in a term.
    votes: (Term, BTreeSet<NodeId>),
    trust: Trust,
    /// The clocks of the voters that have started, or of all if this node has.
    clocks: Clocks,
    /// The time of another leader's rise that this node has just applied.
    applied_rise: Option<WallMillis>,
    doubtful_rise: Option<DoubtfulRise>,
    /// The time of a rise that the cluster's format has not allowed.
    postponed: Option<WallMillis>,
}

/// A follower's read for the voters in [`Starts::covered`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CatchUp {
    #[default]
    Idle,
    Requested(ReadContext),
    Confirmed(Index),
}

/// Whether running voters vouch for a leader's log.
#[derive(Debug, Default)]
enum Trust {
    #[default]
    Vouched,
    /// The votes so far are not enough.
    Elected {
        deadline: Instant,
    },
    /// The leader collects the responses to the rounds of heartbeats after `round`.
    Asking {
        round: u64,
        responded: BTreeSet<NodeId>,
        deadline: Instant,
    },
    Lacking,
}

/// What a leader must do about the starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It does not know yet.
    Wait,
    KeepNumbers,
    RiseTo(WallMillis),
    /// An earlier rise should have gone to this time.
    Repair(WallMillis),
}

impl Starts {
    pub(super) fn note_start(&mut self, voter: NodeId) {
        self.new.insert(voter);
    }

    fn has_started(&self, voter: NodeId) -> bool {
        self.new.contains(&voter) || self.covered.contains(&voter)
    }

    /// Returns true if the leader has something to decide.
    pub(super) fn need_verdict(&self) -> bool {
        !self.new.is_empty() || !matches!(self.trust, Trust::Vouched)
    }

    pub(super) fn forget_doubtful_rise(&mut self) {
        self.doubtful_rise = None;
    }

    /// Remembers a rise that the cluster's format does not allow yet.
    pub(super) fn postpone_rise(&mut self, to: WallMillis) {
        self.postponed = Some(to);
    }

    /// Notes that this node has all entries that the covered voters may have forgotten.
    pub(super) fn caught_up(&mut self) {
        self.covered.clear();
        self.clocks.keep_only(&self.new);
        self.catch_up = CatchUp::Idle;
    }

    /// Handles a confirmed read index.
    pub(crate) fn read_confirmed(&mut self, context: ReadContext, index: Index) {
        if self.catch_up == CatchUp::Requested(context) {
            self.catch_up = CatchUp::Confirmed(index);
        }
    }

    /// Handles the end of a read index request that has failed.
    pub(crate) fn read_aborted(&mut self, context: ReadContext) {
        if self.catch_up == CatchUp::Requested(context) {
            self.begin_again();
        }
    }

    fn begin_again(&mut self) {
        self.new.append(&mut self.covered);
        self.catch_up = CatchUp::Idle;
    }
}

impl Replica {
    /// Records what the hello of a member says about its start and its clock.
    pub(crate) fn note_hello(&mut self, peer: NodeId, now: Now) {
        if !self.options.follows_clock {
            return;
        }
        let Some(profile) = self.known_peers().profiles().get(&peer).cloned() else { return };

        let has_started = profile.absence.is_some() && self.raft.membership().is_voter(peer);
        if has_started {
            self.starts.note_start(peer);
            self.ask_running_voters(now.instant);
        }

        // A member of 0.8.0 tells its time only with an absence.
        let Some(wall) = profile.clock.or(profile.absence.map(|absence| absence.until)) else {
            return;
        };
        if has_started || self.starts.has_started(self.node) {
            self.starts.clocks.record(peer, wall, now.instant);
        }
        if let Some(rise) = &mut self.starts.doubtful_rise
            && let Some(member) = self.raft.membership().members().get(&peer)
        {
            rise.note_clock(&member.name, wall, now.instant);
        }
    }

    /// Notes an applied operation, which may have raised the numbers.
    pub(crate) fn note_raised_numbers(&mut self, operation: &Operation) {
        let (Operation::Jump { start: EpochStart { revision, .. }, .. }
        | Operation::Rise { revision }) = operation
        else {
            return;
        };
        let to = EpochStart::time_at(*revision);
        if let (Operation::Jump { .. }, Some(rise)) = (operation, &mut self.starts.doubtful_rise) {
            rise.note_jump(to);
        }
        // A repair follows its leader's clock, which may be the slow one.
        let may_repair = matches!(operation, Operation::Jump { has_lost_writes: true, .. });
        let is_own = self.has_appended_new_epoch();
        self.starts.applied_rise = Some(to).filter(|_| !may_repair && !is_own);
    }

    /// Returns true if a rise was postponed or too short.
    pub(super) fn owes_rise(&self) -> bool {
        self.starts.postponed.is_some() || self.short_rise().is_some()
    }

    fn short_rise(&self) -> Option<&DoubtfulRise> {
        self.starts.doubtful_rise.as_ref().filter(|rise| rise.is_short() && self.has_rises())
    }

    /// Remembers a rise if it may have been short. Otherwise the doubt about an earlier one stays.
    fn note_rise(&mut self, to: WallMillis, now: Now) {
        let clocks = self.clocks_with_own(now);
        if let Some(rise) = DoubtfulRise::of(to, &clocks, self.raft.membership(), now.instant) {
            self.starts.doubtful_rise = Some(rise);
        }
    }

    fn ask_running_voters(&mut self, now: Instant) {
        let Some(round) = self.raft.last_round() else { return };
        let deadline = match self.starts.trust {
            Trust::Lacking => return,
            Trust::Elected { .. } if !self.is_elected_by_running() => {
                self.starts.trust = Trust::Lacking;
                return;
            }
            Trust::Asking { deadline, .. } => deadline,
            Trust::Elected { .. } | Trust::Vouched => {
                now + self.options.raft.election_timeout.divided_by(2)
            }
        };
        self.starts.trust = Trust::Asking { round, responded: BTreeSet::new(), deadline };

        // Without the round, nobody responds, and the numbers rise.
        let context = self.next_context();
        let _ = self.raft.read(now, context);
    }

    /// Notes a message in which a voter vouches for this node.
    pub(crate) fn note_support(&mut self, message: &Message) {
        if message.term != self.raft.term() {
            return;
        }
        match (&message.body, &mut self.starts.trust) {
            (Body::VoteResponse { granted: true, campaign, .. }, _)
                if *campaign != Campaign::PreVote =>
            {
                if self.starts.votes.0 != message.term {
                    self.starts.votes = (message.term, BTreeSet::new());
                }
                self.starts.votes.1.insert(message.from);
            }
            (
                Body::HeartbeatResponse { round, .. },
                Trust::Asking { round: last, responded, .. },
            ) if round > last => {
                responded.insert(message.from);
            }
            _ => {}
        }
    }

    /// Judges the election that this node has won, if it has. Called when the leadership changes.
    pub(crate) fn judge_election(&mut self, now: Instant) {
        self.starts.begin_again();
        let is_judged = self.leadership.leads && self.options.follows_clock;
        self.starts.trust = if is_judged && !self.is_elected_by_running() {
            Trust::Elected { deadline: now + self.options.raft.heartbeat_interval }
        } else {
            Trust::Vouched
        };
    }

    fn is_elected_by_running(&self) -> bool {
        mutant!(
            RunningLeaderNeverRises,
            if self.caught_up {
                return true;
            }
        );
        let (term, votes) = &self.starts.votes;
        self.is_running_quorum(|voter| *term == self.raft.term() && votes.contains(&voter))
    }

    /// Returns true if this node and the voters that vouch for it are a quorum of running voters.
    fn is_running_quorum(&self, vouches: impl Fn(NodeId) -> bool) -> bool {
        let is_running = self.known_peers().profile().absence.is_none();
        self.raft.membership().is_quorum(|voter| match voter == self.node {
            true => is_running,
            false => vouches(voter) && !self.starts.has_started(voter),
        })
    }

    /// Returns a leader's verdict. Unless it must wait, the verdict covers all starts so far.
    pub(super) fn judge_starts(&mut self, now: Now) -> Verdict {
        let is_vouched = match &self.starts.trust {
            Trust::Vouched => true,
            Trust::Elected { .. } if self.is_elected_by_running() => true,
            Trust::Elected { deadline }
                if now.instant < *deadline && self.is_running_quorum(|_| true) =>
            {
                return Verdict::Wait;
            }
            Trust::Asking { responded, .. }
                if self.is_running_quorum(|voter| responded.contains(&voter)) =>
            {
                true
            }
            Trust::Asking { deadline, .. }
                if now.instant < *deadline && self.is_running_quorum(|it| self.follows(it)) =>
            {
                return Verdict::Wait;
            }
            Trust::Asking { .. } | Trust::Elected { .. } | Trust::Lacking => false,
        };

        self.starts.trust = Trust::Vouched;
        self.starts.covered.append(&mut self.starts.new);
        // A postponed rise stays until it is applied, because this leader's entry may be lost.
        let postponed = self.starts.postponed.filter(|&time| self.is_behind_time(time));
        self.starts.postponed = postponed;
        let estimate = self.clocks_with_own(now).time(self.raft.membership(), now.instant);
        let estimate = estimate.filter(|_| !is_vouched);
        let time = estimate.max(postponed);

        if let Some(repair) = self.short_rise().map(|rise| rise.repair(now)) {
            return Verdict::Repair(time.map_or(repair, |time| time.max(repair)));
        }
        if let Some(estimate) = estimate {
            self.note_rise(estimate, now);
        }
        time.map_or(Verdict::KeepNumbers, Verdict::RiseTo)
    }

    fn clocks_with_own(&self, now: Now) -> Clocks {
        let mut clocks = self.starts.clocks.clone();
        clocks.record(self.node, now.wall, now.instant);
        clocks
    }

    /// Returns true if the voter has recently responded to this leader.
    fn follows(&self, voter: NodeId) -> bool {
        self.raft.progress(voter).is_some_and(|it| it.recent_active && it.matched > Index(0))
    }

    /// Lets a follower note the clocks at a rise, and catch up after voters have started.
    pub(crate) fn follow_starts(&mut self, now: Now) {
        if let Some(to) = self.starts.applied_rise.take() {
            self.note_rise(to, now);
        }

        match self.starts.catch_up {
            CatchUp::Confirmed(index) if self.view().machine.applied_index() >= index => {
                self.starts.caught_up();
            }
            CatchUp::Confirmed(_) | CatchUp::Requested(_) => return,
            CatchUp::Idle => {}
        }
        if self.starts.new.is_empty() || self.leadership.leads || !self.may_serve() {
            return;
        }

        let context = self.next_context();
        if self.raft.read(now.instant, context).is_ok() {
            let Starts { new, covered, catch_up, .. } = &mut self.starts;
            covered.append(new);
            *catch_up = CatchUp::Requested(context);
        }
    }
}
