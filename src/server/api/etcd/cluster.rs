//! Members, status and maintenance.

use std::collections::BTreeSet;

use http::Uri;
use quorumd_base::{NodeId, Revision};
use quorumd_client::messages::MemberAddress;
use quorumd_engine::replica::MemberStatus;

use super::alarm;
use super::call::{Call, Protocol, VERSION, signed, unsigned};
use super::hung::hung_members;
use super::wire::fault::{
    FUTURE_REVISION, Fault, MEMBER_NOT_FOUND, NOT_LEARNER, URL_EXISTS, URL_INVALID,
};
use super::wire::messages::{
    AuthStatusResponse, EmptyRequest, EmptyResponse, HashKVRequest, HashKVResponse, HashResponse,
    Member, MemberAddRequest, MemberListRequest, MemberRequest, MemberUpdateRequest,
    MembersResponse, MoveLeaderRequest, StatusResponse,
};
use crate::api::members::{edit_members, identify_node, lead};
use crate::host::RequiredRight;
use crate::node::{Consistency, NodeStatus};

/// Returns the address for the clients of a member. It is that of this daemon, so that a client
/// stays on its host. A member that hangs or has no connection has its own address instead, which
/// lets no client in: gRPC passes over it, and `etcdctl endpoint health --cluster` reports it.
/// Clients of the gateway are spared that, because they would wait for it.
fn client_url(
    call: &Call,
    status: &NodeStatus,
    hung: &BTreeSet<NodeId>,
    member: &MemberStatus,
) -> String {
    let is_down = hung.contains(&member.node)
        || status.links.iter().any(|link| link.name == member.name && link.connected.is_none());
    match call.protocol {
        Protocol::Grpc if is_down => format!("https://{}", member.address),
        _ => format!("http://{}", call.client.address),
    }
}

fn member_list(call: &Call) -> MembersResponse {
    list_with_hung(call, &BTreeSet::new())
}

fn list_with_hung(call: &Call, hung: &BTreeSet<NodeId>) -> MembersResponse {
    let status = call.context.node.status();
    let members = status.replica.members.iter().map(|member| Member {
        ID: member.node.get(),
        name: member.name.clone(),
        peerURLs: vec![format!("https://{}", member.address)],
        clientURLs: vec![client_url(call, &status, hung, member)],
        isLearner: !member.voter,
    });
    MembersResponse { header: Some(call.current()), members: members.collect() }
}

pub(super) async fn members(
    call: Call,
    request: MemberListRequest,
) -> Result<MembersResponse, Fault> {
    let hung = match call.protocol {
        Protocol::Grpc => hung_members(&call).await,
        Protocol::Json => BTreeSet::new(),
    };
    if request.linearizable {
        call.barrier(Consistency::Linearizable).await?;
    }
    Ok(list_with_hung(&call, &hung))
}

/// Returns the `HOST:PORT` of the only URL, unless a member other than `owner` has it. Members use
/// TLS whatever the scheme is.
fn free_address(
    status: &NodeStatus,
    urls: &[String],
    owner: Option<NodeId>,
) -> Result<String, Fault> {
    let [url] = urls else { return Err(URL_INVALID) };
    let Some(("http" | "https", address)) = url.split_once("://") else { return Err(URL_INVALID) };
    let parsed = url.parse::<Uri>().ok();
    let plain = parsed.and_then(|url| Some(format!("{}:{}", url.host()?, url.port_u16()?)));
    let address = plain.filter(|plain| plain == address).ok_or(URL_INVALID)?;
    let mut others = status.replica.members.iter().filter(|member| Some(member.node) != owner);
    if others.any(|member| member.address == address) { Err(URL_EXISTS) } else { Ok(address) }
}

/// Adds nobody, because etcd responds with the id of a host that has not started, and here the id
/// comes with the data directory. Scripts rely on the error for a host that is a member already.
pub(super) async fn add(call: Call, request: MemberAddRequest) -> Result<MembersResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    free_address(&call.context.node.status(), &request.peerURLs, None)?;
    Err(Fault::unsupported(
        "run `quorumd join` on a new host, or `quorumctl members add` for a former member",
    ))
}

/// Changes the address of a member. It must respond at the new address, so that a typo cannot make
/// it unreachable.
pub(super) async fn update(
    call: Call,
    request: MemberUpdateRequest,
) -> Result<MembersResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    call.barrier(Consistency::Linearizable).await?;

    let status = call.context.node.status();
    let node = NodeId(request.ID);
    let address = free_address(&status, &request.peerURLs, Some(node))?;
    let name = status.replica.membership.members().get(&node).ok_or(MEMBER_NOT_FOUND)?.name.clone();

    // `identify_node` takes any address for this node.
    if node == status.replica.node
        && let Err(reason) = call.context.services.enrolment.member_status(&name, &address).await
    {
        return Err(Fault::invalid(format!(
            "etcdserver: {name} does not respond at {address}: {reason}; nothing was changed"
        )));
    }

    let (there, moved) =
        identify_node(&call.context, &status, &MemberAddress { name, address }).await?;
    if there != node {
        return Err(Fault::invalid(format!(
            "etcdserver: the daemon at {} has a different data directory: run `quorumctl members \
             replace {}`",
            moved.address, moved.name
        )));
    }

    let is_found = edit_members(&call.context, call.client.caller.uid, call.timeout, |wanted| {
        let member = wanted.voters.get_mut(&node).or(wanted.learners.get_mut(&node));
        member.map(|member| *member = moved).is_some()
    });
    if is_found.await? { Ok(member_list(&call)) } else { Err(MEMBER_NOT_FOUND) }
}

pub(super) async fn remove(call: Call, request: MemberRequest) -> Result<MembersResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let node = NodeId(request.ID);
    let is_found = edit_members(&call.context, call.client.caller.uid, call.timeout, |wanted| {
        wanted.voters.remove(&node).or_else(|| wanted.learners.remove(&node)).is_some()
    });
    if is_found.await? { Ok(member_list(&call)) } else { Err(MEMBER_NOT_FOUND) }
}

pub(super) async fn promote(call: Call, request: MemberRequest) -> Result<MembersResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let node = NodeId(request.ID);
    let is_found = edit_members(&call.context, call.client.caller.uid, call.timeout, |wanted| {
        let Some(member) = wanted.learners.remove(&node) else { return false };
        wanted.voters.insert(node, member);
        true
    });
    match (is_found.await?, member_list(&call)) {
        (true, list) => Ok(list),
        (false, list) if list.members.iter().any(|it| it.ID == request.ID) => Err(NOT_LEARNER),
        (false, _) => Err(MEMBER_NOT_FOUND),
    }
}

pub(super) async fn status(call: Call, _: EmptyRequest) -> Result<StatusResponse, Fault> {
    let status = call.context.node.status();
    let replica = &status.replica;
    let own = replica.members.iter().find(|member| member.node == replica.node);
    let outdated = replica.why_outdated().map(|error| Fault::from(error).text.into_owned());
    let alarms = alarm::all(&call).map(|it| alarm::name(&it).to_owned());
    Ok(StatusResponse {
        header: Some(call.current()),
        version: VERSION.to_owned(),
        dbSize: signed(status.storage.state_bytes + status.storage.raft_bytes),
        leader: replica.leader.map_or(0, NodeId::get),
        raftIndex: replica.commit.get(),
        raftTerm: replica.term.get(),
        raftAppliedIndex: replica.applied.get(),
        errors: outdated.into_iter().chain(alarms).collect(),
        dbSizeInUse: signed(status.history_bytes),
        isLearner: own.is_none_or(|member| !member.voter),
    })
}

/// Does nothing, because the files shrink by themselves.
pub(super) async fn defragment(_: Call, _: EmptyRequest) -> Result<EmptyResponse, Fault> {
    Ok(EmptyResponse { header: None })
}

pub(super) async fn downgrade(_: Call, _: EmptyRequest) -> Result<EmptyResponse, Fault> {
    Err(Fault::unsupported("docs/operations/upgrades.md describes how to undo an upgrade"))
}

/// Returns the digest of the state, and the revision after which it was computed.
fn digest(call: &Call) -> (u32, Revision, Revision) {
    let view = call.context.node.view();
    let digest = view.machine.digest();
    let folded = u32::try_from((digest ^ digest >> 32) & u64::from(u32::MAX));
    (folded.unwrap_or_default(), view.machine.compact_revision(), view.machine.revision())
}

pub(super) async fn hash(call: Call, _: EmptyRequest) -> Result<HashResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let (hash, _, revision) = digest(&call);
    Ok(HashResponse { header: Some(call.header(revision)), hash })
}

pub(super) async fn hash_kv(call: Call, request: HashKVRequest) -> Result<HashKVResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let (hash, compacted, revision) = digest(&call);
    if unsigned(request.revision) > revision.get() {
        return Err(FUTURE_REVISION);
    }
    Ok(HashKVResponse {
        header: Some(call.header(revision)),
        hash,
        compact_revision: signed(compacted.get()),
        hash_revision: signed(revision.get()),
    })
}

pub(super) async fn move_leader(
    call: Call,
    request: MoveLeaderRequest,
) -> Result<EmptyResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    lead(&call.context, call.client.caller.uid, Some(NodeId(request.targetID)), call.timeout)
        .await?;
    Ok(EmptyResponse { header: Some(call.current()) })
}

pub(super) async fn auth_status(call: Call, _: EmptyRequest) -> Result<AuthStatusResponse, Fault> {
    Ok(AuthStatusResponse { header: Some(call.current()), enabled: false, authRevision: 1 })
}
