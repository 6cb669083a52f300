//! Handles `/v1/members` and `/v1/leader`: shows the members, changes them, and transfers
//! leadership.
//!
//! `replica/members/mod.rs` on the leader decides about each change. This file finds the
//! incarnation for each name, and connects to new nodes to identify them. `change.rs` then follows
//! the change until it is complete.

mod change;

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use quorumd_base::{Index, NodeId, Span, limits};
use quorumd_client::messages::{
    ChangePhase, Incarnation, LeaderAnswer, LeaderRequest, MemberAddress, MembersAnswer,
    MembersRequest, NewcomerView, WantedMember,
};
use quorumd_engine::replica::RequestError;
use tokio::time::{Instant, timeout_at};

use crate::api::context::Context;
use crate::api::context::views::{member_views, node_name};
use crate::node::{
    ChangeReport, Goal, Member, MembersAction, MembersRefusal, MembersReply, Membership, Newcomer,
    NodeStatus, Topic, WantedMembers,
};
use crate::sidecar::http::body;
use crate::sidecar::http::params::prefers;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::stream::{Body, Framing};
use change::Change;

/// `GET /v1/members`: returns the members in this node's log.
pub(super) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let status = context.node.status();
    let replica = &status.replica;
    let phase = if replica.membership.goal().is_some() {
        Some(ChangePhase::CatchingUp)
    } else {
        let is_complete = replica.membership_committed && !replica.joint;
        (!is_complete).then_some(ChangePhase::Joint)
    };
    let response = MembersAnswer {
        members: member_views(&status),
        joint: replica.joint,
        phase,
        newcomers: newcomer_views(&status, &replica.change),
        index: replica.membership_index.get(),
        revision: status.revision.get(),
    };
    Ok(json(StatusCode::OK, &response, stamp_of(&status)))
}

/// `PUT /v1/members`
pub(super) async fn put(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    let deadline = Instant::now() + timeout.as_duration();
    let framing = Framing::of(&request.parts.headers);
    let wants_json = prefers(&request.parts.headers, "application/json", "application/x-ndjson");
    let payload: MembersRequest =
        body::json(request.body, context.options.request_bytes_max).await?;

    let (status, base) = leader_members(context, timeout).await?;
    // An index that this node has shown for the current members stands for the leader's.
    let outdated =
        payload.index.map(Index).filter(|index| *index != status.replica.membership_index);
    let wanted = resolve(context, &status, outdated.unwrap_or(base), &payload).await?;
    let goal = wanted.goal();
    let warnings = warnings(&wanted, &context.services.enrolment.ca().signers);

    // The slot comes first, because a refusal must mean that nothing was changed.
    let slot = if wants_json { None } else { Some(context.stream_slot(request.caller.uid)?) };
    let mut change =
        Change::begin(context, request.caller.uid, MembersAction::Change(wanted), goal, timeout)
            .await?;
    change.warnings = warnings;

    if wants_json {
        let done = timeout_at(deadline, change.until_done(None)).await;
        let done = done.map_err(|_| change.outcome_unknown())??;
        return Ok(json(StatusCode::OK, &done, stamp_of(&context.node.status())));
    }

    let body = Body::stream(|sender| async move {
        let _slot = slot;
        change.run(framing, &sender).await;
    });
    Ok(framing.response(StatusCode::OK, body))
}

/// Changes the current members with `edit`, and waits until the change is complete. Returns false,
/// and changes nothing, if `edit` does.
pub(super) async fn edit_members(
    context: &Arc<Context>,
    uid: u32,
    timeout: Span,
    edit: impl FnOnce(&mut WantedMembers) -> bool,
) -> Result<bool, ApiError> {
    let (status, base) = leader_members(context, timeout).await?;
    let membership = &status.replica.membership;
    let present = |nodes: &BTreeSet<NodeId>| {
        nodes.iter().map(|node| (*node, membership.members()[node].clone())).collect()
    };
    let mut wanted = WantedMembers {
        base,
        voters: present(membership.voters()),
        learners: present(membership.learners()),
        ..WantedMembers::default()
    };
    if !edit(&mut wanted) {
        return Ok(false);
    }

    let goal = wanted.goal();
    let mut change =
        Change::begin(context, uid, MembersAction::Change(wanted), goal, timeout).await?;

    let done = tokio::time::timeout(timeout.as_duration(), change.until_done(None)).await;
    done.map_err(|_| change.outcome_unknown())??;
    Ok(true)
}

/// `POST /v1/members/cancel`
pub(super) async fn cancel(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    body::json::<EmptyBody>(request.body, context.options.request_bytes_max).await?;
    let (status, base) = leader_members(context, timeout).await?;
    let membership = &status.replica.membership;
    let learners = membership.learners().clone();
    let goal = Goal { voters: membership.voters().clone(), learners };
    let mut change =
        Change::begin(context, request.caller.uid, MembersAction::Cancel { base }, goal, timeout)
            .await?;
    let done = tokio::time::timeout(timeout.as_duration(), change.until_done(None)).await;
    let done = done.map_err(|_| change.outcome_unknown())??;
    Ok(json(StatusCode::OK, &done, stamp_of(&context.node.status())))
}

/// `POST /v1/leader`
pub(super) async fn transfer(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    let payload: LeaderRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    let status = context.node.status();
    let to = match &payload.to {
        None => None,
        Some(name) => Some(voter_named(&status.replica.membership, name).ok_or_else(|| {
            ApiError::precondition_unmet(format!("there is no voter named {name}"))
        })?),
    };
    let (response, status) = lead(context, request.caller.uid, to, timeout).await?;
    Ok(json(StatusCode::OK, &response, stamp_of(&status)))
}

/// Transfers leadership to a voter, or to the most suitable one, and waits until it leads.
pub(super) async fn lead(
    context: &Context,
    uid: u32,
    to: Option<NodeId>,
    timeout: Span,
) -> Result<(LeaderAnswer, Arc<NodeStatus>), ApiError> {
    let deadline = Instant::now() + timeout.as_duration();
    let mut follower = context.node.follow(Topic::Status);
    let reply = context.node.order(MembersAction::Transfer { to }, timeout).await?;
    accepted_report(context, reply)?;
    loop {
        let status = context.node.status();
        let leader = status.replica.leader.filter(|&leader| to.is_none_or(|to| to == leader));
        if let Some(name) = leader.and_then(|leader| node_name(&status, leader)) {
            context.node.audit(uid, format!("made {name} the leader of the cluster")).await;
            let response = LeaderAnswer { leader: name, term: status.replica.term.get() };
            return Ok((response, status));
        }
        if timeout_at(deadline, follower.changed()).await.is_err() {
            return Err(RequestError::Timeout.into());
        }
    }
}

/// A request body without fields.
#[derive(Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyBody {}

/// Waits until this node knows the leader's current members, so that the change is based on them.
/// Also returns the leader's index for them.
async fn leader_members(
    context: &Context,
    timeout: Span,
) -> Result<(Arc<NodeStatus>, Index), ApiError> {
    let deadline = Instant::now() + timeout.as_duration();
    let mut follower = context.node.follow(Topic::Status);
    let reply = context.node.order(MembersAction::Report, timeout).await?;
    let report = accepted_report(context, reply)?;
    loop {
        let status = context.node.status();
        if knows_members_at(&status, report.index) {
            return Ok((status, report.index));
        }
        if timeout_at(deadline, follower.changed()).await.is_err() {
            return Err(RequestError::NotReady.into());
        }
    }
}

/// Returns true if this node has the members that were in force at `index`, or later ones.
fn knows_members_at(status: &NodeStatus, index: Index) -> bool {
    status.replica.membership_index.max(status.replica.commit) >= index
}

fn accepted_report(context: &Context, reply: MembersReply) -> Result<ChangeReport, ApiError> {
    let refusal = match reply {
        MembersReply::Report(report) => return Ok(report),
        MembersReply::Refused(refusal) => refusal,
    };
    let sentence = refusal.to_string();
    Err(match refusal {
        MembersRefusal::ChangedMeanwhile | MembersRefusal::UnderWay => ApiError::conflict(sentence),
        MembersRefusal::Busy | MembersRefusal::Malformed | MembersRefusal::NotLeader => {
            ApiError::unavailable(sentence)
        }
        MembersRefusal::Forbidden => ApiError::forbidden(sentence),
        MembersRefusal::NameTwice => ApiError::invalid(sentence),
        MembersRefusal::QuorumLost { silent, .. } => {
            let names = names(&context.node.status(), &silent);
            ApiError::precondition_unmet(format!("{sentence} (no answer from: {names})"))
        }
        _ => ApiError::precondition_unmet(sentence),
    })
}

fn names(status: &NodeStatus, nodes: &[NodeId]) -> String {
    let name = |&node: &NodeId| {
        node_name(status, node).unwrap_or_else(|| Incarnation(node.get()).to_string())
    };
    nodes.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// Finds the incarnation and the address of each wanted member.
async fn resolve(
    context: &Context,
    status: &NodeStatus,
    base: Index,
    request: &MembersRequest,
) -> Result<WantedMembers, ApiError> {
    let membership = &status.replica.membership;
    let mut seen = BTreeSet::new();
    let mut wanted = WantedMembers {
        base,
        force: request.force,
        supersede: request.supersede,
        ..WantedMembers::default()
    };

    if request.voters.len() + request.learners.len() > limits::MEMBERS_MAX {
        return Err(ApiError::precondition_unmet(MembersRefusal::TooManyMembers.to_string()));
    }

    for (voter, member) in request
        .voters
        .iter()
        .map(|member| (true, member))
        .chain(request.learners.iter().map(|member| (false, member)))
    {
        let name = match member {
            WantedMember::Known(name) | WantedMember::At(MemberAddress { name, .. }) => name,
        };
        if !seen.insert(name.as_str()) {
            return Err(ApiError::invalid(format!("{name} is named twice")));
        }

        let (node, record) = match member {
            WantedMember::Known(name) => find_member(membership, name)?,
            WantedMember::At(at) => identify_node(context, status, at).await?,
        };
        let half = if voter { &mut wanted.voters } else { &mut wanted.learners };
        half.insert(node, record);
    }
    Ok(wanted)
}

/// Returns the member with this name. While a member is being replaced, returns the new one.
fn find_member(membership: &Membership, name: &str) -> Result<(NodeId, Member), ApiError> {
    let named = |(_, member): &(&NodeId, &Member)| member.name == name;
    let stays = |(node, _): &(&NodeId, &Member)| match membership.goal() {
        Some(goal) => goal.voters.contains(node) || goal.learners.contains(node),
        None => membership.voters().contains(node) || membership.learners().contains(node),
    };
    let mut members = membership.members().iter();
    let found = members.clone().find(|member| named(member) && stays(member));
    let found = found.or_else(|| members.find(named));
    let (node, member) = found.ok_or_else(|| {
        ApiError::precondition_unmet(format!(
            "there is no member named {name}: to add one, give its address too, as {{\"name\": \
             \"{name}\", \"address\": \"HOST:PORT\"}}"
        ))
    })?;
    Ok((*node, member.clone()))
}

/// Connects to an address, and returns the node that responds.
pub(super) async fn identify_node(
    context: &Context,
    status: &NodeStatus,
    at: &MemberAddress,
) -> Result<(NodeId, Member), ApiError> {
    check_at(at)?;
    let member = Member { name: at.name.clone(), address: at.address.clone() };
    if at.name == status.name {
        // A node cannot connect to itself, and knows its own incarnation.
        return Ok((status.replica.node, member));
    }
    let introduced = context.node.introduce(&at.name, &at.address).await;
    let introduced = introduced.map_err(|error| {
        ApiError::precondition_unmet(format!(
            "{} at {} cannot be added: {error}; nothing was changed",
            at.name, at.address
        ))
    })?;
    Ok((introduced.node, member))
}

fn check_at(at: &MemberAddress) -> Result<(), ApiError> {
    if !quorumd_base::is_node_name(&at.name) {
        let rule = quorumd_base::NODE_NAME_RULE;
        return Err(ApiError::invalid(format!("\"name\": {:?} is not {rule}", at.name)));
    }
    let port = at.address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    let port = port.and_then(|(_, port)| port.parse::<u16>().ok());
    if at.address.len() > limits::ADDRESS_BYTES_MAX || port.is_none_or(|port| port == 0) {
        return Err(ApiError::invalid(format!("\"address\": {:?} is not HOST:PORT", at.address)));
    }
    Ok(())
}

fn voter_named(membership: &Membership, name: &str) -> Option<NodeId> {
    let mut voters = membership.voters().iter();
    voters.find(|node| membership.members()[*node].name == name).copied()
}

/// Returns the drawbacks of a change. `signers` are the current voters that have the CA key.
fn warnings(wanted: &WantedMembers, signers: &[String]) -> Vec<String> {
    let voters = wanted.voters.len();
    let mut warnings = Vec::new();
    if let Some(fewer) = voters.checked_sub(1).filter(|fewer| !fewer.is_multiple_of(2)) {
        warnings.push(format!(
            "{voters} voters tolerate no more failures than {fewer}: use an odd number of voters"
        ));
    }
    if !signers.is_empty() && !wanted.voters.values().any(|voter| signers.contains(&voter.name)) {
        warnings.push(format!(
            "hosts can join and renew their certificates only if a voter has the CA key: copy it \
             from {}, as `quorumctl doctor` describes",
            signers.join(" or ")
        ));
    }
    warnings
}

fn stamp_of(status: &NodeStatus) -> StoreVersion {
    StoreVersion { revision: status.revision, epoch: status.epoch }
}

fn newcomer_views(status: &NodeStatus, report: &ChangeReport) -> Vec<NewcomerView> {
    let view = |newcomer: &Newcomer| NewcomerView {
        name: node_name(status, newcomer.node).unwrap_or_default(),
        incarnation: Incarnation(newcomer.node.get()),
        connected: newcomer.active,
        matched_index: newcomer.matched.get(),
        last_index: report.last_index.get(),
        snapshot: newcomer.snapshot,
        caught_up: newcomer.caught_up,
    };
    report.newcomers.iter().map(view).collect()
}

/// Returns what the current change waits for, if an operator has to act. Only the leader knows
/// this.
pub(super) fn change_waits(status: &NodeStatus) -> Option<String> {
    waits_for(status, &status.replica.change)
}

fn waits_for(status: &NodeStatus, report: &ChangeReport) -> Option<String> {
    let not_answering = report.newcomers.iter().filter(|newcomer| !newcomer.active);
    let not_answering: Vec<NodeId> = not_answering.map(|newcomer| newcomer.node).collect();
    if !not_answering.is_empty() {
        return Some(format!(
            "the leader gets no answer from these new voters: {}; start them, or cancel the change \
             with `quorumctl members cancel`",
            names(status, &not_answering)
        ));
    }
    (!report.silent.is_empty()).then(|| {
        format!(
            "the new voters would have no majority, because these do not respond: {}; start them, \
             or repeat the request with `force`",
            names(status, &report.silent)
        )
    })
}
