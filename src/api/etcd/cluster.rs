//! Members, status and maintenance.

use crate::api::members::{edit_members, lead};
use crate::base::{NodeId, Revision};
use crate::host::RequiredRight;
use crate::node::{Consistency, NodeStatus};
use crate::replica::MemberStatus;

use super::alarm;
use super::call::{Call, Protocol, VERSION, signed, unsigned};
use super::fault::{FUTURE_REVISION, Fault, MEMBER_NOT_FOUND, NOT_LEARNER};
use super::messages::{
    AuthStatusResponse, EmptyRequest, EmptyResponse, HashKVRequest, HashKVResponse, HashResponse,
    Member, MemberListRequest, MemberRequest, MembersResponse, MoveLeaderRequest, StatusResponse,
};

/// Returns the address for the clients of a member. It is that of this daemon, so that a client
/// stays on its host. A member without a connection has its own address instead, which lets no
/// client in: gRPC passes over it, and `etcdctl endpoint health --cluster` reports it. Clients of
/// the gateway are spared that, because they would wait for it.
fn client_url(call: &Call, status: &NodeStatus, member: &MemberStatus) -> String {
    let is_down =
        status.links.iter().any(|link| link.name == member.name && link.connected.is_none());
    match call.protocol {
        Protocol::Grpc if is_down => format!("https://{}", member.address),
        _ => format!("http://{}", call.client.address),
    }
}

fn member_list(call: &Call) -> MembersResponse {
    let status = call.context.node.status();
    let members = status.replica.members.iter().map(|member| Member {
        ID: member.node.get(),
        name: member.name.clone(),
        peerURLs: vec![format!("https://{}", member.address)],
        clientURLs: vec![client_url(call, &status, member)],
        isLearner: !member.voter,
    });
    MembersResponse { header: Some(call.present()), members: members.collect() }
}

pub(super) async fn members(
    call: Call,
    request: MemberListRequest,
) -> Result<MembersResponse, Fault> {
    if request.linearizable {
        call.barrier(Consistency::Linearizable).await?;
    }
    Ok(member_list(&call))
}

pub(super) async fn add(_: Call, _: EmptyRequest) -> Result<MembersResponse, Fault> {
    Err(Fault::unsupported("a host adds itself: run `quorumd join` there"))
}

pub(super) async fn update(_: Call, _: MemberRequest) -> Result<MembersResponse, Fault> {
    Err(Fault::unsupported("use `quorumctl members` to change the address of a member"))
}

pub(super) async fn remove(call: Call, request: MemberRequest) -> Result<MembersResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let node = NodeId(request.ID);
    let is_found = edit_members(&call.context, call.timeout, |wanted| {
        wanted.voters.remove(&node).or_else(|| wanted.learners.remove(&node)).is_some()
    });
    if is_found.await? { Ok(member_list(&call)) } else { Err(MEMBER_NOT_FOUND) }
}

pub(super) async fn promote(call: Call, request: MemberRequest) -> Result<MembersResponse, Fault> {
    call.permit(vec![RequiredRight::Admin])?;
    let node = NodeId(request.ID);
    let is_found = edit_members(&call.context, call.timeout, |wanted| {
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
    Ok(StatusResponse {
        header: Some(call.present()),
        version: VERSION.to_owned(),
        dbSize: signed(status.storage.state_bytes + status.storage.raft_bytes),
        leader: replica.leader.map_or(0, NodeId::get),
        raftIndex: replica.commit.get(),
        raftTerm: replica.term.get(),
        raftAppliedIndex: replica.applied.get(),
        errors: alarm::all(&call).map(|it| alarm::name(&it).to_owned()).collect(),
        dbSizeInUse: signed(status.history_bytes),
        isLearner: own.is_none_or(|member| !member.voter),
    })
}

/// Does nothing, because the files shrink by themselves.
pub(super) async fn defragment(_: Call, _: EmptyRequest) -> Result<EmptyResponse, Fault> {
    Ok(EmptyResponse { header: None })
}

pub(super) async fn downgrade(_: Call, _: EmptyRequest) -> Result<EmptyResponse, Fault> {
    Err(Fault::unsupported("docs/operations.md describes how to undo an upgrade"))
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
    lead(&call.context, Some(NodeId(request.targetID)), call.timeout).await?;
    Ok(EmptyResponse { header: Some(call.present()) })
}

pub(super) async fn auth_status(call: Call, _: EmptyRequest) -> Result<AuthStatusResponse, Fault> {
    Ok(AuthStatusResponse { header: Some(call.present()), enabled: false, authRevision: 1 })
}
