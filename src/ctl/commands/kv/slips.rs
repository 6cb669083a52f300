//! Refuses a `put`, `delete`, `undo` or `forget` that would do more than its caller means.
//!
//! A put carries its check as a condition. No condition covers a prefix, so a deletion names only
//! what its check has seen. The exception is a write with the caller's idempotency key, which must
//! be the same request whenever it is repeated, and so cannot depend on a read.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorumd_base::{is_activity_record, is_reserved, is_reserved_prefix, limits};
use quorumd_client::messages::{AccessCheckRequest, AccessRight, DeleteAnswer, PutAnswer};
use quorumd_client::{
    Applied, Client, Code, Compare, CompareOp, Error, Field, GetOptions, HexId, ListOptions,
    LogOptions, Operand, PutCondition, PutOptions, ReadOptions, Record, Target, TxnAnswer,
    TxnOperation, TxnRequest, TxnResult, WriteOptions,
};
use quorumd_supervisor::exit::{Failure, USAGE};
use quorumd_supervisor::retry::retry_unavailable;
use quorumd_support::terminal::escaped;
use serde::Serialize;
use tokio::time::timeout;

use crate::commands::key_log::pages::read_back;
use crate::own_rights::right_to_prefix;

/// The check of the right only avoids a warning, so a daemon that hangs must not prolong a command.
const RIGHT_CHECK_WITHIN: Duration = Duration::from_secs(1);
/// Maximum number of times that a put reads and writes a key which others keep changing.
const SWAPS_MAX: usize = 20;

/// The response to a write that was applied.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Written<T> {
    Whole(T),
    /// The response to a retry, if the cluster had no room to remember the results.
    Bare {
        revision: u64,
    },
}

/// Sets a key, unless it is attached to a lease, from which a plain write would detach it.
pub(super) async fn put_unless_leased(
    client: &Client,
    key: Bytes,
    value: Bytes,
    mut options: PutOptions,
) -> Result<Written<PutAnswer>, Failure> {
    let is_unleased = Compare {
        key: key.clone(),
        field: Field::Lease,
        op: CompareOp::Equal,
        value: Operand::Number(0),
    };
    let put = TxnOperation::Put { key: key.clone(), value: value.clone(), lease: None };
    let request = TxnRequest { compares: vec![is_unleased], then: vec![put], or_else: Vec::new() };

    // The escapes of JSON can make a valid value too long for a transaction.
    let fits = serde_json::to_vec(&request).is_ok_and(|it| it.len() <= limits::REQUEST_BYTES_MAX);
    let is_ordinary = !is_reserved(&key) && !is_activity_record(&key);
    if !(fits && is_ordinary && options.condition == PutCondition::Always) {
        return read_and_swap(client, &key, value, options).await.map(Written::Whole);
    }

    let response = match try_txn(client, &request, &mut options.write).await? {
        Ok(response) => response,
        // The comparison needs the right to read.
        Err(error) if is_refused_with(&error, Code::Forbidden) => {
            return Ok(Written::Whole(client.put_with(key, value, &options).await?));
        }
        Err(error) if is_refused_with(&error, Code::TooLarge) => {
            return read_and_swap(client, &key, value, options).await.map(Written::Whole);
        }
        Err(error) => return Err(error.into()),
    };
    if response.succeeded {
        let revision = response.revision;
        return Ok(match response.results[..] {
            [TxnResult::Put { create_revision, mod_revision, version }] => {
                Written::Whole(PutAnswer { key, revision, create_revision, mod_revision, version })
            }
            _ => Written::Bare { revision },
        });
    }
    // A read in the transaction would store the value under the idempotency key.
    let record = client.get(&key).await.ok().flatten();
    let mut failure = leased(&key, record.and_then(|record| record.lease));
    if options.write.idempotency_key.is_some() {
        failure.message +=
            ". Use a new --idempotency-key, because this one now repeats the refusal";
    }
    Err(failure)
}

/// Reads the key, and sets it only if it is still the same.
async fn read_and_swap(
    client: &Client,
    key: &[u8],
    value: Bytes,
    mut options: PutOptions,
) -> Result<PutAnswer, Failure> {
    let may_choose_condition =
        options.condition == PutCondition::Always && options.write.idempotency_key.is_none();
    let read_key =
        async |read| client.get_with(key, &GetOptions { revision: None, read }).await.map(Some);
    let mut swaps = 0;
    loop {
        let right = AccessCheckRequest { prefix: false, ..right_to_prefix(AccessRight::Read, key) };
        match look(client, right, &mut options.write, &read_key).await? {
            Some(Some(Record { lease: Some(lease), .. })) => return Err(leased(key, Some(lease))),
            Some(record) if may_choose_condition => {
                let revision = record.map(|record| PutCondition::Revision(record.mod_revision));
                options.condition = revision.unwrap_or(PutCondition::Absent);
            }
            _ => {}
        }

        swaps += 1;
        let may_repeat = may_choose_condition && swaps < SWAPS_MAX;
        match client.put_with(key, value.clone(), &options).await {
            Err(error) if may_repeat && is_refused_with(&error, Code::PreconditionFailed) => {}
            result => return Ok(result?),
        }
    }
}

/// Sends a transaction, and takes the time off the retries, because another write may follow.
async fn try_txn(
    client: &Client,
    request: &TxnRequest,
    write: &mut WriteOptions,
) -> Result<Result<TxnAnswer, Error>, Failure> {
    let (began, limit) = (Instant::now(), write.retry_for);
    let left = || limit.map(|limit| limit.saturating_sub(began.elapsed()));
    // Unlike the client's own retries, this says that it waits for a sidecar.
    let reach = async || Ok(client.reach(Duration::ZERO).await?);
    retry_unavailable(limit.unwrap_or_default(), reach).await?;

    write.retry_for = left();
    let result = client.txn(request, write).await;
    write.retry_for = left();
    Ok(result)
}

fn is_refused_with(error: &Error, code: Code) -> bool {
    error.code() == Some(code) && error.applied() == Applied::No
}

fn leased(key: &[u8], lease: Option<HexId>) -> Failure {
    let (state, id) = match lease {
        Some(lease) => (format!("is attached to lease {lease}"), lease.to_string()),
        None => ("was attached to a lease".to_owned(), "ID".to_owned()),
    };
    let message = format!(
        "nothing was stored: \"{}\" {state}, and would outlive the program that owns it. Add \
         `--lease {id}` to keep the key attached, or `--lease 0` to make it permanent",
        escaped(key)
    );
    // Not the status of a failed condition, after which scripts try again.
    Failure::new(USAGE, message)
}

/// What a prefix such as `app` matches.
enum Matches {
    /// The folder `app/`, and so many other keys.
    Mixed { others: u64 },
    /// Keys that these targets cover. They cover either only the folder, or nothing of it.
    Within(Vec<Target>),
}

/// Deletes the keys with a prefix such as `app`, unless it matches the folder `app/` and others.
pub(super) async fn delete_unless_mixed(
    client: &Client,
    prefix: &[u8],
    mut write: WriteOptions,
) -> Result<Written<DeleteAnswer>, Failure> {
    let mut found = None;
    if !prefix.ends_with(b"/") && !is_reserved_prefix(prefix) {
        let right = right_to_prefix(AccessRight::Read, prefix);
        found = look(client, right, &mut write, async |read| matches(client, prefix, read).await)
            .await?;
    }
    let targets = match found {
        Some(Matches::Mixed { others }) => {
            return Err(mixed("deleted", prefix, &other_keys(others)));
        }
        Some(Matches::Within(targets)) if write.idempotency_key.is_none() => targets,
        _ => return Ok(Written::Whole(client.delete_prefix(prefix, &write).await?)),
    };
    if let [Target::Prefix(narrower)] = &targets[..] {
        return Ok(Written::Whole(client.delete_prefix(narrower, &write).await?));
    }

    let then = targets.into_iter().map(TxnOperation::Delete).collect();
    let request = TxnRequest { then, ..TxnRequest::default() };
    match try_txn(client, &request, &mut write).await? {
        Ok(response) if response.results.len() < request.then.len() => {
            Ok(Written::Bare { revision: response.revision })
        }
        Ok(response) => {
            let count = |result: &TxnResult| match result {
                TxnResult::Delete { deleted } => *deleted,
                _ => 0,
            };
            let deleted = response.results.iter().map(count).sum();
            Ok(Written::Whole(DeleteAnswer { deleted, revision: response.revision }))
        }
        Err(error) if is_refused_with(&error, Code::TooLarge) => {
            Ok(Written::Whole(client.delete_prefix(prefix, &write).await?))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` if the folder is empty, and the other keys are too many for one transaction.
async fn matches(
    client: &Client,
    prefix: &[u8],
    read: ReadOptions,
) -> Result<Option<Matches>, Error> {
    let folder = Bytes::from([prefix, b"/"].concat());
    let mut options = ListOptions { count_only: true, read, ..ListOptions::default() };
    let inside = client.list(&folder, &options).await?;
    options.revision = Some(inside.revision);
    let others = client.list(prefix, &options).await?.count.saturating_sub(inside.count);
    if others == 0 {
        return Ok(Some(Matches::Within(vec![Target::Prefix(folder)])));
    }
    if inside.count > 0 {
        return Ok(Some(Matches::Mixed { others }));
    }

    let options = ListOptions { count_only: false, keys_only: true, ..options };
    let page = client.list(prefix, &options).await?;
    let target = |Record { key, .. }| match key.len() > prefix.len() {
        true => Target::Prefix(key.slice(..=prefix.len())),
        false => Target::Key(key),
    };
    let targets = BTreeSet::from_iter(page.keys.into_iter().map(target));
    Ok((!page.more).then(|| Matches::Within(targets.into_iter().collect())))
}

/// Returns the prefix that `forget` may use. This is the same rule as for a deletion, but it also
/// counts the keys that exist only in the history.
pub(crate) async fn prefix_to_forget(
    client: &Client,
    prefix: Bytes,
    write: &mut WriteOptions,
) -> Result<Bytes, Failure> {
    if prefix.is_empty() || prefix.ends_with(b"/") {
        return Ok(prefix);
    }
    let folder = Bytes::from([&prefix[..], b"/"].concat());
    let folder_has_neighbours = async |read| {
        let options = LogOptions { limit: Some(1), revision: None, read };
        if client.log_prefix(&folder, b"", &options).await?.changes.is_empty() {
            return Ok(None);
        }
        let mut is_inside = true;
        read_back(client, &prefix, None, |change| {
            is_inside = change.key.starts_with(&folder);
            is_inside
        })
        .await?;
        Ok(Some(!is_inside))
    };
    let right = right_to_prefix(AccessRight::Read, &prefix);
    match look(client, right, write, folder_has_neighbours).await? {
        Some(true) => Err(mixed("forgotten", &prefix, "other keys")),
        Some(false) => Ok(folder),
        None => Ok(prefix),
    }
}

/// Refuses an undo of a prefix such as `app` that would change the folder `app/` and other keys.
pub(crate) fn check_undo<'a>(
    prefix: &[u8],
    changed: impl Iterator<Item = &'a Bytes>,
) -> Result<(), Failure> {
    if prefix.is_empty() || prefix.ends_with(b"/") {
        return Ok(());
    }
    let folder = [prefix, b"/"].concat();
    let (inside, others): (Vec<&Bytes>, Vec<&Bytes>) =
        changed.partition(|key| key.starts_with(&folder));
    if inside.is_empty() || others.is_empty() {
        return Ok(());
    }
    Err(mixed("changed", prefix, &other_keys(others.len() as u64)))
}

fn other_keys(count: u64) -> String {
    format!("{count} other key{}", if count == 1 { "" } else { "s" })
}

fn mixed(done: &str, prefix: &[u8], others: &str) -> Failure {
    let prefix = escaped(prefix);
    let message = format!(
        "nothing was {done}: \"{prefix}\" matches the folder \"{prefix}/\" and {others}. Use \
         `--prefix {prefix}/` for only the folder, or add --with-neighbours"
    );
    Failure::new(USAGE, message)
}

/// Runs `find` with the time limits of the write, and takes the time off its retries. Finds nothing
/// for a caller who may only write.
async fn look<T>(
    client: &Client,
    right: AccessCheckRequest,
    write: &mut WriteOptions,
    find: impl AsyncFn(ReadOptions) -> Result<Option<T>, Error>,
) -> Result<Option<T>, Failure> {
    let read = ReadOptions { timeout: write.timeout, ..ReadOptions::default() };
    let attempt = async || {
        // The daemon would log a refused read as a warning.
        let checked = timeout(RIGHT_CHECK_WITHIN, client.check_access(&right)).await;
        if matches!(checked, Ok(Ok(response)) if !response.allowed) {
            return Ok(None);
        }
        match find(read).await {
            Ok(found) => Ok(found),
            Err(error) if error.is_transient() => Err(Failure::before_write(error)),
            // The write reports an invalid name or a missing right in its own terms.
            Err(_) => Ok(None),
        }
    };

    let began = Instant::now();
    let found = retry_unavailable(write.retry_for.unwrap_or_default(), attempt).await?;
    write.retry_for = write.retry_for.map(|limit| limit.saturating_sub(began.elapsed()));
    Ok(found)
}
