//! Changes the members of the cluster: sends an operator's request to the leader, and carries it
//! out there.
//!
//! `raft/` decides how one configuration follows another in the log. `own_membership.rs` handles
//! the removal of this node.
//!
//! # Steps of a change
//!
//! 1. A request names the complete target set of members, and the configuration that the operator
//!    has seen. The leader accepts the request if that configuration is still current, no other
//!    change is in progress, and a majority of the target voters responds. An operator can override
//!    the last condition by force.
//! 2. If the change adds voters, the leader first appends a configuration in which the new ones are
//!    learners, with the wanted set as its *goal*. The goal is in the log, so a new leader
//!    continues the change.
//! 3. When every new voter responds and has caught up, the leader appends the wanted set itself. If
//!    more than one vote differs, the core makes this a joint configuration, and leaves it
//!    automatically.
//!
//! A lost response is harmless: repeating a request for the same set changes nothing. A request
//! that arrives late is rejected, because the configuration that it was based on is no longer
//! current.
//!
//! # Catching up
//!
//! Catching up is measured in rounds (Ongaro's dissertation, section 4.2.1). A round begins with
//! the leader's last index at that time, and ends when the member has acknowledged that index as
//! durable. A member has caught up if its last round took at most one election timeout, and the
//! current round has not taken longer yet. If such a member gets its vote now, commits that need
//! the vote wait no longer than they would for an election.

pub(super) mod addresses;
pub(super) mod known_peers;
pub(super) mod last_member;
pub(super) mod learner_changes;
#[cfg(test)]
mod learners_test;
#[cfg(test)]
mod members_test;
pub(super) mod own_membership;
pub(super) mod routine;
pub(super) mod upgrade;
#[cfg(test)]
mod upgrade_test;

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Index, Instant, NodeId, Span, limits, mutant};

use self::learner_changes::RecentChanges;
use crate::raft::{ChangeError, Goal, Member, Membership, ProgressState, Role, TransferError};
use crate::replica::requests::first_number;
use crate::replica::{Action, Replica, RequestError, Ticket};
use crate::wire::{
    ChangeReport, MembersAction, MembersAnswer, MembersRefusal, MembersReply, MembersRequest,
    Newcomer, PeerMessage, WantedMembers,
};

/// Membership requests from this node's callers, and the progress of a change that this node leads.
///
/// Invariants:
/// - A context is never reused, not even by another boot.
/// - `catching_up` holds only nodes that are voters in the current goal and do not vote yet.
#[derive(Debug, Default)]
pub(super) struct Members {
    contexts_used: u64,
    pending_changes: BTreeMap<u64, PendingChange>,
    catching_up: BTreeMap<NodeId, CatchUp>,
    /// The goal that an operator forces: it is completed even if no quorum of its voters responds.
    forced: Option<Goal>,
    /// The configuration under which this leader has accepted the requests that wait to be
    /// appended.
    pub(super) accepted_under: Index,
    recent_changes: RecentChanges,
}

#[derive(Debug)]
struct PendingChange {
    ticket: Ticket,
    action: MembersAction,
    /// When the request was last sent to the leader. `None` if it has to be sent now.
    sent: Option<Instant>,
    was_sent: bool,
    /// The leader at the time when the request was first sent.
    leader: Option<NodeId>,
}

/// One round of catching up.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    target: Index,
    started: Instant,
    /// True if the previous round took at most one election timeout.
    short: bool,
}

impl Members {
    pub(super) fn of_boot(boot: quorumd_base::Boot) -> Self {
        Self { contexts_used: first_number(boot), ..Self::default() }
    }

    /// Adds a request from a caller on this node.
    pub(super) fn queue(&mut self, ticket: Ticket, action: MembersAction) {
        self.contexts_used += 1;
        let change = PendingChange { ticket, action, sent: None, was_sent: false, leader: None };
        self.pending_changes.insert(self.contexts_used, change);
    }

    /// Marks the requests that were sent before `sent_before` to be sent again.
    pub(super) fn resend(&mut self, sent_before: Instant) {
        for change in self.pending_changes.values_mut() {
            change.sent = change.sent.filter(|&sent| sent >= sent_before);
        }
    }

    /// Removes the request of a caller that gets no reply. Returns the error for the caller:
    /// `OutcomeUnknown` if the request may still be carried out, otherwise `error`. Without
    /// `error`, the request has timed out.
    pub(super) fn give_up(
        &mut self,
        ticket: Ticket,
        error: Option<RequestError>,
    ) -> Option<RequestError> {
        let mut removed = self.pending_changes.extract_if(.., |_, change| change.ticket == ticket);
        let (_, change) = removed.next()?;
        let changes =
            matches!(change.action, MembersAction::Cancel { .. } | MembersAction::Change(_));
        Some(match change.was_sent {
            true if changes => RequestError::OutcomeUnknown,
            true => error.unwrap_or(RequestError::Timeout),
            false => error.unwrap_or(RequestError::NoLeader),
        })
    }

    fn is_caught_up(&self, node: NodeId, now: Instant, timeout: Span) -> bool {
        let round = self.catching_up.get(&node);
        round.is_some_and(|round| round.short && now.since(round.started) <= timeout)
    }
}

impl Replica {
    /// Returns the number by which requests name the current configuration, which is the same on
    /// all members. The core alone cannot tell it: after a restart or a snapshot it knows only that
    /// the configuration is not newer than the start of the log.
    pub fn members_index(&self) -> Index {
        let in_log = self.raft.membership_index();
        let view = self.view();
        let is_applied = in_log <= view.machine.applied_index();
        mutant!(MembersIndexFromCut, return in_log);
        if is_applied { view.machine.members_index().unwrap_or(in_log) } else { in_log }
    }

    /// Sends the requests of this node's callers to the leader.
    pub(super) fn route_members(&mut self, now: Instant) {
        let Some(leader) = self.leadership.leader else { return };
        if self.members.pending_changes.is_empty() {
            return;
        }

        let due = self.members.pending_changes.iter().filter(|(_, change)| change.sent.is_none());
        let due: Vec<(u64, MembersAction)> =
            due.map(|(&context, change)| (context, change.action.clone())).collect();
        for (context, action) in due {
            let Some(change) = self.members.pending_changes.get_mut(&context) else { continue };
            let before = *change.leader.get_or_insert(leader);
            if let MembersAction::Transfer { to } = action
                && to.map_or(before != leader, |to| to == leader)
            {
                // The transfer is complete: this order caused it, or `to` was the leader already.
                let reply = MembersReply::Report(self.change_report(now));
                self.reply_to_change(context, reply);
                continue;
            }
            change.sent = Some(now);
            change.was_sent = true;
            if leader == self.node {
                let reply = self.execute_change(now, self.node, &action);
                self.receive_change_reply(context, reply);
            } else {
                let request = MembersRequest { context, order: action };
                self.send(leader, PeerMessage::Members(request));
            }
        }
    }

    /// Handles a request that a peer forwarded for one of its callers.
    pub(super) fn receive_change(&mut self, now: Instant, from: NodeId, request: &MembersRequest) {
        let reply = self.execute_change(now, from, &request.order);
        // The caller on that node waits until it has the configuration of the reply.
        self.raft.expedite(from, self.raft.membership_index());
        let response = MembersAnswer { context: request.context, reply };
        self.send(from, PeerMessage::MembersAnswer(response));
    }

    /// Handles the leader's reply to a request from this node.
    pub(super) fn receive_change_reply(&mut self, context: u64, reply: MembersReply) {
        let Some(change) = self.members.pending_changes.get(&context) else { return };
        let again = matches!(
            (&change.action, &reply),
            // The transfer has only begun. The caller gets its response when the leader changes.
            (MembersAction::Transfer { .. }, MembersReply::Report(_))
                | (_, MembersReply::Refused(MembersRefusal::Busy | MembersRefusal::NotLeader))
        );
        if !again {
            self.reply_to_change(context, reply);
        }
    }

    fn reply_to_change(&mut self, context: u64, reply: MembersReply) {
        if let Some(change) = self.members.pending_changes.remove(&context) {
            self.respond_to_members_request(change.ticket, Ok(reply));
        }
    }

    pub(super) fn respond_to_members_request(
        &mut self,
        ticket: Ticket,
        result: Result<MembersReply, RequestError>,
    ) {
        if self.callers.remove(ticket) {
            self.actions.push(Action::MembersReply { ticket, result });
        }
    }

    fn execute_change(
        &mut self,
        now: Instant,
        from: NodeId,
        action: &MembersAction,
    ) -> MembersReply {
        if self.raft.role() != Role::Leader {
            return MembersReply::Refused(MembersRefusal::NotLeader);
        }
        if !matches!(action, MembersAction::Report) && !self.may_administer(from) {
            return MembersReply::Refused(MembersRefusal::Forbidden);
        }
        let taken = match action {
            MembersAction::Cancel { base } => self.cancel_change(now, *base),
            MembersAction::Change(wanted) => self.begin_change(now, wanted),
            MembersAction::Report => Ok(()),
            MembersAction::Transfer { to } => self.begin_transfer(now, *to),
        };
        self.published.status = true;
        match taken {
            Ok(()) => MembersReply::Report(self.change_report(now)),
            Err(refusal) => MembersReply::Refused(refusal),
        }
    }

    fn begin_transfer(&mut self, now: Instant, to: Option<NodeId>) -> Result<(), MembersRefusal> {
        let to = to.or_else(|| self.fit_successor(now)).or_else(|| self.raft.successor(|_| true));
        let to = to.ok_or(MembersRefusal::NoSuccessor)?;
        match self.raft.transfer(now, to) {
            Ok(()) | Err(TransferError::LeadsAlready) => Ok(()),
            Err(TransferError::NotLeader { .. }) => Err(MembersRefusal::NotLeader),
            Err(TransferError::NotVoter { .. }) => Err(MembersRefusal::NotVoter),
            Err(_) => Err(MembersRefusal::SuccessorNotReady),
        }
    }

    fn cancel_change(&mut self, now: Instant, base: Index) -> Result<(), MembersRefusal> {
        let current = self.raft.membership();
        if current.is_joint() {
            return Err(MembersRefusal::UnderWay);
        }
        if current.goal().is_none() {
            return Ok(());
        }
        let without =
            current.clone().with_goal(None).expect("a configuration without a goal is valid");
        self.check_base(base)?;
        self.append_members(now, without)
    }

    fn begin_change(&mut self, now: Instant, wanted: &WantedMembers) -> Result<(), MembersRefusal> {
        let target = wanted_membership(wanted)?;
        let goal = wanted.goal();
        let current = self.raft.membership();
        if leads_to(current, &target, &goal) {
            if wanted.force {
                self.members.forced = Some(goal);
            }
            return Ok(());
        }

        if current.is_joint() || (current.goal().is_some() && !wanted.supersede) {
            return Err(MembersRefusal::UnderWay);
        }
        self.check_base(wanted.base)?;

        if !wanted.force {
            let silent = self.unresponsive_voters(target.voters());
            if !is_majority(target.voters().len() - silent.len(), target.voters().len()) {
                let voters = u32::try_from(target.voters().len()).unwrap_or(u32::MAX);
                return Err(MembersRefusal::QuorumLost { silent, voters });
            }
        }

        // New voters begin as learners, so that no quorum depends on them while they catch up.
        let newcomers = target.voters().difference(current.voters()).next().is_some();
        let next = if newcomers {
            with_new_voters_as_learners(current, &target, goal.clone())
        } else {
            target
        };
        if next.members().len() > limits::MEMBERS_MAX {
            return Err(MembersRefusal::TooManyMembers);
        }

        self.append_members(now, next)?;
        self.members.forced = wanted.force.then_some(goal);
        Ok(())
    }

    /// Checks that a request is based on the current configuration, and that this configuration is
    /// committed.
    fn check_base(&self, base: Index) -> Result<(), MembersRefusal> {
        if base != self.members_index() {
            return Err(MembersRefusal::ChangedMeanwhile);
        }
        if self.raft.committed_membership().0 != self.raft.membership_index() {
            return Err(MembersRefusal::Busy);
        }
        Ok(())
    }

    fn append_members(&mut self, now: Instant, next: Membership) -> Result<(), MembersRefusal> {
        match self.raft.change_membership(now, next) {
            Ok(_) | Err(ChangeError::Unchanged) => Ok(()),
            Err(ChangeError::NotLeader { .. }) => Err(MembersRefusal::NotLeader),
            Err(ChangeError::TooManyMembers { .. }) => Err(MembersRefusal::TooManyMembers),
            Err(ChangeError::TooManyVoters { .. }) => Err(MembersRefusal::TooManyVoters),
            Err(_) => Err(MembersRefusal::Busy),
        }
    }

    /// Continues the change under way as far as possible, if this node leads. Called with every
    /// poll; a leader is polled at least with every heartbeat.
    pub(super) fn continue_change(&mut self, now: Instant) {
        let membership = self.raft.membership();
        let leads = self.raft.role() == Role::Leader;
        let goal = if leads { membership.goal().cloned() } else { None };
        let Some(goal) = goal else {
            self.members.catching_up.clear();
            self.members.forced = None;
            return;
        };

        let newcomers: BTreeSet<NodeId> =
            goal.voters.difference(membership.voters()).copied().collect();
        self.update_catch_up_rounds(now, &newcomers);
        let is_settled = !membership_is_open(&self.raft);
        let timeout = self.options.raft.election_timeout;
        let ready = newcomers.iter().all(|&node| self.members.is_caught_up(node, now, timeout));
        if !is_settled || !ready {
            return;
        }

        let silent = self.unresponsive_voters(&goal.voters);
        let alive = goal.voters.len() - silent.len();
        if !is_majority(alive, goal.voters.len()) && self.members.forced.as_ref() != Some(&goal) {
            return;
        }

        let members = self.raft.membership().members().iter();
        let members = members
            .filter(|(node, _)| goal.voters.contains(node) || goal.learners.contains(node))
            .map(|(&node, member)| (node, member.clone()))
            .collect();
        let target = Membership::new(goal.voters, BTreeSet::new(), goal.learners, members)
            .expect("a goal has a voter, and each node in it is a member and occurs once");

        // If the core rejects the change, for example during a leadership transfer, the next poll
        // retries.
        if self.append_members(now, target).is_ok() {
            self.published.status = true;
        }
    }

    /// Updates the catch-up rounds of the new voters.
    fn update_catch_up_rounds(&mut self, now: Instant, newcomers: &BTreeSet<NodeId>) {
        let timeout = self.options.raft.election_timeout;
        let last = self.raft.last_index();
        self.members.catching_up.retain(|node, _| newcomers.contains(node));
        for &node in newcomers {
            let Some(progress) = self.raft.progress(node) else { continue };
            let fresh = CatchUp { target: last, started: now, short: false };
            let round = self.members.catching_up.entry(node).or_insert(fresh);
            if !progress.recent_active {
                *round = fresh;
            } else if progress.matched >= round.target {
                let short = now.since(round.started) <= timeout;
                *round = CatchUp { target: last, started: now, short };
            }
        }
    }

    /// Returns those of `voters` that are members and have not responded for an election timeout. A
    /// node that is not a member yet does not count: it must respond before it gets a vote.
    fn unresponsive_voters(&self, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let is_silent = |node: NodeId| {
            let progress = self.raft.progress(node);
            node != self.node && progress.is_some_and(|progress| !progress.recent_active)
        };
        voters.iter().copied().filter(|&node| is_silent(node)).collect()
    }

    /// Reports the progress of the change under way. The lists are empty if there is no change, or
    /// if another node leads.
    pub(super) fn change_report(&self, now: Instant) -> ChangeReport {
        let membership = self.raft.membership();
        let index = self.members_index();
        let last_index = self.raft.last_index();
        let mut report = ChangeReport { index, last_index, ..ChangeReport::default() };
        if !self.leadership.leads {
            return report;
        }
        let Some(goal) = membership.goal() else { return report };

        let timeout = self.options.raft.election_timeout;
        for &node in goal.voters.difference(membership.voters()) {
            let Some(progress) = self.raft.progress(node) else { continue };
            report.newcomers.push(Newcomer {
                node,
                active: progress.recent_active,
                matched: progress.matched,
                snapshot: progress.cut_off || progress.state == ProgressState::Snapshot,
                caught_up: self.members.is_caught_up(node, now, timeout),
            });
        }

        let silent = self.unresponsive_voters(&goal.voters);
        if !is_majority(goal.voters.len() - silent.len(), goal.voters.len()) {
            report.silent = silent;
        }
        report
    }
}

/// Returns true if the configuration in force is joint or not committed yet.
fn membership_is_open(raft: &crate::raft::Raft) -> bool {
    raft.membership().is_joint() || raft.committed_membership().0 != raft.membership_index()
}

fn is_majority(some: usize, all: usize) -> bool {
    2 * some > all
}

/// Returns true if `current` is the wanted set, or has it as its goal.
fn leads_to(current: &Membership, target: &Membership, goal: &Goal) -> bool {
    let mut records = target.members().iter();
    if !records.all(|(node, member)| current.members().get(node) == Some(member)) {
        return false;
    }
    match current.goal() {
        Some(current) => current == goal,
        None => current.voters() == target.voters() && current.learners() == target.learners(),
    }
}

/// Returns the configuration in which the new voters are learners. All other members keep their
/// role.
fn with_new_voters_as_learners(
    current: &Membership,
    target: &Membership,
    goal: Goal,
) -> Membership {
    let mut members: BTreeMap<NodeId, Member> = current.members().clone();
    members.extend(target.members().iter().map(|(&node, member)| (node, member.clone())));
    let voters = current.voters().clone();
    let learners = members.keys().copied().filter(|node| !voters.contains(node)).collect();
    Membership::new(voters, BTreeSet::new(), learners, members)
        .and_then(|next| next.with_goal(Some(goal)))
        .expect("every voter and learner of the merged configuration is a member")
}

/// Returns the configuration that a request specifies.
fn wanted_membership(wanted: &WantedMembers) -> Result<Membership, MembersRefusal> {
    if wanted.voters.is_empty() {
        return Err(MembersRefusal::NoVoter);
    }
    if wanted.voters.len() > limits::VOTERS_MAX {
        return Err(MembersRefusal::TooManyVoters);
    }
    let all = wanted.voters.iter().chain(&wanted.learners);
    let members: BTreeMap<NodeId, Member> =
        all.map(|(&node, member)| (node, member.clone())).collect();
    if members.len() > limits::MEMBERS_MAX {
        return Err(MembersRefusal::TooManyMembers);
    }
    let names: BTreeSet<&String> = members.values().map(|member| &member.name).collect();
    if names.len() < members.len() {
        return Err(MembersRefusal::NameTwice);
    }
    let voters = wanted.voters.keys().copied().collect();
    let learners = wanted.learners.keys().copied().collect();
    Membership::new(voters, BTreeSet::new(), learners, members)
        .map_err(|_| MembersRefusal::Malformed)
}
