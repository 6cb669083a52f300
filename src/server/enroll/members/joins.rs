//! Lists and cancels pending joins: hosts that have used a token, but are not members yet.
//!
//! The store and the membership cannot change in one transaction. A cancellation therefore marks
//! the host's record, and the task that adds hosts deletes it (`add_members.rs`). Once the record
//! is gone, the membership shows whether the cancellation came in time.

use std::time::{Duration, Instant};

use quorumd_base::{NodeId, log};
use tokio::time::sleep;

use super::ephemeral;
use crate::enroll::state::error::EnrollError;
use crate::enroll::state::records::{JOINS, JoinRecord, TOKENS, TokenRecord, TokenState};
use crate::enroll::state::store::{
    Change, RECORDS_PER_CHANGE, Stored, find, list, wait_until_current,
};
use crate::node::Node;

/// How long a cancellation waits for the leader to delete the record. A leader that takes longer
/// is still dialing, and reads the record again before it adds the host.
const DELETION_TIMEOUT: Duration = Duration::from_secs(3);
/// Wait between two checks for that deletion.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A pending join as administrators see it.
#[derive(Debug)]
pub(crate) struct PendingJoin {
    pub(crate) name: String,
    pub(crate) address: String,
    /// The id of the token that the host used.
    pub(crate) token: String,
}

/// Returns the pending joins that this node knows, ordered by name.
pub(crate) fn list_joins(node: &Node) -> Vec<PendingJoin> {
    not_added(node).into_iter().map(|(name, join)| view(name, join.record)).collect()
}

/// Cancels the pending join of the host `name`.
pub(crate) async fn cancel_join(node: &Node, name: &str) -> Result<PendingJoin, EnrollError> {
    wait_until_current(node).await?;
    let mut selected = not_added(node);
    selected.retain(|(joining, _)| joining == name);
    cancel(node, selected).await?.pop().ok_or_else(|| {
        EnrollError::Unmet(format!("no join of {name:?} is pending: see `quorumctl members`"))
    })
}

/// Cancels the selected joins, and returns them. Fails if a host has become a member meanwhile.
pub(crate) async fn cancel(
    node: &Node,
    selected: Vec<(String, Stored<JoinRecord>)>,
) -> Result<Vec<PendingJoin>, EnrollError> {
    if selected.is_empty() {
        return Ok(Vec::new());
    }

    // No condition guards the mark, because a host could defeat it by repeating its request.
    for joins in selected.chunks(RECORDS_PER_CHANGE) {
        let mut change = Change::default();
        for (name, join) in joins {
            let marked = JoinRecord { added: Some(JoinRecord::NOBODY), ..join.record.clone() };
            change = change.put(&format!("{JOINS}{name}"), &marked);
        }
        if !change.submit_to(node).await? {
            return Err(EnrollError::Unmet("the store refused the cancellation".to_owned()));
        }
    }

    let give_up = Instant::now() + DELETION_TIMEOUT;
    let has_record = |name: &str| find::<JoinRecord>(node, &format!("{JOINS}{name}")).is_some();
    while selected.iter().any(|(name, _)| has_record(name)) && Instant::now() < give_up {
        sleep(POLL_INTERVAL).await;
    }
    wait_until_current(node).await?;

    let status = node.status();
    let mut cancelled = Vec::new();
    let mut added = Vec::new();
    for (name, join) in selected {
        if join.record.member(&name, &status.replica.membership).is_some() {
            added.push(name);
        } else {
            log::info!(name, token = %join.record.token, "pending join cancelled");
            cancelled.push(view(name, join.record));
        }
    }
    if !added.is_empty() {
        return Err(EnrollError::Unmet(format!(
            "a host became a member during the cancellation: run `quorumctl members remove {}`",
            added.join(" ")
        )));
    }
    Ok(cancelled)
}

/// Records which joining hosts are members by now. This must precede a removal, because the leader
/// would take a removed host for one that it has yet to add.
pub(crate) async fn record_added_hosts(node: &Node) {
    let status = node.status();
    if !status.replica.membership_committed {
        return;
    }
    for (name, Stored { record, revision }) in list::<JoinRecord>(node, JOINS) {
        let member = record.member(&name, &status.replica.membership);
        let (Some(member), None) = (member, record.added) else { continue };
        let change = note_added(Change::default(), &name, Stored { record, revision }, member);
        if let Err(error) = change.submit_to(node).await {
            log::debug!(%error, name, "cannot record that a joining host was added");
            return;
        }
    }
}

/// Adds to a change that the host of an unchanged join has become this member.
pub(super) fn note_added(
    change: Change,
    name: &str,
    join: Stored<JoinRecord>,
    member: NodeId,
) -> Change {
    let key = format!("{JOINS}{name}");
    let record = JoinRecord { added: Some(member.get()), ..join.record };
    let change = change.only_if(&key, join.revision).put(&key, &record);
    ephemeral::register(change, name, &record, member)
}

/// Returns true if the host must not be added. The token counts too, because a revocation can be
/// interrupted before it has marked the records, and stored records may lack the mark.
pub(super) fn is_cancelled(node: &Node, join: &JoinRecord) -> bool {
    match join.added {
        Some(added) => added == JoinRecord::NOBODY,
        None => find::<TokenRecord>(node, &format!("{TOKENS}{}", join.token))
            .is_some_and(|token| token.record.state == TokenState::Revoked),
    }
}

/// Returns the pin of the key with which a host joined. Older formats keep it in the token.
pub(super) fn joined_key(node: &Node, join: &JoinRecord) -> Option<String> {
    if join.key.is_some() {
        return join.key.clone();
    }
    match find::<TokenRecord>(node, &format!("{TOKENS}{}", join.token))?.record.state {
        TokenState::Used { key, .. } => Some(key),
        TokenState::Open | TokenState::Revoked => None,
    }
}

/// Returns the unmarked records of hosts that have not become members.
pub(crate) fn not_added(node: &Node) -> Vec<(String, Stored<JoinRecord>)> {
    let status = node.status();
    let mut joins = list::<JoinRecord>(node, JOINS);
    joins.retain(|(name, Stored { record, .. })| {
        record.added.is_none() && record.member(name, &status.replica.membership).is_none()
    });
    joins
}

fn view(name: String, join: JoinRecord) -> PendingJoin {
    PendingJoin { name, address: join.address, token: join.token }
}
