//! Announces that this daemon stops, so that short leases outlast its restart.
//!
//! The announcement is a lease that nobody renews (`state/restart.rs`). Until it expires, no leader
//! ends the leases that it names, so this node can guarantee their holders the time of the
//! announcement. The next start cannot withdraw it, because the holders rely on the extended lease
//! deadlines.
//!
//! No loop of restarts keeps a dead holder, for two reasons:
//!
//! - An announcement names only leases that this boot has granted, adopted or renewed.
//! - A leader that has just started counts each lease anew. So an announcement stores its end on
//!   this host's clocks, and a later boot ends it once they have passed that time (`ends/`).
//!
//! An announcement counts from its submission, so every wait uses it up. [`PlannedRestart`]
//! therefore repeats it until the holders know of a recent one, the majority is gone, or the time
//! is up. Every host writes each announcement and its expiry to disk, so a quick stop sends one.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Boot, Feature, Instant, LeaseId, NodeId, Span, limits, mutant};

use crate::replica::{DeadlineState, LeaseDeadline, Moment, Replica, View};
use crate::state::{Bind, Lease, LeaseKind, NewLease, Operation, Owner, Sidecar};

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
/// Time between two announcements.
const ANNOUNCE_EVERY: Span = Span::from_millis(250);
/// An announcement that would be this old when the daemon stops is repeated, whatever the leases.
/// This is [`recent_for`] a lease of 3 s, so that longer leases lose no more of their extension.
const AGE_AT_STOP_MAX: Span = Span::from_millis(850);
/// Longest wait for a slow cluster or a slow holder.
const WAIT_MAX: Span = Span::from_secs(5);

/// The next action of a daemon that was asked to stop.
#[derive(Debug, PartialEq, Eq)]
pub enum RestartAction {
    /// Submit this announcement, without waiting for its result.
    Announce(Box<Operation>),
    /// Go on serving.
    Wait,
    /// Stop now.
    Stop(StopReason),
}

/// Why a daemon stops announcing its restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// Each short lease outlasts a restart, and its holder knows that.
    Ready,
    /// Further waiting would only use up the leases.
    NoMajority,
    /// The cluster or a holder was too slow.
    TimedOut,
}

/// Decides when a daemon that was asked to stop announces its restart, and when it stops.
#[derive(Debug)]
pub struct PlannedRestart {
    node: NodeId,
    boot: Boot,
    sidecar: Sidecar,
    began: Instant,
    /// How long a healthy cluster may be silent.
    election: Span,
    last_announced_at: Instant,
    announce_at: Instant,
    /// Number of announcements that this node has applied.
    accepted: usize,
    first_accepted_at: Option<Instant>,
    /// When the first announcement since the last acceptance was sent. The time at which it was due
    /// would blame the cluster for a pause of this daemon.
    silent_since: Option<Instant>,
    /// The leases that needed an announcement at the earliest stop. Waiting for later ones too
    /// would never end on a busy host.
    awaited: Option<BTreeSet<LeaseId>>,
}

impl PlannedRestart {
    /// Longest time between two calls of [`step`](Self::step).
    pub const STEP_EVERY: Span = Span::from_millis(50);

    /// Begins the stop of this boot of `node`. `election` is the time that an election may take.
    pub fn new(node: NodeId, boot: Boot, sidecar: Sidecar, election: Span, now: Instant) -> Self {
        Self {
            node,
            boot,
            sidecar,
            began: now,
            election,
            last_announced_at: now,
            announce_at: now,
            accepted: 0,
            first_accepted_at: None,
            silent_since: None,
            awaited: None,
        }
    }

    /// Returns what to do at `now`. `is_isolated` tells whether this node is connected neither to a
    /// leader nor to a majority.
    pub fn step(
        &mut self,
        view: &View,
        polls: &Polls,
        is_isolated: impl FnOnce() -> bool,
        now: Moment,
    ) -> RestartAction {
        let Some(notice) = view.restart_notice(self.node, self.sidecar, now) else {
            return RestartAction::Stop(StopReason::Ready);
        };
        let now = now.instant;
        let accepted = self.announcements(view).count();
        if accepted > self.accepted {
            self.accepted = accepted;
            self.silent_since = None;
            self.plan_next_announcement(view, notice.linger, now);
        }

        // Holders that read a stream, or have not polled yet, cannot confirm anything. So each
        // holder gets the time for one poll, whatever has become of the cluster.
        if self.first_accepted_at.is_none_or(|at| now.since(at) >= notice.linger) {
            if self.accepted > 0
                && self.are_leases_covered(view, now)
                && self.are_holders_informed(view, polls, now)
            {
                return RestartAction::Stop(StopReason::Ready);
            }
            if is_isolated() || self.is_silence_costly(view, now) {
                return RestartAction::Stop(StopReason::NoMajority);
            }
            if now.since(self.began) >= WAIT_MAX {
                return RestartAction::Stop(StopReason::TimedOut);
            }
        }

        if now < self.announce_at {
            return RestartAction::Wait;
        }
        self.last_announced_at = now;
        self.silent_since.get_or_insert(now);
        self.announce_at = now + ANNOUNCE_EVERY;
        mutant!(RestartAnnouncedOnce, self.announce_at = now + limits::RESTART_TTL);
        RestartAction::Announce(Box::new(notice.operation))
    }

    /// Returns this boot's announcements that are in force.
    fn announcements<'a>(&self, view: &'a View) -> impl Iterator<Item = &'a Lease> + use<'a> {
        let own = (Bind::Restart, self.node, self.boot);
        view.machine.leases().filter(move |lease| (lease.bind, lease.node, lease.boot) == own)
    }

    /// Returns false if a holder has called only after the announcements so far.
    fn are_leases_covered(&mut self, view: &View, now: Instant) -> bool {
        let announcements = Vec::from_iter(self.announcements(view));
        let leases = Vec::from_iter(view.leases_in_use(self.node, now));
        let awaited = self.awaited.get_or_insert_with(|| leases.iter().map(|it| it.id).collect());

        let mut leases = leases.into_iter().filter(|lease| awaited.contains(&lease.id));
        leases.all(|lease| announcements.iter().any(|it| it.covers(lease)))
    }

    /// After an acceptance, postpones the next announcement if nobody needs it yet.
    fn plan_next_announcement(&mut self, view: &View, linger: Span, now: Instant) {
        // If the last announcement is still recent at the earliest stop, only a late holder needs
        // another one. Whether there is such a holder is not known before then.
        let earliest_stop = *self.first_accepted_at.get_or_insert(now) + linger;
        let age_max =
            view.short_leases(self.node, now).map(recent_for).fold(AGE_AT_STOP_MAX, Span::min);
        if earliest_stop < self.last_announced_at + age_max {
            self.announce_at = self.announce_at.max(earliest_stop);
        }
    }

    /// Returns true if each holder that polls knows the deadline of a recent announcement.
    fn are_holders_informed(&self, view: &View, polls: &Polls, now: Instant) -> bool {
        mutant!(RestartIgnoresHolders, return true);
        let extension = limits::RESTART_TTL.less(limits::deadline_margin(limits::RESTART_TTL));

        view.short_leases(self.node, now).all(|lease| {
            polls.time_left(lease.id, now).is_none_or(|left| left + recent_for(lease) >= extension)
        })
    }

    /// Returns true if the cluster accepts nothing, while an extension or a lease runs out. A
    /// cluster with stalled disks still renews leases, so it is worth waiting for.
    fn is_silence_costly(&self, view: &View, now: Instant) -> bool {
        self.silent_since.is_some_and(|since| now.since(since) >= self.election)
            && (self.accepted > 0 || !view.restart_notice_can_wait(self.node, now))
    }
}

/// Returns for how long an announcement counts as recent for the holder of `lease`.
fn recent_for(lease: &Lease) -> Span {
    ANNOUNCE_EVERY + lease.ttl.divided_by(LINGER_PART_OF_TTL)
}

/// The deadline that the holder of each short lease has last fetched.
///
/// Streams do not count: a holder that was paused cannot tell how old their messages are.
#[derive(Debug, Default)]
pub struct Polls {
    deadlines: BTreeMap<LeaseId, Instant>,
    /// When the deadlines that have passed are removed next.
    prune_at: Instant,
}

impl Polls {
    /// Returns the deadline of a lease, and records that its holder knows it.
    pub fn fetch(&mut self, view: &View, lease: LeaseId, now: Instant) -> Option<LeaseDeadline> {
        if now >= self.prune_at {
            self.deadlines.retain(|_, deadline| *deadline > now);
            self.prune_at = now + limits::RESTART_TTL;
        }

        let lease_deadline = view.deadlines.lease_deadline(lease, now)?;
        if view.machine.lease(lease).is_some_and(Lease::waits_for_restart) {
            self.deadlines.insert(lease, now + lease_deadline.valid_for);
        }
        Some(lease_deadline)
    }

    /// Returns for how long the holder relies on its last poll, if it still does.
    fn time_left(&self, lease: LeaseId, now: Instant) -> Option<Span> {
        let deadline = *self.deadlines.get(&lease)?;
        (deadline > now).then(|| deadline.since(now))
    }
}

impl View {
    /// Returns how `node` announces its restart, or `None` if no lease needs that.
    pub fn restart_notice(
        &self,
        node: NodeId,
        sidecar: Sidecar,
        now: Moment,
    ) -> Option<RestartNotice> {
        let leases = self.leases_in_use(node, now.instant).take(limits::LEASES_MAX);
        let leases: BTreeSet<LeaseId> = leases.map(|lease| lease.id).collect();
        if leases.is_empty() {
            return None;
        }

        let operation = if Feature::ListedRestarts.is_in(self.machine.format()) {
            let deadline = Some(now.after(limits::RESTART_TTL).into());
            let owner = Box::new(Owner { sidecar, number: None, process: None, deadline });
            Operation::AnnounceRestart { leases, owner }
        } else {
            Operation::GrantLease(NewLease::of_restart())
        };

        // Candidates need their entries kept, but have no deadline to fetch.
        let longest = self.short_leases(node, now.instant).map(|lease| lease.ttl).max();
        let linger = longest.unwrap_or_default().divided_by(LINGER_PART_OF_TTL);
        Some(RestartNotice { operation, linger })
    }

    /// Returns true if `node` has short leases and none is at risk. The next start can adopt a
    /// lease only if this daemon has stopped before the lease is lost.
    pub fn restart_notice_can_wait(&self, node: NodeId, now: Instant) -> bool {
        let is_active = |lease: &Lease| {
            self.deadlines
                .lease_deadline(lease.id, now)
                .is_some_and(|it| it.state == DeadlineState::Active)
        };
        let mut leases = self.short_leases(node, now).peekable();
        leases.peek().is_some() && leases.all(is_active)
    }

    /// Returns true if somebody on this host relies on a lease that the next boot can renew.
    pub fn awaits_next_boot(&self, now: Instant) -> bool {
        let is_valid = |lease: &Lease| {
            self.deadlines
                .lease_deadline(lease.id, now)
                .is_some_and(|it| it.state != DeadlineState::Lost)
        };
        self.machine
            .leases()
            .filter(|it| matches!(it.bind, Bind::None | Bind::Process))
            .any(is_valid)
    }

    /// Returns the leases of `node` that a restart would cost, and on which somebody relies.
    fn leases_in_use(&self, node: NodeId, now: Instant) -> impl Iterator<Item = &Lease> {
        self.machine.leases().filter(move |lease| {
            // A candidate relies on its steps. Any deadline shows that it has called this boot.
            let is_used =
                self.deadlines.lease_deadline(lease.id, now).is_some_and(|lease_deadline| {
                    lease_deadline.state != DeadlineState::Lost
                        || lease.kind() == LeaseKind::Candidate
                });
            is_used && lease.node == node && lease.waits_for_restart() && !lease.is_taken_over()
        })
    }

    /// Returns those of these leases whose holders rely on a lease deadline.
    fn short_leases(&self, node: NodeId, now: Instant) -> impl Iterator<Item = &Lease> {
        self.leases_in_use(node, now).filter(|lease| lease.kind() != LeaseKind::Candidate)
    }
}

impl Replica {
    /// Extends the deadlines of the short leases that an announcement covers. The announcement was
    /// submitted at `since`.
    pub(crate) fn restart_announced(
        &mut self,
        view: &mut View,
        announcement: LeaseId,
        since: Instant,
        now: Instant,
    ) {
        let announcement = view.machine.lease(announcement).expect("its entry was just applied");

        // The daemon may have been paused after it chose the end, at which the next boot acts.
        let end = announcement.owner.as_ref().and_then(|owner| owner.deadline);
        let since =
            end.map_or(since, |end| since.min(Moment::from(end).instant - announcement.ttl));

        let covered = view.short_leases(self.node, now).filter(|lease| announcement.covers(lease));
        let leases: Vec<LeaseId> = covered.map(|lease| lease.id).collect();
        for &lease in &leases {
            view.deadlines.prolong(lease, since, limits::RESTART_TTL);
        }
        self.published.deadlines.extend(leases);
    }
}
