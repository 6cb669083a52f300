//! The services `Lock` and `Election`. They use the same queues as the local API.

use bytes::Bytes;
use quorumd_base::{LeaseId, Token, limits};
use quorumd_client::messages::HexId;
use quorumd_engine::state::{
    Mode, Operation, Outcome, QueueKind, QueueName, Record, parse_queue_key, queue_key,
};

use super::call::{Call, Requests, ResponseSender, lease_id, signed, unsigned};
use super::keys::key_value;
use super::lease::grant_lease;
use super::wire::fault::{
    Fault, KEY_EMPTY, LEADER_MISSING, NOBODY_ELECTED, NOT_ELECTED, PERMISSION_DENIED, TOO_LARGE,
    unexpected,
};
use super::wire::messages::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, LockRequest,
    LockResponse, ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse, UnlockRequest,
    UnlockResponse,
};
use crate::api::queues::waiter::{Contender, QueueRequest, hold};
use crate::api::rights::permit::{read_queue, use_queue};
use crate::node::{Consistency, Topic};

/// The time to live of a lease that the daemon grants because the request names none. Nobody renews
/// it, as in etcd.
const OWN_TTL_SECONDS: i64 = 60;

/// A queue entry that has been granted.
struct Held {
    key: Bytes,
    lease: LeaseId,
    token: Token,
}

/// Joins a queue, and waits until the request is granted.
async fn acquire(
    call: &Call,
    kind: QueueKind,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Held, Fault> {
    let queue = queue_name(kind, name)?;
    let permit = call.permit(vec![use_queue(&queue)])?;
    call.context.check_value(&value)?;

    let lease = match lease {
        0 => grant_lease(call, None, OWN_TTL_SECONDS).await?,
        lease => lease_id(lease),
    };

    let request = QueueRequest {
        queue: queue.clone(),
        slots: 1,
        mode: Mode::Exclusive,
        value,
        lease: Some(HexId(lease.get())),
        ttl: None,
        bind: None,
        pid: None,
        info: None,
        wait: None,
    };
    let contender = Contender {
        caller: call.client.caller.clone(),
        subject: call.client.subject.clone(),
        connection: call.client.activity.clone(),
        account: call.account.clone(),
    };

    let token = hold(&call.context, contender, call.timeout, request, permit).await?;
    Ok(Held { key: queue_key(&queue, lease, Mode::Exclusive), lease, token })
}

fn queue_name(kind: QueueKind, name: Bytes) -> Result<QueueName, Fault> {
    match name.len() {
        0 => Err(KEY_EMPTY),
        length if length > limits::NAME_BYTES_MAX => Err(TOO_LARGE),
        _ => Ok(QueueName { kind, name }),
    }
}

/// Leaves a queue. Does nothing if there is no such queue entry.
async fn release(call: &Call, kind: QueueKind, key: &Bytes) -> Result<(), Fault> {
    let Some((queue, ..)) = parse_queue_key(key).filter(|(queue, ..)| queue.kind == kind) else {
        return Err(Fault::invalid("etcdserver: this key was not returned by Lock or Campaign"));
    };
    call.permit(vec![use_queue(&queue)])?;
    let node = &call.context.node;
    node.barrier(Consistency::Linearizable, call.timeout).await?;
    let Some(record) = node.view().machine.get(key, None)? else { return Ok(()) };
    let token = Token(record.create_revision.get());
    call.context.check_release(&call.requester(), &queue, token).await?;
    call.context.check_not_shared(&queue, token)?;
    let operation = Operation::Release { queue, token, by: Some(call.client.subject.uid()) };
    call.submit(operation).await.map(drop)
}

pub(super) async fn lock(call: Call, request: LockRequest) -> Result<LockResponse, Fault> {
    let held = acquire(&call, QueueKind::Lock, request.name, request.lease, Bytes::new()).await?;
    Ok(LockResponse { header: Some(call.current()), key: held.key })
}

pub(super) async fn unlock(call: Call, request: UnlockRequest) -> Result<UnlockResponse, Fault> {
    release(&call, QueueKind::Lock, &request.key).await?;
    Ok(UnlockResponse { header: Some(call.current()) })
}

pub(super) async fn campaign(
    call: Call,
    request: CampaignRequest,
) -> Result<CampaignResponse, Fault> {
    let CampaignRequest { name, lease, value } = request;
    let held = acquire(&call, QueueKind::Election, name.clone(), lease, value.clone()).await?;
    let rev = signed(held.token.get());
    let lease = held.lease.get().cast_signed();
    let leader = LeaderKey { name, key: held.key, rev, lease };
    // The lease may have had this queue entry before, with another value.
    let place = call.context.node.view().machine.get(&leader.key, None)?;
    if place.is_some_and(|place| place.value != value) {
        proclaim(call.clone(), ProclaimRequest { leader: Some(leader.clone()), value }).await?;
    }
    Ok(CampaignResponse { header: Some(call.current()), leader: Some(leader) })
}

pub(super) async fn proclaim(
    call: Call,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, Fault> {
    let leader = request.leader.ok_or(LEADER_MISSING)?;
    let queue = queue_name(QueueKind::Election, leader.name)?;
    call.permit(vec![use_queue(&queue)])?;
    call.context.check_value(&request.value)?;
    let token = Token(unsigned(leader.rev));
    let owner = call.context.check_entry_owner(&call.requester(), &queue, token).await;
    owner.map_err(|error| match Fault::from(error) {
        fault if fault == PERMISSION_DENIED => fault,
        _ => NOT_ELECTED,
    })?;
    let operation = Operation::Proclaim { name: queue.name, token, value: request.value };
    match call.outcome_of(operation).await? {
        Outcome::Refused(_) => Err(NOT_ELECTED),
        Outcome::Put { revision, .. } => {
            Ok(ProclaimResponse { header: Some(call.header(revision)) })
        }
        other => Err(unexpected(&other)),
    }
}

pub(super) async fn resign(call: Call, request: ResignRequest) -> Result<ResignResponse, Fault> {
    let leader = request.leader.ok_or(LEADER_MISSING)?;
    release(&call, QueueKind::Election, &leader.key).await?;
    Ok(ResignResponse { header: Some(call.current()) })
}

/// Returns the key of the current leader.
fn elected(call: &Call, queue: &QueueName) -> Option<Record> {
    let view = call.context.node.view();
    let holder = view.machine.listed_holders(queue).next()?;
    view.machine.get(&queue_key(queue, holder.lease, holder.mode), None).ok()?
}

pub(super) async fn leader(call: Call, request: LeaderRequest) -> Result<LeaderResponse, Fault> {
    let queue = queue_name(QueueKind::Election, request.name)?;
    call.permit(vec![read_queue(&queue)])?;
    call.barrier(Consistency::Linearizable).await?;
    let record = elected(&call, &queue).ok_or(NOBODY_ELECTED)?;
    Ok(LeaderResponse { header: Some(call.current()), kv: Some(key_value(&record)) })
}

/// Sends the leader, and each later leader or value.
pub(super) async fn observe(
    call: Call,
    mut requests: Requests<LeaderRequest>,
    responses: ResponseSender<LeaderResponse>,
) -> Result<(), Fault> {
    let Some(request) = requests.next().await? else { return Ok(()) };
    let queue = queue_name(QueueKind::Election, request.name)?;
    let permit = call.permit(vec![read_queue(&queue)])?;
    let _slot = call.context.stream_slot(call.client.caller.uid)?;

    let mut changes = call.context.node.follow(Topic::Leader(queue.clone()));
    let must_end = call.context.must_end(&permit);
    let outdated = call.outdated();
    tokio::pin!(must_end, outdated);

    let mut sent = None;
    loop {
        let record = elected(&call, &queue);
        let changed = record.as_ref().map(|record| record.mod_revision);
        if let Some(record) = record
            && changed != sent
        {
            let response =
                LeaderResponse { header: Some(call.current()), kv: Some(key_value(&record)) };
            if responses.send(response).await.is_err() {
                return Ok(());
            }
        }
        sent = changed;

        tokio::select! {
            () = changes.changed() => {}
            fault = &mut outdated => return Err(fault),
            () = &mut must_end => return Err(call.context.ending(&permit).0.into()),
        }
    }
}
