//! Turns keys, queue entries and members into the JSON that several resources show.

use bytes::Bytes;
use quorumd_base::{LeaseId, NodeId, Revision, limits};
use quorumd_client::messages::{
    CauseCode, EndReason as EndReasonView, HexId, Incarnation, Jump, JumpsAnswer, MemberRole,
    MemberView, Mode as ModeView, PastHolder, Place, Record as RecordView, Revoker, Rise,
    RoleAfterChange, Timed,
};
use quorumd_engine::replica::{MemberStatus, View};
use quorumd_engine::state::{
    EndReason, Hold, HoldEnd, Lease, LeaseKind, Mode, QueueEntry, QueueKind, QueueName, Record,
    StateMachine, queue_key,
};

use super::marks::mark_of;
use crate::node::NodeStatus;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, NamedHolders};

/// Returns the gaps of the history as the API shows them.
pub fn jumps_view(machine: &StateMachine) -> JumpsAnswer {
    let mut response = JumpsAnswer::default();
    response.epoch = machine.epoch().get();
    for gap in machine.jumps() {
        let mut jump = Jump::default();
        jump.epoch = gap.epoch.get();
        jump.from = gap.from.get();
        jump.to = gap.to.get();
        jump.lost_writes = gap.has_lost_writes;
        response.jumps.push(jump);
    }
    for gap in machine.rises() {
        let mut rise = Rise::default();
        (rise.from, rise.to) = (gap.from.get(), gap.to.get());
        response.rises.push(rise);
    }
    response
}

/// Returns a record as the API shows it.
pub fn record_view(record: &Record) -> RecordView {
    RecordView {
        key: record.key.clone(),
        value: Some(record.value.clone()),
        create_revision: record.create_revision.get(),
        mod_revision: record.mod_revision.get(),
        version: record.version,
        lease: record.lease.map(|lease| HexId(lease.get())),
    }
}

/// Returns the name of a node, or `None` if it is not a member.
pub fn node_name(status: &NodeStatus, node: NodeId) -> Option<String> {
    if status.replica.node == node {
        return Some(status.name.clone());
    }
    status.replica.members.iter().find(|member| member.node == node).map(|found| found.name.clone())
}

/// Returns a queue entry as the API shows it.
pub fn entry_view(view: &View, status: &NodeStatus, kind: QueueKind, entry: &QueueEntry) -> Place {
    let lease = view.machine.lease(entry.lease);
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut place = Place::new(entry.token.get(), HexId(entry.lease.get()));
    place.node = lease.and_then(|lease| status.recorded_name(&view.machine, lease.node));
    place.pid = lease.and_then(|lease| lease.pid);
    place.uid = lease.map(|lease| lease.uid);
    place.set_info(match kind {
        QueueKind::Barrier | QueueKind::Election => {
            lease.map(|lease| lease.info.clone()).unwrap_or_default()
        }
        QueueKind::Lock => text(&entry.value),
    });
    place.mode = (kind == QueueKind::Lock).then_some(match entry.mode {
        Mode::Exclusive => ModeView::Exclusive,
        Mode::Shared => ModeView::Shared,
    });
    place.value = (kind == QueueKind::Election).then(|| entry.value.clone());
    let hold = view.machine.hold(entry.token).filter(|_| !view.machine.is_late_holder(entry.token));
    place.since_ms = hold.map(|hold| hold.since.0);
    place
}

/// Returns what a waiter is told about the holders of a lock or an election.
pub fn named_holders(view: &View, status: &NodeStatus, queue: &QueueName) -> NamedHolders {
    let entries = view.machine.listed_holders(queue).take(limits::NAMED_HOLDERS_MAX);
    let first = entries.map(|entry| entry_view(view, status, queue.kind, &entry)).collect();
    NamedHolders { first, count: view.machine.holder_count(queue) }
}

/// Returns when a lease's lock ends, or `None` if it is not a timed lock.
pub fn timed_view(lease: &Lease) -> Option<Timed> {
    let end = lease.timed_end().map(|end| Timed::new(end.ends_at.0, end.expires_at.0));
    matches!(lease.kind(), LeaseKind::Timed).then(|| end.unwrap_or_default())
}

/// Adds to a queue entry what its lease says about it. The messages of streams omit this.
pub fn full_entry(view: &View, mut entry: Place) -> Place {
    let lease = view.machine.lease(LeaseId(entry.lease.0));
    entry.timed = lease.and_then(timed_view);
    entry.unreachable = lease.and_then(|lease| mark_of(&view.machine, lease.id));
    entry.taken_over = lease.is_some_and(Lease::is_taken_over);
    entry
}

/// Whether a response says when queue entries have joined. That takes a lookup for each waiter,
/// and supervisors read their queue often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinTimes {
    Omitted,
    Shown,
}

impl JoinTimes {
    pub fn of(params: &Params<'_>) -> Result<Self, ApiError> {
        Ok(if params.flag("joined")? { Self::Shown } else { Self::Omitted })
    }

    /// Completes an entry of `queue` for a list.
    pub fn describe(self, view: &View, queue: &QueueName, entry: Place) -> Place {
        let mut entry = full_entry(view, entry);
        if self == Self::Shown && entry.since_ms.is_none() {
            entry.joined_ms = joined_ms(view, queue, &entry);
        }
        entry
    }
}

/// Returns the time of the first version of an entry's key, unless a compaction has removed it.
fn joined_ms(view: &View, queue: &QueueName, entry: &Place) -> Option<u64> {
    let mode = if entry.mode == Some(ModeView::Shared) { Mode::Shared } else { Mode::Exclusive };
    let key = queue_key(queue, LeaseId(entry.lease.0), mode);
    let first = view.machine.key_log(&key, Revision(entry.token)).next()?;
    Some(first.author?.at.0)
}

/// Returns the past holders of a lock, or the past leaders of an election.
pub fn past_holders(view: &View, status: &NodeStatus, queue: &QueueName) -> Vec<PastHolder> {
    let holder = |hold: &Hold| {
        let HoldEnd { at, reason, .. } = hold.end?;
        Some(PastHolder {
            token: hold.token.get(),
            node: status.recorded_name(&view.machine, hold.node),
            pid: hold.pid,
            uid: hold.uid,
            info: hold.info.clone(),
            since_ms: hold.since.0,
            until_ms: at.0,
            end: match reason {
                EndReason::Exited => EndReasonView::Exited,
                EndReason::Expired => EndReasonView::Expired,
                EndReason::Failed => EndReasonView::Failed,
                EndReason::NodeLost => EndReasonView::NodeLost,
                EndReason::NodeRestarted => EndReasonView::NodeRestarted,
                EndReason::Released => EndReasonView::Released,
                EndReason::Revoked { .. } => EndReasonView::Revoked,
            },
            cause: Some(hold.cause.clone()).filter(|cause| !cause.is_empty()),
            cause_code: CauseCode::read(&hold.cause),
            revoked_by: match reason {
                EndReason::Revoked { node, uid } => {
                    Some(Revoker { node: status.recorded_name(&view.machine, node), uid })
                }
                _ => None,
            },
        })
    };
    view.machine.past_holds(queue).filter_map(holder).collect()
}

/// Returns all members in order of their names, each with its role after the current change.
pub fn member_views(status: &NodeStatus) -> Vec<MemberView> {
    let membership = &status.replica.membership;
    let becomes = |node: NodeId| {
        let (voters, learners) = match membership.goal() {
            Some(goal) => (&goal.voters, &goal.learners),
            None if membership.is_joint() => (membership.voters(), membership.learners()),
            None => return None,
        };
        let now = membership.voters().contains(&node) && membership.goal().is_some();
        match (voters.contains(&node), learners.contains(&node)) {
            (true, _) if now => None,
            (true, _) => Some(RoleAfterChange::Voter),
            (_, true) if !membership.is_voter(node) => None,
            (_, true) => Some(RoleAfterChange::Learner),
            (false, false) => Some(RoleAfterChange::Removed),
        }
    };

    let view = |member: &MemberStatus| MemberView {
        name: member.name.clone(),
        incarnation: Incarnation(member.node.get()),
        role: if member.voter { MemberRole::Voter } else { MemberRole::Learner },
        address: member.address.clone(),
        leader: member.leader,
        becomes: becomes(member.node),
        matched_index: member.progress.map(|progress| progress.matched.get()),
        active: member.progress.map(|progress| progress.recent_active),
    };

    let mut members: Vec<MemberView> = status.replica.members.iter().map(view).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members
}
