//! Reads a list of leases, locks, elections or barriers to its end.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::call::{Call, Client};
use super::error::Error;

#[derive(Deserialize)]
struct Page<T> {
    #[serde(alias = "barriers", alias = "elections", alias = "leases", alias = "locks")]
    items: Vec<T>,
    #[serde(default)]
    more: bool,
    revision: u64,
}

impl Client {
    /// Returns the items of all pages, and the revision of the last page. Each page starts after
    /// the `name` of the item before it.
    pub(super) async fn all_pages<T: DeserializeOwned, N: AsRef<[u8]>>(
        &self,
        first: Call,
        name: fn(&T) -> N,
    ) -> Result<(Vec<T>, u64), Error> {
        let mut all = Vec::new();
        let mut call = first.clone();
        loop {
            let page: Page<T> = self.json(&call).await?;
            let last = if page.more { page.items.last().map(name) } else { None };
            all.extend(page.items);
            let Some(last) = last else { return Ok((all, page.revision)) };
            call = first.clone().query("start_after", last);
        }
    }

    /// Returns the first `limit` items, without a leader if the daemon is a member.
    pub(super) async fn first_page<T: DeserializeOwned>(
        &self,
        list: Call,
        limit: u64,
    ) -> Result<T, Error> {
        self.read_nearest(&list.query("limit", limit.to_string())).await
    }
}
