//! Adds hosts with a new certificate to the cluster, while this node leads.
//!
//! Each host is first added as a learner, which commits at once, unless it replaces a voter. It is
//! promoted separately when it responds, so that a host that fails does not delay the others.
//! Changes by operators take precedence: while one is in progress, nothing is added or promoted. A
//! host that was removed after it had been added is not added again, and neither is the
//! replacement of a member that was removed meanwhile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumd_base::{NodeId, Revision, log};
use quorumd_engine::raft;
use quorumd_engine::watch::{Delivery, Filter, WatchRequest};
use quorumd_support::os::Backoff;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{ephemeral, joins, membership};
use crate::enroll::state::ownership;
use crate::enroll::state::records::{JOINS, JoinRecord, Role, TOKENS, TokenRecord};
use crate::enroll::state::store::{
    Change, RECORDS_PER_CHANGE, Stored, find, has_expired, list, now_ms, wait_until_current,
};
use crate::node::{Member, Node, Responder, Topic, sleep_at_most};

/// Wait between two checks of the joining hosts.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// In a large cluster the wait is this time for each member, so that more hosts share one change.
/// Each change lists all members, and every host writes it to its disk and keeps it in its log.
const POLL_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(4);
/// The pauses before a host that did not respond is dialed again.
const DIAL_PAUSES: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(5));
/// Number of hosts that are dialed at the same time.
const DIALS_MAX: usize = 16;
/// How long the record of an expired token is kept, so that a host that still uses the token
/// receives the reason for the refusal.
const EXPIRED_TOKEN_RETENTION_MS: u64 = 60 * 60 * 1_000;
/// Wait between two searches for expired records.
const DELETE_EXPIRED_INTERVAL: Duration = Duration::from_secs(20);

/// Adds joining hosts and deletes expired records, whenever this node leads. Never returns.
pub(crate) async fn run(node: Node) {
    let mut schedule = DialSchedule::default();
    let mut last_deletion: Option<Instant> = None;
    let mut changes = node.follow(Topic::Status);
    loop {
        let status = node.status();
        if status.replica.role != raft::Role::Leader {
            changes.changed().await;
            continue;
        }

        // Opened before the records are read, so that no new one is missed.
        let join_records = node.watch(WatchRequest {
            filter: Filter::Prefix(JOINS.into()),
            from: None,
            initial: false,
            previous: false,
            resume_after: None,
            epoch: None,
        });
        let is_idle = status.replica.ready && list::<JoinRecord>(&node, JOINS).is_empty();

        if status.replica.ready {
            if is_idle || last_deletion.is_none_or(|at| at.elapsed() >= DELETE_EXPIRED_INTERVAL) {
                delete_expired(&node).await;
                last_deletion = Some(Instant::now());
            }
            process_joins(&node, &mut schedule).await;
        }

        let members = u32::try_from(status.replica.members.len()).unwrap_or(u32::MAX);
        sleep(POLL_INTERVAL.max(POLL_INTERVAL_PER_MEMBER * members)).await;

        // Most of the time no host is joining, and polling would keep waking the leader.
        if is_idle && let Ok(mut watcher) = join_records {
            let change = async { while let Delivery::Synced { .. } = watcher.next(0).await {} };
            tokio::select! {
                () = change => {}
                () = sleep_at_most(DELETE_EXPIRED_INTERVAL) => {}
            }
        }
    }
}

/// Names the hosts that have a certificate and were not added yet, if there are any.
pub(crate) fn awaited(node: &Node) -> Option<String> {
    let pending = joins::list_joins(node).into_iter();
    let hosts: Vec<String> =
        pending.map(|join| format!("{} at {}", join.name, join.address)).collect();
    (!hosts.is_empty())
        .then(|| format!("joined, but not a member until its daemon answers: {}", hosts.join(", ")))
}

/// The next time at which each unreachable host is dialed, and its further pauses.
#[derive(Default)]
struct DialSchedule {
    next: BTreeMap<String, (Instant, Backoff)>,
}

impl DialSchedule {
    fn is_due(&self, name: &str, now: Instant) -> bool {
        self.next.get(name).is_none_or(|(at, _)| *at <= now)
    }

    fn failed(&mut self, name: String, now: Instant) {
        let (at, pauses) = self.next.entry(name).or_insert((now, DIAL_PAUSES));
        *at = now + pauses.pause();
    }
}

/// What to do next for one joining host.
#[derive(Debug, PartialEq, Eq)]
enum JoinAction {
    /// Delete the host's record, which is no longer needed.
    Delete,
    /// Dial the host to learn whether it is up, and its incarnation.
    Dial,
    /// Record that the host was added with this incarnation, and the role that it still awaits.
    Note(NodeId, Role),
    /// Make the host a voter.
    Promote(NodeId),
    /// Do nothing yet.
    Wait,
}

/// Does the next step for each joining host.
async fn process_joins(node: &Node, schedule: &mut DialSchedule) {
    let joins = list::<JoinRecord>(node, JOINS);
    schedule.next.retain(|name, _| joins.iter().any(|(other, _)| other == name));

    let mut due = Vec::new();
    let mut added = Vec::new();
    let mut finished = Vec::new();
    for (name, found) in joins {
        let key = format!("{JOINS}{name}");
        match step(node, &name, &found.record) {
            JoinAction::Delete => finished.push((key, found.revision)),
            JoinAction::Dial if schedule.is_due(&name, Instant::now()) && due.len() < DIALS_MAX => {
                due.push((name, found.record));
            }
            JoinAction::Dial | JoinAction::Wait => {}
            JoinAction::Note(member, role) => {
                let record = JoinRecord { role, ..found.record };
                added.push((name, Stored { record, revision: found.revision }, member));
            }
            JoinAction::Promote(member) => promote(node, &name, member).await,
        }
    }

    update_records(node, &added).await;
    delete_records(node, &finished).await;
    if !due.is_empty() {
        add(node, schedule, due).await;
    }
}

/// Returns the next step for the host `name`.
fn step(node: &Node, name: &str, join: &JoinRecord) -> JoinAction {
    let status = node.status();
    let replica = &status.replica;
    let membership = &replica.membership;
    if !replica.membership_committed {
        return JoinAction::Wait;
    }
    let is_settled = !membership.is_joint() && membership.goal().is_none();

    let Some(member) = join.member(name, membership) else {
        let was_removed = join.added.is_some()
            || join.replaces.is_some_and(|old| !membership.members().contains_key(&NodeId(old)));
        let is_name_in_use = join.ephemeral_ms.is_some()
            && join.replaces.is_some_and(|old| !ephemeral::is_replaceable(node, NodeId(old)));
        if was_removed || is_name_in_use || joins::is_cancelled(node, join) {
            return JoinAction::Delete;
        }
        return if is_settled { JoinAction::Dial } else { JoinAction::Wait };
    };

    // The join was cancelled, or another host has taken the name.
    if join.added.is_some_and(|added| added != member.get()) {
        return JoinAction::Delete;
    }

    let votes = membership.voters().contains(&member)
        || membership.goal().is_some_and(|goal| goal.voters.contains(&member));
    let awaited_role = if votes { Role::Learner } else { join.role };

    // Until the member has reported its key, only this record says which certificate it owns.
    let is_needed = ownership::is_unreported(node, name, member) || join.awaits_registration();
    if awaited_role == Role::Learner && !is_needed {
        return JoinAction::Delete;
    }
    if join.added.is_none() || join.role != awaited_role {
        return JoinAction::Note(member, awaited_role);
    }

    let keeps_up = replica.members.iter().any(|other| {
        other.node == member && other.progress.is_some_and(|progress| progress.recent_active)
    });
    if awaited_role == Role::Voter && is_settled && keeps_up {
        JoinAction::Promote(member)
    } else {
        JoinAction::Wait
    }
}

/// Submits a change of records. If it fails, a later check repeats it.
async fn submit(node: &Node, change: Change) {
    if let Err(error) = change.submit_to(node).await {
        log::debug!(%error, "cannot change the records of tokens and joins; retrying");
    }
}

/// Records which members the hosts have become, unless their records have changed meanwhile. Uses
/// few transactions, because each one is written to the disks of all hosts.
async fn update_records(node: &Node, added: &[(String, Stored<JoinRecord>, NodeId)]) {
    for added in added.chunks(RECORDS_PER_CHANGE) {
        let mut change = Change::default();
        for (name, join, member) in added {
            change = joins::note_added(change, name, join.clone(), *member);
        }
        submit(node, change).await;
    }
}

/// Deletes records in the same way as [`update_records`] replaces them.
async fn delete_records(node: &Node, records: &[(String, Revision)]) {
    for records in records.chunks(RECORDS_PER_CHANGE) {
        let delete = |change: Change, (key, revision): &(String, Revision)| {
            change.only_if(key, *revision).delete(key)
        };
        submit(node, records.iter().fold(Change::default(), delete)).await;
    }
}

/// Dials the hosts, and returns those that respond, with their incarnations.
async fn dial(
    node: &Node,
    schedule: &mut DialSchedule,
    due: Vec<(String, JoinRecord)>,
) -> Vec<(String, JoinRecord, NodeId)> {
    let mut dialing = JoinSet::new();
    for (name, join) in due {
        let node = node.clone();
        dialing.spawn(async move {
            let expected = joins::joined_key(&node, &join);
            let has_joined = |there: &Responder| {
                // A removed or cancelled host of the same name may still run at an address.
                let key = there.first_key.map(|pin| pin.to_string());
                let is_at_own_address = there.address == join.address;
                if is_at_own_address && expected.is_some() && expected != key {
                    log::warn!(
                        name,
                        address = %join.address,
                        "the daemon there does not have the key that joined, and is not added"
                    );
                }
                if expected.is_some() { expected == key } else { is_at_own_address }
            };
            let found = node.search(&name, &[&join.address], has_joined).await;
            (name, join, found)
        });
    }

    let mut responding = Vec::new();
    while let Some(dialed) = dialing.join_next().await {
        // A dial that panicked counts as failed, and is repeated.
        let Ok((name, join, found)) = dialed else { continue };
        match found {
            Some(Responder { profile, .. }) => {
                schedule.next.remove(&name);
                responding.push((name, join, profile.node));
            }
            None => schedule.failed(name, Instant::now()),
        }
    }
    responding
}

/// Adds those of the hosts that respond when they are dialed.
async fn add(node: &Node, schedule: &mut DialSchedule, due: Vec<(String, JoinRecord)>) {
    let responding = dial(node, schedule, due).await;
    if responding.is_empty() || wait_until_current(node).await.is_err() {
        return;
    }

    // Dialing can take seconds, in which a join may have been cancelled.
    let mut found = BTreeMap::new();
    for (name, join, incarnation) in responding {
        let current = find::<JoinRecord>(node, &format!("{JOINS}{name}"));
        let is_unchanged = current.is_some_and(|current| current.record == join);
        if is_unchanged && step(node, &name, &join) == JoinAction::Dial {
            let member = Member { name, address: join.address };
            found.insert(incarnation, (member, join.replaces.map(NodeId)));
        }
    }
    if found.is_empty() {
        return;
    }
    let names: Vec<String> = found.values().map(|(member, _)| member.name.clone()).collect();
    let mut wanted = membership::unchanged(&node.status());
    for (id, (member, replaces)) in found {
        // A host that replaces a voter becomes a voter itself, so that the number of voters does
        // not change.
        let votes = replaces.is_some_and(|old| wanted.voters.contains_key(&old));
        let half = if votes { &mut wanted.voters } else { &mut wanted.learners };
        half.retain(|other, _| Some(*other) != replaces);
        half.insert(id, member);
    }
    if membership::request(node, wanted, "add joining hosts").await {
        log::info!(names = names.join(","), "joining hosts added to the cluster");
    }
}

async fn promote(node: &Node, name: &str, member: NodeId) {
    let mut wanted = membership::unchanged(&node.status());
    wanted.voters.extend(wanted.learners.remove_entry(&member));
    if membership::request(node, wanted, "add joining hosts").await {
        log::info!(name, "a joining host becomes a voter when it has caught up");
    }
}

/// Deletes the records of tokens that expired long ago, and of hosts that never started.
async fn delete_expired(node: &Node) {
    let now = now_ms(node);
    let mut expired = Vec::new();
    let pending = joins::not_added(node);
    for (id, found) in list::<TokenRecord>(node, TOKENS) {
        // A token must stay revocable while one of its joins is pending.
        let is_in_use = || pending.iter().any(|(_, join)| join.record.token == id);
        if !found.record.is_permanent()
            && is_forgotten(found.record.expires_ms, now)
            && !is_in_use()
        {
            expired.push((format!("{TOKENS}{id}"), found.revision));
        }
    }
    for (name, found) in list::<JoinRecord>(node, JOINS) {
        // A member that has not reported its key yet needs the record for a renewal.
        let is_needed = |added| ownership::is_unreported(node, &name, NodeId(added));
        let is_new_member =
            found.record.awaits_registration() && pending.iter().all(|(other, _)| *other != name);
        if has_expired(found.record.expires_ms, now)
            && !found.record.added.is_some_and(is_needed)
            && !is_new_member
        {
            log::info!(name, "a host got a certificate but never started; giving up on it");
            expired.push((format!("{JOINS}{name}"), found.revision));
        }
    }
    delete_records(node, &expired).await;
}

/// Returns true if the record of a token is no longer kept.
fn is_forgotten(expires_ms: u64, now: u64) -> bool {
    has_expired(expires_ms, now) && now.abs_diff(expires_ms) >= EXPIRED_TOKEN_RETENTION_MS
}

#[cfg(test)]
mod tests {
    use super::is_forgotten;

    #[test]
    fn a_token_is_kept_until_an_hour_after_its_end() {
        let (minute, hour, now) = (60_000, 3_600_000, 1_800_000_000_000);
        assert!(!is_forgotten(now + 24 * hour + minute, now), "made with a clock that is ahead");
        assert!(!is_forgotten(now - 59 * minute, now));
        assert!(is_forgotten(now - hour, now));
        assert!(is_forgotten(now + 1_000 * hour, now), "no token lives that long");
    }
}
