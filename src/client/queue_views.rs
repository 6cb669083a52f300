//! Reads locks, elections and barriers with their queue entries.

use hyper::Method;

use super::call::{Call, Client};
use super::error::Error;
use super::messages::{
    BarrierView, BarriersAnswer, ElectionView, ElectionsAnswer, LockView, LocksAnswer,
};

impl Client {
    /// Returns a lock with its holders and the callers that wait for it, without their `joined_ms`.
    pub async fn lock_view(&self, name: impl AsRef<[u8]>) -> Result<LockView, Error> {
        self.json(&Call::new(Method::GET, "/v1/locks/").name(name.as_ref())).await
    }

    /// Adds `joined_ms`, which costs the daemon a lookup for each waiter.
    #[doc(hidden)]
    pub async fn listed_lock(&self, name: &[u8]) -> Result<LockView, Error> {
        self.json(&with_join_times(Call::new(Method::GET, "/v1/locks/").name(name))).await
    }

    /// Returns all locks that somebody holds or waits for. Requests as many pages as there are.
    pub async fn locks(&self) -> Result<LocksAnswer, Error> {
        let name = |it: &LockView| it.name.clone();
        let list = with_join_times(Call::new(Method::GET, "/v1/locks"));
        let (locks, revision) = self.all_pages(list, name).await?;
        Ok(LocksAnswer::new(locks, false, revision))
    }

    /// Returns the first `limit` locks that somebody holds or waits for, as this node has applied
    /// them. Needs no leader.
    pub async fn first_locks(&self, limit: u64) -> Result<LocksAnswer, Error> {
        self.first_page(with_join_times(Call::new(Method::GET, "/v1/locks")), limit).await
    }

    /// As [`Client::first_locks`], but begins after this name.
    #[doc(hidden)]
    pub async fn locks_after(&self, name: &[u8], limit: u64) -> Result<LocksAnswer, Error> {
        let list = Call::new(Method::GET, "/v1/locks").query("start_after", name);
        self.first_page(with_join_times(list), limit).await
    }

    /// Returns an election with its leader and its candidates, without their `joined_ms`.
    pub async fn election(&self, name: impl AsRef<[u8]>) -> Result<ElectionView, Error> {
        self.json(&Call::new(Method::GET, "/v1/elections/").name(name.as_ref())).await
    }

    /// Adds `joined_ms`, which costs the daemon a lookup for each candidate.
    #[doc(hidden)]
    pub async fn listed_election(&self, name: &[u8]) -> Result<ElectionView, Error> {
        self.json(&with_join_times(Call::new(Method::GET, "/v1/elections/").name(name))).await
    }

    /// Returns all elections that have a leader or candidates. Requests as many pages as there are.
    pub async fn elections(&self) -> Result<ElectionsAnswer, Error> {
        let name = |it: &ElectionView| it.name.clone();
        let list = with_join_times(Call::new(Method::GET, "/v1/elections"));
        let (elections, revision) = self.all_pages(list, name).await?;
        Ok(ElectionsAnswer::new(elections, false, revision))
    }

    /// Returns the first `limit` elections that have a leader or candidates, as this node has
    /// applied them. Needs no leader.
    pub async fn first_elections(&self, limit: u64) -> Result<ElectionsAnswer, Error> {
        self.first_page(with_join_times(Call::new(Method::GET, "/v1/elections")), limit).await
    }

    /// As [`Client::first_elections`], but begins after this name.
    #[doc(hidden)]
    pub async fn elections_after(&self, name: &[u8], limit: u64) -> Result<ElectionsAnswer, Error> {
        let list = Call::new(Method::GET, "/v1/elections").query("start_after", name);
        self.first_page(with_join_times(list), limit).await
    }

    /// Returns the elections whose names continue `prefix`, as this node has applied them. Needs no
    /// leader.
    pub async fn elections_below(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Vec<ElectionView>, Error> {
        let prefix = prefix.as_ref();
        let mut all: Vec<ElectionView> = Vec::new();
        loop {
            let after = all.last().map_or(prefix, |last| &last.name);
            let call = Call::new(Method::GET, "/v1/elections").query("start_after", after);
            let page: ElectionsAnswer = self.read_nearest(&call).await?;
            let is_below = |view: &ElectionView| view.name.starts_with(prefix);
            let goes_on = page.more && page.elections.last().is_some_and(is_below);
            all.extend(page.elections.into_iter().filter(is_below));
            if !goes_on {
                return Ok(all);
            }
        }
    }

    /// Returns a barrier with its participants.
    pub async fn barrier(&self, name: impl AsRef<[u8]>) -> Result<BarrierView, Error> {
        self.json(&with_join_times(Call::new(Method::GET, "/v1/barriers/").name(name.as_ref())))
            .await
    }

    /// Returns all barriers that have participants. Requests as many pages as there are.
    pub async fn barriers(&self) -> Result<BarriersAnswer, Error> {
        let name = |it: &BarrierView| it.name.clone();
        let list = with_join_times(Call::new(Method::GET, "/v1/barriers"));
        let (barriers, revision) = self.all_pages(list, name).await?;
        Ok(BarriersAnswer::new(barriers, false, revision))
    }
}

fn with_join_times(call: Call) -> Call {
    call.query_if("joined", true)
}
