//! Proposes a membership change to the leader, and follows it until it is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorumd_base::{Index, NodeId, Span, Term, limits, log};
use quorumd_client::messages::{ChangeDone, Incarnation, MembersMessage};
use tokio::time::Instant;

use super::{accepted_report, knows_members_at, newcomer_views, waits_for};
use crate::api::context::Context;
use crate::api::context::views::node_name;
use crate::enroll::{record_added_hosts, record_removals};
use crate::node::{
    Goal, MembersAction, MembersReply, Membership, NodeStatus, Topic, WantedMembers,
};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::stream::{Framing, MessageSender};

/// Interval between two checks of a change. Some of its progress is visible only on the leader.
const POLL_INTERVAL: Span = Span::from_millis(500);

/// An accepted change that is not complete yet.
pub(super) struct Change {
    context: Arc<Context>,
    action: MembersAction,
    goal: Goal,
    /// The time limit for each request to the leader.
    timeout: Span,
    /// The leader that accepted the change has this term or a later one.
    term: Term,
    /// The log index of the members when the leader accepted the change.
    index: Index,
    pub(super) warnings: Vec<String>,
}

/// The progress of a change.
enum ChangeProgress {
    CatchingUp,
    Done(ChangeDone),
    Joint,
    /// This node has not received the change yet, or an election has lost it.
    NotReceived,
}

impl Change {
    /// Returns when the leader has accepted `action`, which leads to `goal`.
    pub(super) async fn begin(
        context: &Arc<Context>,
        uid: u32,
        action: MembersAction,
        goal: Goal,
        timeout: Span,
    ) -> Result<Self, ApiError> {
        let status = context.node.status();
        let mut line = describe(&action, &status.replica.membership);
        // A host that gives up its vote cannot write the line afterwards.
        if let Some(line) = line.take_if(|_| !goal.voters.contains(&status.replica.node)) {
            context.node.audit(uid, line).await;
        }

        let mut change = Self {
            context: context.clone(),
            action,
            goal,
            timeout,
            term: Term(0),
            index: Index(0),
            warnings: Vec::new(),
        };
        change.propose().await?;
        if let Some(line) = line {
            let node = context.node.clone();
            tokio::spawn(async move { node.audit(uid, line).await });
        }
        Ok(change)
    }

    /// Sends the change to the leader. A repetition cannot undo somebody else's change, because it
    /// is based on the same members as the first request.
    async fn propose(&mut self) -> Result<(), ApiError> {
        if let MembersAction::Change(wanted) = &self.action {
            prepare_change(&self.context, wanted, self.timeout).await?;
        }
        self.term = self.context.node.status().replica.term;
        let reply = self.context.node.order(self.action.clone(), self.timeout).await?;
        self.index = accepted_report(&self.context, reply)?.index;
        Ok(())
    }

    /// Returns true if the entry of the change, which `status` lacks, can never be committed.
    async fn is_lost(&self, status: &NodeStatus) -> bool {
        if status.replica.commit >= self.index {
            return true;
        }

        // The log of a new leader may be shorter, and stay so while nobody writes.
        let term = status.replica.term;
        if term == self.term || self.context.node.view().machine.applied_term() < term {
            return false;
        }
        let reply = self.context.node.order(MembersAction::Report, POLL_INTERVAL).await;
        matches!(reply, Ok(MembersReply::Report(report)) if report.last_index < self.index)
    }

    pub(super) async fn run(mut self, framing: Framing, sender: &MessageSender) {
        let last = match self.until_done(Some((framing, sender))).await {
            Ok(done) => MembersMessage::Done(done),
            Err(failure) => MembersMessage::Error(failure.into_problem()),
        };
        sender.send(framing.encode(None, &last)).await;
    }

    /// Follows the change until it is complete, and sends its progress to `output`.
    pub(super) async fn until_done(
        &mut self,
        output: Option<(Framing, &MessageSender)>,
    ) -> Result<ChangeDone, ApiError> {
        let mut follower = self.context.node.follow(Topic::Status);
        let context = self.context.clone();
        let stopped = context.stopped();
        tokio::pin!(stopped);
        let mut last_message = None;
        let mut last_sent_at = Instant::now();

        loop {
            let status = self.context.node.status();
            let message = match self.step(&status)? {
                ChangeProgress::CatchingUp => Some(self.catching_up().await),
                ChangeProgress::Done(done) => return Ok(done),
                ChangeProgress::Joint => Some(MembersMessage::Joint {
                    index: status.replica.membership_index.get(),
                    waits: status.replica.leader.is_none().then(|| {
                        "no leader yet; an election needs a majority of the voters".to_owned()
                    }),
                }),
                ChangeProgress::NotReceived => {
                    if self.is_lost(&status).await {
                        log::info!("an election has lost a membership change: proposing it again");
                        self.propose().await?;
                    }
                    None
                }
            };

            let is_due = last_sent_at.elapsed() >= limits::PROGRESS_INTERVAL.as_duration();
            if let (Some(message), Some((framing, sender))) = (message, output)
                && (is_due || last_message.as_ref() != Some(&message))
            {
                sender.send(framing.encode(None, &message)).await;
                last_message = Some(message);
                last_sent_at = Instant::now();
            }

            tokio::select! {
                () = &mut stopped => return Err(self.outcome_unknown()),
                () = follower.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL.as_duration()) => {}
            }
        }
    }

    fn step(&self, status: &NodeStatus) -> Result<ChangeProgress, ApiError> {
        let replica = &status.replica;
        let stays = |node| self.goal.voters.contains(node) || self.goal.learners.contains(node);
        if replica.removed.is_some() && !stays(&replica.node) {
            return Ok(ChangeProgress::Done(self.done(status)));
        }
        if !knows_members_at(status, self.index) {
            return Ok(ChangeProgress::NotReceived);
        }

        let members = &replica.membership;
        if members.goal() == Some(&self.goal) {
            return Ok(ChangeProgress::CatchingUp);
        }

        let is_wanted = members.goal().is_none()
            && *members.voters() == self.goal.voters
            && *members.learners() == self.goal.learners;
        // Whatever cancels or replaces a change comes later in the log.
        if !is_wanted && replica.membership_index < self.index {
            return Ok(ChangeProgress::NotReceived);
        }
        if !is_wanted {
            let sentence = "this membership change was cancelled, or replaced by another one";
            return Err(ApiError::conflict(sentence));
        }

        let is_complete = replica.membership_committed && !members.is_joint();
        Ok(if is_complete {
            ChangeProgress::Done(self.done(status))
        } else {
            ChangeProgress::Joint
        })
    }

    /// Returns the progress of the new voters, as the leader reports it.
    async fn catching_up(&self) -> MembersMessage {
        let reply = self.context.node.order(MembersAction::Report, POLL_INTERVAL.times(4)).await;
        let status = self.context.node.status();
        let index = status.replica.membership_index.get();
        match reply {
            Ok(MembersReply::Report(report)) => MembersMessage::CatchingUp {
                index,
                members: newcomer_views(&status, &report),
                waits: waits_for(&status, &report),
            },
            Ok(MembersReply::Refused(refusal)) => MembersMessage::CatchingUp {
                index,
                members: Vec::new(),
                waits: Some(refusal.to_string()),
            },
            Err(error) => MembersMessage::CatchingUp {
                index,
                members: Vec::new(),
                waits: Some(error.to_string()),
            },
        }
    }

    fn done(&self, status: &NodeStatus) -> ChangeDone {
        let named = |nodes: &BTreeSet<NodeId>| -> BTreeMap<String, Incarnation> {
            let name = |&node: &NodeId| {
                let name = node_name(status, node).unwrap_or_default();
                (name, Incarnation(node.get()))
            };
            nodes.iter().map(name).collect()
        };
        ChangeDone {
            index: status.replica.membership_index.get(),
            voters: named(&self.goal.voters),
            learners: named(&self.goal.learners),
            warnings: self.warnings.clone(),
        }
    }

    /// Returns the error for a caller whose request timed out while the change continues.
    pub(super) fn outcome_unknown(&self) -> ApiError {
        ApiError::outcome_unknown(
            "the change was accepted and continues; GET /v1/members shows its progress, and POST \
             /v1/members/cancel cancels it while its new voters catch up",
        )
    }
}

/// Describes a request for the journal, unless it changes nothing.
fn describe(action: &MembersAction, current: &Membership) -> Option<String> {
    let MembersAction::Change(wanted) = action else {
        return current.goal().map(|_| "requested to cancel the membership change".to_owned());
    };

    let mut parts = Vec::new();
    for (node, member) in current.members() {
        if !wanted.voters.contains_key(node) && !wanted.learners.contains_key(node) {
            parts.push(format!("remove {}", member.name));
        }
    }
    for (role, members, before) in [
        ("voter", &wanted.voters, current.voters()),
        ("learner", &wanted.learners, current.learners()),
    ] {
        for (node, member) in members {
            if !before.contains(node) || current.members().get(node) != Some(member) {
                parts.push(format!("make {} at {:?} a {role}", member.name, member.address));
            }
        }
    }

    let force = if wanted.force { " by force" } else { "" };
    (!parts.is_empty()).then(|| format!("requested{force} to {}", parts.join(", ")))
}

/// Precedes each request for a change. A change that only takes votes away is in force at once and
/// cannot be cancelled, so the leader must not rely on a voter that has just failed.
async fn prepare_change(
    context: &Context,
    wanted: &WantedMembers,
    timeout: Span,
) -> Result<(), ApiError> {
    let status = context.node.status();
    let voters = status.replica.membership.voters();
    let remaining = wanted.goal().voters;
    let shrinks = (1..voters.len()).contains(&remaining.len()) && remaining.is_subset(voters);
    if shrinks && !wanted.force {
        let probes = context.node.probe_voters(&wanted.voters);
        tokio::time::timeout(timeout.as_duration(), probes).await.map_err(|_| {
            ApiError::unavailable(
                "too few of the remaining voters have responded in time; nothing was changed",
            )
        })?;
    }
    record_added_hosts(&context.node).await;
    record_removals(&context.node, wanted).await;
    Ok(())
}
