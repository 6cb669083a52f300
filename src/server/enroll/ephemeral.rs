//! Removes ephemeral learners that have been silent for too long, while this node leads.
//!
//! The store and the membership cannot change in one transaction. So a removal has three steps, and
//! any leader can continue it: mark the learner's record as expired, remove the member, and delete
//! its records (`leftovers.rs`). A learner that responds after the first step loses the mark.
//!
//! An unmarked record without a member means that an operator has removed the learner. It stays,
//! and keeps that host from joining again by itself.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumd_base::{NodeId, Span, limits, log};
use quorumd_engine::replica::RequestError;

use super::records::{EPHEMERAL, EphemeralRecord, JoinRecord};
use super::store::{Change, Stored, find, list, wait_until_current};
use super::{leftovers, membership};
use crate::node::{Node, NodeStatus, sleep_at_most};

/// Wait between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// While all members respond, the records are read only this often, and after membership changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(20);
/// So many removals by operators are remembered.
const REMEMBERED_MAX: usize = limits::MEMBERS_MAX;

type Records = BTreeMap<NodeId, Stored<EphemeralRecord>>;

fn key_of(member: NodeId) -> String {
    format!("{EPHEMERAL}{:016x}", member.get())
}

fn records(node: &Node) -> Records {
    let all = list(node, EPHEMERAL).into_iter();
    all.filter_map(|(id, found)| Some((NodeId(u64::from_str_radix(&id, 16).ok()?), found)))
        .collect()
}

/// Adds the record of a new member to a change, if its token was ephemeral.
pub(super) fn register(change: Change, name: &str, join: &JoinRecord, member: NodeId) -> Change {
    let Some((ephemeral_ms, key)) = join.ephemeral_ms.zip(join.key.clone()) else { return change };
    let record = EphemeralRecord { name: name.to_owned(), key, ephemeral_ms, expired: false };
    let change = change.put(&key_of(member), &record);
    match join.replaces {
        Some(old) => change.delete(&key_of(NodeId(old))),
        None => change,
    }
}

/// Returns true if the host with this key must not join again.
pub(super) fn was_removed_by_operator(node: &Node, key: &str) -> bool {
    let status = node.status();
    records(node).iter().any(|(id, Stored { record, .. })| {
        record.key == key && !record.expired && !status.replica.membership.contains(*id)
    })
}

/// Returns the record of a member that is an ephemeral learner, and not about to vote.
fn learner(node: &Node, member: NodeId) -> Option<EphemeralRecord> {
    let membership = &node.status().replica.membership;
    let votes = membership.is_voter(member)
        || membership.goal().is_some_and(|goal| goal.voters.contains(&member));
    find(node, &key_of(member)).filter(|_| !votes).map(|found| found.record)
}

/// Returns true if the member is an ephemeral learner, and silent as far as this voter knows.
pub(super) fn is_replaceable(node: &Node, member: NodeId) -> bool {
    let status = node.status();
    let has_link = status.links.iter().any(|it| it.node == member && it.connected.is_some());
    let is_silent = !has_link || status.silences().any(|(silent, _)| silent.node == member);
    is_silent && learner(node, member).is_some()
}

/// Returns after how long a silence the member is removed, or `None` if it stays.
pub(super) fn removed_after(node: &Node, member: NodeId) -> Option<Span> {
    let record = learner(node, member)?;
    let is_spared = leftovers::is_awaited(node, member, &record.name);
    (!is_spared).then_some(Span::from_millis(record.ephemeral_ms))
}

/// Never returns.
pub(super) async fn run(node: Node) {
    let mut swept = None;
    loop {
        let status = membership::until_leading(&node).await;
        let index = status.replica.membership_index;
        let is_swept = swept.is_some_and(|(known, at): (_, Instant)| {
            known == index && at.elapsed() < IDLE_INTERVAL
        });

        if status.replica.membership_committed && (!is_swept || status.silences().next().is_some())
        {
            match check(&node).await {
                Ok(()) => swept = Some((index, Instant::now())),
                Err(error) => log::debug!(%error, "cannot remove silent learners now; retrying"),
            }
        }
        sleep_at_most(CHECK_INTERVAL).await;
    }
}

async fn check(node: &Node) -> Result<(), RequestError> {
    if records(node).is_empty() {
        return Ok(());
    }
    wait_until_current(node).await?;

    // The members are read last, because a new member gets its record after it was added.
    let all = records(node);
    let status = node.status();
    if !status.replica.membership_committed {
        return Err(RequestError::NotReady);
    }
    let (present, departed) =
        all.into_iter().partition(|(id, _)| status.replica.membership.contains(*id));
    remove_silent(node, &status, present).await?;
    forget(node, departed).await
}

/// Marks the learners whose time is over, and removes those that an earlier check has marked. The
/// time in between lets them respond to a leader that was paused itself.
async fn remove_silent(
    node: &Node,
    status: &NodeStatus,
    present: Records,
) -> Result<(), RequestError> {
    let silences: BTreeMap<_, _> =
        status.silences().map(|(it, silence)| (it.node, silence)).collect();
    let mut wanted = membership::unchanged(status);
    let mut names = Vec::new();

    for (id, Stored { record, revision }) in present {
        let is_over =
            |silence: &Span| removed_after(node, id).is_some_and(|limit| *silence >= limit);
        let expired = silences.get(&id).is_some_and(is_over);
        if expired != record.expired {
            let key = key_of(id);
            let record = EphemeralRecord { expired, ..record };
            Change::default().only_if(&key, revision).put(&key, &record).submit_to(node).await?;
        } else if expired {
            wanted.learners.remove(&id);
            names.push(record.name);
        }
    }

    if !names.is_empty() && membership::request(node, wanted, "remove silent learners").await {
        log::info!(names = names.join(","), "silent ephemeral learners removed from the cluster");
    }
    Ok(())
}

/// Deletes the records of learners that are no longer members.
async fn forget(node: &Node, departed: Records) -> Result<(), RequestError> {
    let mut newest_first = Vec::from_iter(departed);
    newest_first.sort_by_key(|(_, found)| std::cmp::Reverse(found.revision));

    for (rank, (id, Stored { record, revision })) in newest_first.into_iter().enumerate() {
        // The record is the only trace that leads to the others, so it goes last.
        let is_clean = leftovers::delete(node, &record.name).await?;
        if is_clean && (record.expired || rank >= REMEMBERED_MAX) {
            let key = key_of(id);
            Change::default().only_if(&key, revision).delete(&key).submit_to(node).await?;
        }
    }
    Ok(())
}
