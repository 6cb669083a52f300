//! Reads locks, elections and barriers for people, with the times at which their entries joined.

use hyper::Method;
use serde::de::DeserializeOwned;

use super::call::{Call, Client};
use super::error::Error;
use super::messages::{
    Code, FullBarrierView, FullBarriersAnswer, FullElectionView, FullElectionsAnswer, FullLockView,
    FullLocksAnswer,
};

#[doc(hidden)]
impl Client {
    pub async fn listed_lock(&self, name: &[u8]) -> Result<FullLockView, Error> {
        self.one_queue("/v1/locks/", name).await
    }

    pub async fn listed_election(&self, name: &[u8]) -> Result<FullElectionView, Error> {
        self.one_queue("/v1/elections/", name).await
    }

    pub async fn listed_barrier(&self, name: &[u8]) -> Result<FullBarrierView, Error> {
        self.one_queue("/v1/barriers/", name).await
    }

    pub async fn full_locks(&self) -> Result<FullLocksAnswer, Error> {
        let pages = |call| self.pages_from(call, |it: &FullLockView| it.name.clone());
        let (locks, revision) = with_join_times(Call::new(Method::GET, "/v1/locks"), pages).await?;
        Ok(FullLocksAnswer::new(locks, false, revision))
    }

    pub async fn full_elections(&self) -> Result<FullElectionsAnswer, Error> {
        let pages = |call| self.pages_from(call, |it: &FullElectionView| it.name.clone());
        let call = Call::new(Method::GET, "/v1/elections");
        let (elections, revision) = with_join_times(call, pages).await?;
        Ok(FullElectionsAnswer::new(elections, false, revision))
    }

    pub async fn full_barriers(&self) -> Result<FullBarriersAnswer, Error> {
        let pages = |call| self.pages_from(call, |it: &FullBarrierView| it.name.clone());
        let call = Call::new(Method::GET, "/v1/barriers");
        let (barriers, revision) = with_join_times(call, pages).await?;
        Ok(FullBarriersAnswer::new(barriers, false, revision))
    }

    pub async fn first_full_locks(&self, limit: u64) -> Result<FullLocksAnswer, Error> {
        self.first_queues("/v1/locks", limit).await
    }

    pub async fn first_full_elections(&self, limit: u64) -> Result<FullElectionsAnswer, Error> {
        self.first_queues("/v1/elections", limit).await
    }

    async fn one_queue<T: DeserializeOwned>(&self, path: &str, name: &[u8]) -> Result<T, Error> {
        let call = Call::new(Method::GET, path).name(name);
        with_join_times(call, |call| async move { self.json(&call).await }).await
    }

    async fn first_queues<T: DeserializeOwned>(&self, path: &str, limit: u64) -> Result<T, Error> {
        let call = Call::new(Method::GET, path).query("limit", limit.to_string());
        with_join_times(call, |call| async move { self.read_nearest(&call).await }).await
    }
}

/// Requests the times too, unless the daemon is too old to know the parameter.
async fn with_join_times<T, F>(call: Call, read: impl Fn(Call) -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    match read(call.clone().query("joined", "true")).await {
        Err(error) if error.code() == Some(Code::InvalidRequest) => {}
        response => return response,
    }
    read(call).await
}

#[cfg(test)]
mod tests {
    use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon};

    use super::*;

    #[tokio::test]
    async fn an_older_daemon_is_read_without_the_times() {
        let daemon = ScriptedDaemon::start(|seen| match seen.target.as_str() {
            "/v1/locks/a" => Reply::json(200, r#"{"name": "a", "slots": 2}"#),
            _ => Reply::problem(400, "invalid_request", "no"),
        });
        assert_eq!(Client::new(&daemon.socket).listed_lock(b"a").await.unwrap().slots, 2);
        assert_eq!(daemon.seen()[0].target, "/v1/locks/a?joined=true");
    }
}
