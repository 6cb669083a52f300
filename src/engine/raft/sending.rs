//! Chooses what a leader sends to each member: to voters as much as their windows allow, to
//! learners in rounds.
//!
//! `progress` tracks how far each member is. `change` limits which part of the log a member may
//! get.
//!
//! There may be many learners, and no commit depends on their acknowledgements. So each learner
//! gets only committed entries, together with the commit index, and one append at a time. Each
//! round of appends to learners is followed by a pause, whose length is proportional to the number
//! of learners in the round. So all learners together cost a limited number of messages per second,
//! whatever the write load is. Entries that are written during a pause are sent in one append. The
//! first round after an idle time starts at once, unless its entries are routine (`urgency`).

use quorumd_base::{Index, Instant, NodeId, Span, mutant};

use super::log::Log;
use super::progress::PeerProgress;
use super::roles::State;
use super::{Body, Entry, Message, Options, Raft, change};

/// Size in bytes of the entries that an append to a learner may always have, however many learners
/// there are.
const LEARNER_APPEND_BYTES: usize = 64 * 1024;

/// The schedule of appends and heartbeats for members without a vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LearnerSchedule {
    /// The earliest time of the next round of appends.
    round_at: Instant,
    /// True if a member is waiting for the next round.
    is_round_pending: bool,
    /// Number of heartbeats since the term began.
    heartbeats_sent: u64,
}

impl LearnerSchedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { round_at: now, is_round_pending: false, heartbeats_sent: 0 }
    }

    /// Returns the time of the next round, if a member is waiting for it.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.is_round_pending.then_some(self.round_at)
    }
}

impl Raft {
    /// Runs the leader's timers that have expired.
    pub(super) fn leader_timeout(&mut self) {
        let now = self.now;
        if self.transfer_deadline().is_some_and(|deadline| now >= deadline) {
            self.abort_transfer();
        }
        let State::Leader(leader) = &mut self.state else { return };
        if leader.learner_schedule.deadline().is_some_and(|deadline| now >= deadline) {
            leader.learner_schedule.is_round_pending = false;
            leader.dirty = true;
        }
        leader.dirty |= leader.due_entries.timeout(self.commit, now);
        if now >= leader.heartbeat_at {
            self.heartbeat_due();
        }
    }

    /// Returns the time at which the next timer of the leader expires.
    pub(super) fn leader_deadline(&self) -> Option<Instant> {
        let State::Leader(leader) = &self.state else { return None };
        let others = [
            self.transfer_deadline(),
            leader.learner_schedule.deadline(),
            leader.due_entries.deadline(),
        ];
        others.into_iter().flatten().chain([leader.heartbeat_at]).min()
    }

    /// Returns the receivers of the heartbeat that is due: all voters, and in some heartbeats the
    /// other members too, at least once in a third of their timeout.
    pub(super) fn heartbeat_receivers(&mut self) -> Vec<NodeId> {
        let interval = self.options.heartbeat_interval.as_micros().max(1);
        let heartbeats_per_round =
            (self.options.member_timeout().as_micros() / 3 / interval).max(1);
        let State::Leader(leader) = &mut self.state else { return Vec::new() };

        let schedule = &mut leader.learner_schedule;
        let includes_learners = schedule.heartbeats_sent.is_multiple_of(heartbeats_per_round);
        schedule.heartbeats_sent += 1;

        let membership = self.configurations.current();
        let is_receiver = |node: &&NodeId| includes_learners || membership.is_voter(**node);
        leader.progress.keys().filter(is_receiver).copied().collect()
    }

    /// Sends each member the entries that it lacks: to voters as much as their windows allow, to
    /// other members one append when their round is due.
    pub(super) fn send_appends(&mut self) {
        let Raft { state, log, options, now, commit, term, node, out, configurations, .. } = self;
        let State::Leader(leader) = state else { return };
        let now = *now;
        let commit = *commit;
        let log_last = log.last_index();
        let membership = configurations.current();

        // The learners share one window, so each gets a smaller append when there are many.
        let learners = leader.progress.keys().filter(|id| !membership.is_voter(**id)).count();
        let learner_bytes = options.inflight_bytes_max / learners.max(1);
        let learner_bytes = learner_bytes.max(LEARNER_APPEND_BYTES).min(options.append_bytes_max);

        let due = leader.due_entries.advance(commit, learners, options, now);
        let is_round_due = now >= leader.learner_schedule.round_at;
        let mut is_round_pending = false;
        let mut learners_in_round = 0;
        for (member, peer_progress) in &mut leader.progress {
            peer_progress.compare_with(commit);
            let removed = leader.removed.get(member);

            if peer_progress.needs_snapshot(log) {
                if removed.is_none() && peer_progress.await_snapshot(now, options.member_timeout())
                {
                    out.snapshots.push(*member);
                }
                continue;
            }

            // A removed member gets only committed entries, and none after its removal.
            let limit = match removed {
                Some(removed) => Some(removed.index().min(commit)),
                None => change::send_limit(configurations, commit, *member),
            };
            mutant!(RemovedNodeGetsLaterEntries, let limit = removed.map(|_| commit).or(limit));
            let last = limit.map_or(log_last, |limit| limit.min(log_last));

            let mut send = |body| {
                out.messages.push(Message { from: *node, to: *member, term: *term, body });
            };
            if membership.is_voter(*member) {
                while !peer_progress.is_paused(options) && peer_progress.needs_append(last, commit)
                {
                    let portion = Portion { last, bytes_max: options.append_bytes_max };
                    send(next_body(peer_progress, log, options, portion, commit, now));
                }
            } else if !peer_progress.awaits_response() && peer_progress.needs_append(last, commit) {
                let lacks_only_routine =
                    peer_progress.next() <= last && peer_progress.can_wait(due);
                if lacks_only_routine && removed.is_none() {
                    continue;
                }

                if is_round_due {
                    let portion = Portion { last, bytes_max: learner_bytes };
                    send(next_body(peer_progress, log, options, portion, commit, now));
                    learners_in_round += 1;
                } else {
                    is_round_pending = true;
                }
            }
        }

        // The pause grows with the round, which limits the messages per second to all learners.
        leader.learner_schedule.is_round_pending = is_round_pending;
        if learners_in_round > 0 {
            let pause = options.learner_pause.as_micros().saturating_mul(learners_in_round);
            leader.learner_schedule.round_at = now + Span::from_micros(pause);
        }
    }
}

/// The limits of one append: its last entry and its size.
struct Portion {
    last: Index,
    bytes_max: usize,
}

/// Creates the next append for the member of `peer_progress`, or a commit notice if the member
/// lacks only the commit index. Records it as sent.
fn next_body(
    peer_progress: &mut PeerProgress,
    log: &Log,
    options: &Options,
    portion: Portion,
    commit: Index,
    now: Instant,
) -> Body {
    let prev_index = peer_progress.next().previous();
    let prev_term = log.term_at(prev_index).expect("the log holds what this member needs");
    let Portion { last, bytes_max } = portion;

    if !peer_progress.is_probing() && peer_progress.next() > last {
        peer_progress.sent(prev_index, 0, commit, now);
        let index = commit.min(prev_index);
        let entry_term = log.term_at(index).expect("neither index is before the log");
        return Body::CommitNotice { index, entry_term };
    }

    let entries = log.slice(peer_progress.next(), last, bytes_max, options.append_entries_max);
    let last_sent = entries.last().map_or(prev_index, |entry| entry.index);
    peer_progress.sent(last_sent, entries.iter().map(Entry::size_bytes).sum(), commit, now);
    Body::AppendRequest { prev_index, prev_term, entries, commit }
}
