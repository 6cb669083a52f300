//! Refuses a `put` or a `delete` that would do more than its caller means.
//!
//! These checks read before the write, so they catch a slip, but not a change that races with it.

use std::time::{Duration, Instant};

use quorumd_client::messages::{AccessCheckRequest, AccessRight};
use quorumd_client::{Client, Error, GetOptions, ListOptions, ReadOptions, WriteOptions};
use quorumd_supervisor::exit::{Failure, USAGE};
use quorumd_supervisor::retry::retry_unavailable;
use quorumd_support::terminal::escaped;
use tokio::time::timeout;

/// The check of the right only avoids a warning, so a daemon that hangs must not prolong a command.
const RIGHT_CHECK_WITHIN: Duration = Duration::from_secs(1);

/// Fails if the key is attached to a lease, from which a plain write would detach it.
pub(super) async fn refuse_leased_key(
    client: &Client,
    key: &[u8],
    write: &mut WriteOptions,
) -> Result<(), Failure> {
    let find_lease = async |read| {
        let record = client.get_with(key, &GetOptions { revision: None, read }).await?;
        Ok(record.and_then(|record| record.lease))
    };
    let Some(lease) = look(client, right_to_read(key), write, find_lease).await? else {
        return Ok(());
    };
    let message = format!(
        "nothing was stored: \"{}\" is attached to lease {lease}, and would outlive the program \
         that owns it. Add `--lease {lease}` to keep the key attached, or `--lease 0` to make it \
         permanent",
        escaped(key)
    );
    // Not the status of a failed condition, after which scripts try again.
    Err(Failure::new(USAGE, message))
}

/// Fails if a prefix such as `app` matches both the folder `app/` and other keys.
pub(super) async fn refuse_neighbours(
    client: &Client,
    prefix: &[u8],
    write: &mut WriteOptions,
) -> Result<(), Failure> {
    if prefix.ends_with(b"/") {
        return Ok(());
    }
    let count_others = async |read| {
        let mut options = ListOptions { count_only: true, read, ..ListOptions::default() };
        let folder = client.list([prefix, b"/"].concat(), &options).await?;
        if folder.count == 0 {
            return Ok(None);
        }
        options.revision = Some(folder.revision);
        let all = client.list(prefix, &options).await?;
        Ok((all.count > folder.count).then(|| all.count - folder.count))
    };
    let right = AccessCheckRequest { prefix: true, ..right_to_read(prefix) };
    let Some(others) = look(client, right, write, count_others).await? else { return Ok(()) };
    let prefix = escaped(prefix);
    let message = format!(
        "nothing was deleted: \"{prefix}\" matches the folder \"{prefix}/\" and {others} other \
         key{}. Use `--prefix {prefix}/` for only the folder, or add --with-neighbours",
        if others == 1 { "" } else { "s" }
    );
    Err(Failure::new(USAGE, message))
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

fn right_to_read(key: &[u8]) -> AccessCheckRequest {
    AccessCheckRequest {
        right: AccessRight::Read,
        name: Some(String::from_utf8_lossy(key).into_owned()),
        prefix: false,
        uid: None,
        gids: Vec::new(),
        cgroup: None,
        unit: None,
    }
}
