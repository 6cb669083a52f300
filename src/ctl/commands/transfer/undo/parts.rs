//! Decides whether the last two revisions of a series may be parts of one command.
//!
//! A command begins a new revision only when the previous one is full: of changes, of bytes, or of
//! deleted keys that a deletion has passed over. The command may have had a wider prefix than the
//! undo, so this looks at all that the caller may read. In any doubt, the revisions are parts.

use std::collections::BTreeSet;

use quorumd_base::{AgentName, is_activity_record, is_reserved, limits};
use quorumd_client::messages::{AccessRight, PrefixChange};
use quorumd_client::{Client, Error, KeyChange, ListOptions, Record};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure};

use super::{SERIES_CHANGES_MAX, Series};
use crate::commands::key_log::pages::read_back;
use crate::commands::transfer::capacity::Capacity;
use crate::commands::transfer::plan::{BATCH_BYTES_MAX, Change, request_bytes};
use crate::own_rights::right_to_prefix;

/// Number of keys among which one is sought that a deletion of their prefix would not have spared.
const SURVIVORS_SOUGHT: u64 = 100;

/// Two revisions of a series, as far as the caller may read them. Each is in key order.
struct Revisions<'a> {
    client: &'a Client,
    series: &'a Series,
    /// The shortest beginning of the undo's prefix that the caller may read.
    readable: &'a [u8],
    previous: Vec<PrefixChange>,
    last: Vec<PrefixChange>,
}

/// Refuses to revert only the end of a deletion or import that took several revisions. Returns the
/// series, or only its last revision if that looks like a command of its own.
pub(super) async fn check_not_a_part(
    capacity: &mut Capacity<'_>,
    prefix: &[u8],
    series: Series,
) -> Result<Series, Failure> {
    let Some(previous) = series.previous.filter(|it| *it >= series.first) else {
        return Ok(series);
    };
    let revisions = Revisions::read(capacity.client, prefix, &series, previous).await;
    let revisions = revisions.map_err(Failure::of_read)?;
    if revisions.may_be_parts(capacity).await.map_err(Failure::of_read)? {
        let message = format!(
            "nothing was changed: {}, or revert only the last revision with --to {}",
            series.advice("see all of it"),
            series.last - 1
        );
        return Err(Failure::new(CONDITION_FAILED, message));
    }

    // Other programs choose the size of their batches. Single keys are far more often separate
    // writes, and so is a full revision after a smaller one.
    let (previous, last) = (revisions.previous.len(), revisions.last.len());
    if previous > 1 && (2..limits::ENTRY_CHANGES_MAX).contains(&last) {
        return Ok(series);
    }
    Ok(Series { first: series.last, is_whole_log: false, ..series })
}

impl<'a> Revisions<'a> {
    async fn read(
        client: &'a Client,
        prefix: &'a [u8],
        series: &'a Series,
        previous: u64,
    ) -> Result<Self, Error> {
        let readable = widest_readable(client, prefix).await?;
        let previous = changes_of(client, readable, previous).await?;
        let last = changes_of(client, readable, series.last).await?;
        Ok(Self { client, series, readable, previous, last })
    }

    async fn may_be_parts(&self, capacity: &mut Capacity<'_>) -> Result<bool, Error> {
        let (Some(end), Some(start)) =
            (self.previous.iter().map(position).max(), self.last.iter().map(position).min())
        else {
            // The history has dropped a revision meanwhile.
            return Ok(true);
        };
        let count = self.previous.len();
        let bytes: usize = self.previous.iter().map(size).sum();
        // The parts of an older daemon may still be in the history.
        let is_full = count >= limits::ENTRY_CHANGES_MAX
            || count == limits::TXN_OPERATIONS_MAX
            || capacity.operations(count + 1).await? == count;
        let next_bytes = self.next_change_bytes_max().await?;
        if is_full || bytes + next_bytes > BATCH_BYTES_MAX {
            return Ok(true);
        }

        // What follows are only doubts, which keys in another order dispel.
        if end >= start {
            return Ok(false);
        }
        // Under a lowered limit, `quorumctl` 0.8.0 halves its batches instead of filling them.
        let last_bytes: usize = self.last.iter().map(size).sum();
        let together = BATCH_BYTES_MAX.min(bytes + next_bytes.max(last_bytes));
        Ok(capacity.bytes(together).await? < together
            || self.may_have_hidden_changes().await?
            || self.may_have_passed_deleted_keys().await?)
    }

    /// Returns an upper bound for the size of the change that followed the previous revision.
    async fn next_change_bytes_max(&self) -> Result<usize, Error> {
        let mut bytes = self.last.iter().map(size).max().unwrap_or(0);
        if self.previous.iter().all(is_deletion) || !self.last.iter().any(is_deletion) {
            return Ok(bytes);
        }

        // An import deletes last, so it may have filled further parts with other folders.
        let previous = self.previous[0].change.revision;
        let mut read = 0;
        read_back(self.client, self.readable, Some(self.series.last), |it| {
            read += 1;
            let is_later = it.change.revision > previous;
            if is_later && self.series.has_author_of(&it.change) {
                bytes = bytes.max(size(&it));
            }
            is_later && read < SERIES_CHANGES_MAX
        })
        .await?;
        Ok(if read < SERIES_CHANGES_MAX { bytes } else { BATCH_BYTES_MAX })
    }

    /// Returns true if the author may have used a prefix that the caller may not read.
    async fn may_have_hidden_changes(&self) -> Result<bool, Error> {
        let Some((_, wider)) = self.readable.split_last() else { return Ok(false) };
        let own = self.client.check_access(&right_to_prefix(AccessRight::Write, wider)).await?;
        let KeyChange { node: Some(node), uid: Some(uid), .. } = &self.series.oldest else {
            return Ok(true);
        };
        if own.allowed || *uid != own.subject.uid {
            return Ok(true);
        }
        // The user id of an agent stands for its rule. Each member has rules of its own for users.
        Ok(AgentName::parse(node).is_none() && *node != self.client.status().await?.node)
    }

    /// Returns true if a deletion may have ended the previous revision at its limit of keys to look
    /// at, which counts the deleted keys in the history.
    async fn may_have_passed_deleted_keys(&self) -> Result<bool, Error> {
        if !self.previous.iter().chain(&self.last).all(is_deletion) {
            return Ok(false);
        }
        let high = &self.last[self.last.len() - 1].key;
        let Some(prefix) = self.widest_emptied(&self.previous[0].key, high).await? else {
            return Ok(false);
        };

        let mut deleted = BTreeSet::new();
        let mut read = 0;
        let mut is_ruled_out = true;
        read_back(self.client, prefix, Some(self.series.last), |it| {
            read += 1;
            if is_deletion(&it) && it.key <= high {
                deleted.insert(it.key);
            }
            is_ruled_out = deleted.len() < limits::TXN_READ_KEYS_MAX && read < SERIES_CHANGES_MAX;
            is_ruled_out
        })
        .await?;
        Ok(!is_ruled_out)
    }

    /// Returns the shortest readable prefix of both keys that has no older key left before `high`.
    async fn widest_emptied<'k>(
        &self,
        low: &'k [u8],
        high: &[u8],
    ) -> Result<Option<&'k [u8]>, Error> {
        let limit = Some(SURVIVORS_SOUGHT);
        let options = ListOptions { limit, keys_only: true, ..ListOptions::default() };
        let has_survived = |Record { key, create_revision, .. }: &Record| {
            let is_ordinary = !is_reserved(key) && !is_activity_record(key);
            is_ordinary && key[..] < *high && *create_revision < self.series.first
        };
        let shared = low.iter().zip(high).take_while(|(one, other)| one == other).count();
        for prefix in (self.readable.len()..=shared).map(|length| &low[..length]) {
            if !self.client.list(prefix, &options).await?.keys.iter().any(has_survived) {
                return Ok(Some(prefix));
            }
        }
        Ok(None)
    }
}

/// Returns the shortest beginning of a readable prefix that the caller may read too.
async fn widest_readable<'a>(client: &Client, prefix: &'a [u8]) -> Result<&'a [u8], Error> {
    let (mut at_least, mut allowed) = (0, prefix.len());
    // Most callers may read everything.
    let mut length = 0;
    while at_least < allowed {
        let right = right_to_prefix(AccessRight::Read, &prefix[..length]);
        if client.check_access(&right).await?.allowed {
            allowed = length;
        } else {
            at_least = length + 1;
        }
        length = at_least.midpoint(allowed);
    }
    Ok(&prefix[..allowed])
}

async fn changes_of(
    client: &Client,
    prefix: &[u8],
    revision: u64,
) -> Result<Vec<PrefixChange>, Error> {
    let mut changes = Vec::new();
    read_back(client, prefix, Some(revision), |it| {
        let is_wanted = it.change.revision == revision;
        changes.extend(is_wanted.then_some(it));
        is_wanted
    })
    .await?;
    Ok(changes)
}

fn is_deletion(it: &PrefixChange) -> bool {
    it.change.value.is_none()
}

/// Orders changes as a command makes them: by key, with the deletions last.
fn position(it: &PrefixChange) -> (bool, &[u8]) {
    (is_deletion(it), &it.key)
}

/// Returns the bytes that a change takes in a request.
fn size(PrefixChange { key, change, .. }: &PrefixChange) -> usize {
    request_bytes(&Change { key: key.clone(), old: None, new: change.value.clone(), revision: 0 })
}
