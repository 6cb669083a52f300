//! Requests about the node and its cluster: status, members, health and compaction.

use std::time::Duration;

use hyper::Method;

use super::call::{Call, Client, WriteOptions};
use super::error::Error;
use super::messages::{
    AgentsAnswer, ChangeDone, ClusterAnswer, CompactAnswer, CompactRequest, LeaderAnswer,
    LeaderRequest, MembersAnswer, MembersMessage, MembersRequest, ReloadAnswer, StatusAnswer,
};
use super::stream::Messages;

impl Client {
    /// Returns the status of this node. Needs no leader.
    pub async fn status(&self) -> Result<StatusAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/status")).await
    }

    /// Returns the status of all members. The node queries each of them. For administrators.
    pub async fn cluster(&self) -> Result<ClusterAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/cluster").within(CLUSTER_TIMEOUT)).await
    }

    /// Returns the agents of all members, and the keys of their tokens. For administrators.
    pub async fn agents(&self) -> Result<AgentsAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/agents").within(CLUSTER_TIMEOUT)).await
    }

    /// Returns the metrics of this node, as text for Prometheus.
    pub async fn metrics(&self) -> Result<String, Error> {
        let response = self.response(&Call::new(Method::GET, "/metrics")).await?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Creates an empty cluster, once all voters are up and empty. It serves a moment later. If
    /// this times out or is dropped before that, no cluster is created. For administrators.
    pub async fn bootstrap(&self, timeout: Duration) -> Result<(), Error> {
        let call = Call::new(Method::POST, "/v1/bootstrap").within(Some(timeout));
        self.response(&call).await.map(drop)
    }

    /// Like [`Client::bootstrap`], but the cluster serves no applications before a
    /// [`Client::restore`]. Also succeeds if the node's cluster was already created in this way,
    /// and may still wait.
    pub async fn bootstrap_for_restore(&self, timeout: Duration) -> Result<(), Error> {
        let call = Call::new(Method::POST, "/v1/bootstrap").within(Some(timeout));
        self.response(&call.query("restore", "true")).await.map(drop)
    }

    /// Returns the members of the cluster.
    pub async fn members(&self) -> Result<MembersAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/members")).await
    }

    /// Changes the members. `wanted` names all members to have after the change. Returns the
    /// messages about its progress. The change continues if they are dropped, and the same request
    /// follows it again.
    pub async fn change_members(&self, wanted: &MembersRequest) -> Result<MembersChange, Error> {
        let call = Call::new(Method::PUT, "/v1/members").json(wanted)?.within(CHANGE_TIMEOUT);
        self.messages(&call).await
    }

    /// Cancels a change whose new voters have not caught up. The members stay as they are now.
    pub async fn cancel_change(&self) -> Result<ChangeDone, Error> {
        let call = Call::new(Method::POST, "/v1/members/cancel").within(CHANGE_TIMEOUT);
        self.json(&call).await
    }

    /// Transfers the leadership to the voter `to`, and returns when it leads. `None`: to the voter
    /// that is best prepared.
    pub async fn move_leader(&self, to: Option<&str>) -> Result<LeaderAnswer, Error> {
        let request = LeaderRequest { to: to.map(str::to_owned) };
        let call = Call::new(Method::POST, "/v1/leader").json(&request)?.within(CHANGE_TIMEOUT);
        self.json(&call).await
    }

    /// Deletes the history before `revision`.
    pub async fn compact(
        &self,
        revision: u64,
        options: &WriteOptions,
    ) -> Result<CompactAnswer, Error> {
        let call = Call::new(Method::POST, "/v1/compact").json(&CompactRequest { revision })?;
        self.json(&call.write(options)).await
    }

    /// Reloads the daemon's configuration, certificates and token. If one of them is wrong, this
    /// fails, and the daemon keeps using the previous ones.
    pub async fn reload(&self) -> Result<ReloadAnswer, Error> {
        self.json(&Call::new(Method::POST, "/v1/reload")).await
    }

    /// Returns true if the daemon responds.
    pub async fn is_alive(&self) -> bool {
        self.response(&Call::new(Method::GET, "/healthz")).await.is_ok()
    }

    /// Succeeds if this node knows a leader and has caught up with it. The error gives the reason.
    pub async fn ready(&self) -> Result<(), Error> {
        self.response(&Call::new(Method::GET, "/readyz")).await.map(|_| ())
    }
}

/// Time limit for querying all members. Members that do not respond take most of the time.
const CLUSTER_TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));
/// Time limit for the start of a change. The daemon first connects to the new nodes.
const CHANGE_TIMEOUT: Option<Duration> = Some(Duration::from_secs(15));

/// The stream of messages about a change of members. The last one is `Done` or `Error`. If the
/// connection breaks, the change continues.
pub type MembersChange = Messages<MembersMessage>;
