//! Reads long lists in pages.

use quorumd_base::{Revision, limits};
use quorumd_engine::state::{Page, PageReader, QueryError, RangeContent, RangeQuery, Selection};

use super::Context;
use crate::sidecar::http::params;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::StoreVersion;

/// Largest number of restarts for one page. After that, the caller receives `compacted`.
const PAGE_RESTARTS_MAX: u32 = 10;

/// Reads a page in several steps, and releases the view between them, because the replica needs the
/// same lock for every entry. If the revision is compacted meanwhile, the page starts over, unless
/// the caller requested this revision.
pub async fn read_page(
    context: &Context,
    query: &RangeQuery,
) -> Result<(Page, StoreVersion), QueryError> {
    let mut compacted = 0;
    let mut reader = PageReader::new(query.clone());
    loop {
        {
            let view = context.node.view();
            match reader.step(&view.machine) {
                Ok(true) => return Ok((reader.into_page(), StoreVersion::of(&view))),
                Ok(false) => {}
                Err(QueryError::Compacted { .. })
                    if query.at.is_none() && compacted < PAGE_RESTARTS_MAX =>
                {
                    compacted += 1;
                    reader = PageReader::new(query.clone());
                }
                Err(error) => return Err(error),
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Returns for how many records a read of these keys must reserve memory. The read itself reports a
/// revision that cannot be read.
pub async fn count_keys(context: &Context, selection: Selection, at: Option<Revision>) -> usize {
    if let Selection::Key(_) = selection {
        return 1;
    }
    read_page(context, &count_of(selection, at)).await.map_or(0, |(page, _)| page.count as usize)
}

/// Returns the query that counts these keys.
pub fn count_of(selection: Selection, at: Option<Revision>) -> RangeQuery {
    let content = RangeContent::Count;
    RangeQuery { selection, start_after: None, limit: 0, bytes_max: 0, at, content }
}

/// Returns the largest number of items on a page.
pub fn limit(params: &params::Params<'_>) -> Result<usize, ApiError> {
    let max = limits::LIST_KEYS_MAX;
    match params.number("limit")? {
        None => Ok(limits::LIST_KEYS_DEFAULT),
        Some(limit) => usize::try_from(limit)
            .ok()
            .filter(|limit| (1..=max).contains(limit))
            .ok_or_else(|| ApiError::invalid(format!("\"limit\" must be from 1 to {max}"))),
    }
}
