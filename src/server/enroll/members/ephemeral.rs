//! Removes ephemeral learners that have been silent for too long, while this node leads.
//!
//! The store and the membership cannot change in one transaction. So a removal has three steps, and
//! any leader can continue it: mark the learner's record as expired, remove the member, and delete
//! its records (`leftovers.rs`). A learner that responds after the first step loses the mark.
//!
//! An unmarked record without a member means that an operator has removed the learner. It stays,
//! and keeps that host from joining again by itself. The record of a drained host stays too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumd_base::{DRAINED_KEY, NodeId, Revision, Span, limits, log};
use quorumd_engine::replica::RequestError;

use super::{leftovers, membership, silence};
use crate::enroll::state::records::{EPHEMERAL, EphemeralRecord, JOINS, JoinRecord};
use crate::enroll::state::store::{Change, Stored, drained, find, list, wait_until_current};
use crate::node::{Node, NodeStatus, WantedMembers, sleep_at_most};

/// Wait between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// While all members respond, the records are read only this often, and after membership changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(20);
/// So many records of former members are kept.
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
    let record = EphemeralRecord {
        name: name.to_owned(),
        key,
        ephemeral_ms,
        expired: false,
        drained_ms: None,
        silence: None,
    };
    let change = change.put(&key_of(member), &record);
    match join.replaces {
        Some(old) => change.delete(&key_of(NodeId(old))),
        None => change,
    }
}

/// Returns the record that the host with this key has left, if it is no longer a member.
fn former_record(node: &Node, key: &str) -> Option<EphemeralRecord> {
    let all = records(node);
    let membership = &node.status().replica.membership;
    let former = all.into_iter().filter(|(id, _)| !membership.contains(*id));
    former.map(|(_, found)| found.record).find(|record| record.key == key)
}

/// Returns true if the host with this key must not join again.
pub(crate) fn was_removed_by_operator(node: &Node, key: &str) -> bool {
    former_record(node, key).is_some_and(|record| !record.expired)
}

/// Adds to the change that admits a host that it is drained again, if it was at its removal.
pub(crate) fn restore_drain(change: Change, node: &Node, key: &str) -> Change {
    let Some(EphemeralRecord { name, drained_ms: Some(since), .. }) = former_record(node, key)
    else {
        return change;
    };
    let Stored { record: mut drained, revision } = drained(node);
    drained.hosts.insert(name, since);
    change.only_if(DRAINED_KEY, revision).put(DRAINED_KEY, &drained)
}

/// Takes the mark from the learners that an operator is about to remove, so that they stay out.
pub(crate) async fn record_removals(node: &Node, wanted: &WantedMembers) {
    let status = node.status();
    let leaves = |id| status.replica.membership.contains(id) && !wanted.learners.contains_key(&id);
    for (id, Stored { record, .. }) in records(node) {
        if record.expired && leaves(id) {
            let change =
                Change::default().put(&key_of(id), &EphemeralRecord { expired: false, ..record });
            if let Err(error) = change.submit_to(node).await {
                return log::debug!(%error, "cannot record that an operator removes a learner");
            }
        }
    }
}

/// Returns the record of a member that is an ephemeral learner, and not about to vote.
pub(crate) fn learner(node: &Node, member: NodeId) -> Option<EphemeralRecord> {
    let membership = &node.status().replica.membership;
    let votes = membership.is_voter(member)
        || membership.goal().is_some_and(|goal| goal.voters.contains(&member));
    find(node, &key_of(member)).filter(|_| !votes).map(|found| found.record)
}

/// Returns true if the member is an ephemeral learner, and silent as far as this voter knows.
pub(crate) fn is_replaceable(node: &Node, member: NodeId) -> bool {
    let status = node.status();
    let is_silent =
        !status.has_link(member) || status.silences().any(|(silent, _)| silent.node == member);
    is_silent && learner(node, member).is_some()
}

/// Returns after how long a silence the member is removed, or `None` if it stays.
pub(crate) fn removed_after(node: &Node, member: NodeId) -> Option<Span> {
    let record = learner(node, member)?;
    let is_spared = leftovers::is_awaited(node, member, &record.name);
    (!is_spared).then_some(Span::from_millis(record.ephemeral_ms))
}

/// Never returns.
pub(crate) async fn run(node: Node) {
    let mut swept = None;
    loop {
        let status = membership::until_leading(&node).await;
        let index = status.replica.membership_index;
        let is_swept = swept.is_some_and(|(known, at): (_, Instant)| {
            known == index && at.elapsed() < IDLE_INTERVAL
        });

        let all_respond = status.silences().next().is_none();
        if status.replica.membership_committed && !(is_swept && all_respond) {
            match check(&node).await {
                // The end of a silence needs one more check.
                Ok(()) => swept = all_respond.then(|| (index, Instant::now())),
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
    let replica = &status.replica;
    let progress: BTreeMap<_, _> =
        replica.members.iter().filter_map(|it| Some((it.node, it.progress?))).collect();
    let mut wanted = membership::unchanged(status);
    let mut names = Vec::new();

    for (id, Stored { record, revision }) in present {
        let Some(&progress) = progress.get(&id) else { continue };
        // This leader ignores such a learner, which may have the only copy of lost writes.
        if replica.peers_with_lost_entries.contains(&id) && status.has_link(id) {
            continue;
        }
        let limit = Span::from_millis(record.ephemeral_ms);
        let measured = silence::measure(record.silence, replica.term, progress);
        let expired = !progress.recent_active
            && measured.is_some_and(|it| it.total_ms >= record.ephemeral_ms)
            && removed_after(node, id).is_some();

        let is_due = !expired && silence::is_worth_recording(record.silence, measured, limit);
        if expired != record.expired || is_due {
            let key = key_of(id);
            let record = EphemeralRecord { expired, silence: measured, ..record };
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

    for (rank, (id, Stored { mut record, revision })) in newest_first.into_iter().enumerate() {
        // The record is the only trace that leads to the others, so it goes last.
        let is_clean = leftovers::delete(node, &record.name).await?;
        let is_needed = (!record.expired || record.drained_ms.is_some()) && rank < REMEMBERED_MAX;
        let key = key_of(id);
        let change = Change::default().only_if(&key, revision);

        // The drain moves into the record, so that no other host inherits it with the name.
        let Stored { record: mut drained, revision: drained_at } = drained(node);
        if let Some(since) = drained.hosts.remove(&record.name)
            && !leftovers::is_member(node, &record.name)
        {
            record.drained_ms = Some(since);
            let change = change.only_if(&format!("{JOINS}{}", record.name), Revision(0));
            let change = change.only_if(DRAINED_KEY, drained_at).put(DRAINED_KEY, &drained);
            change.put(&key, &record).submit_to(node).await?;
        } else if is_clean && !is_needed {
            change.delete(&key).submit_to(node).await?;
        }
    }
    Ok(())
}
