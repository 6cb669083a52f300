//! Follows the pages of the log of a prefix.

use bytes::Bytes;
use quorumd_base::limits;
use quorumd_client::messages::PrefixChange;
use quorumd_client::{Client, Error, LogOptions};

/// Passes the changes up to `revision` to `visit`, the newest first, until that returns false.
pub(crate) async fn read_back(
    client: &Client,
    prefix: &[u8],
    revision: Option<u64>,
    mut visit: impl FnMut(PrefixChange) -> bool,
) -> Result<(), Error> {
    let mut options = LogOptions { revision, ..LogOptions::default() };
    let mut start_after = Bytes::new();
    loop {
        let page = client.log_prefix(prefix, &start_after, &options).await?;
        let Some(oldest) = page.changes.last() else { return Ok(()) };
        options.revision = Some(oldest.change.revision);
        start_after = oldest.key.clone();
        if !page.changes.into_iter().all(&mut visit) || !page.more {
            return Ok(());
        }
        // Each compacted page costs the daemon a scan of the prefix.
        options.limit = Some(limits::LIST_KEYS_MAX as u64);
    }
}
