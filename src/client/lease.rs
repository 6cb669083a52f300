//! Requests about leases, locks and elections.

use std::time::Duration;

use hyper::Method;
use serde::de::DeserializeOwned;

use super::call::{Call, Client, ReadOptions, WriteOptions};
use super::clock::BootInstant;
use super::error::Error;
use super::hold::StopCause;
use super::messages::{
    AcquireRequest, CampaignRequest, Code, ElectionMessage, GrantLeaseRequest, HeldAnswer, HexId,
    KeepaliveAnswer, LeaseAnswer, LeaseMessage, LeaseView, LeasesAnswer, ReleaseAnswer,
    RevokeAnswer,
};
use super::stream::Messages;

/// A response about a lease, with the lease deadline.
#[derive(Clone, Copy, Debug)]
pub struct WithValidity<T> {
    /// The daemon's response.
    pub answer: T,
    /// The lease deadline: no other caller can acquire what the lease protects before this time. It
    /// is counted from before the request was sent, because the response may have been delayed. It
    /// includes only fifteen sixteenths of `valid_for_ms`, because NTP may slow this host's clock
    /// down.
    pub valid_until: BootInstant,
}

/// The stream of a lease's states. It ends after `lost`.
pub type LeaseEvents = Messages<LeaseMessage>;

/// The stream of an election's leaders. It begins with the current one.
pub type ElectionWatch = Messages<ElectionMessage>;

/// Whether revoking a user's leases includes those that hold or wait for a lock or an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum RevokeScope {
    WithLocks,
    WithoutLocks,
}

fn lease_call(method: Method, lease: HexId, rest: &str) -> Call {
    Call::new(method, &format!("/v1/leases/{lease}{rest}"))
}

impl Client {
    /// Grants a lease. The caller must keep it alive, unless `bind` is `process`: then the daemon
    /// does, until the process exits.
    pub async fn grant_lease(
        &self,
        request: &GrantLeaseRequest,
        options: &WriteOptions,
    ) -> Result<WithValidity<LeaseAnswer>, Error> {
        let call = Call::new(Method::POST, "/v1/leases").json(request)?.write(options);
        let before = BootInstant::now();
        let response: LeaseAnswer = self.json(&call).await?;
        let valid_until = before.plus_validity(Duration::from_millis(response.valid_for_ms));
        Ok(WithValidity { answer: response, valid_until })
    }

    /// Grants a lease that ends when the returned stream is dropped. The first message contains its
    /// id.
    pub async fn grant_lease_of_connection(
        &self,
        request: &GrantLeaseRequest,
    ) -> Result<LeaseEvents, Error> {
        let bind = Some(crate::messages::Bind::Connection);
        let request = GrantLeaseRequest { bind, ..request.clone() };
        let call = Call::new(Method::POST, "/v1/leases").json(&request)?;
        self.messages(&call).await
    }

    /// Renews a lease.
    pub async fn keep_alive(&self, lease: HexId) -> Result<WithValidity<KeepaliveAnswer>, Error> {
        let before = BootInstant::now();
        let response: KeepaliveAnswer =
            self.json(&lease_call(Method::POST, lease, "/keepalive")).await?;
        let valid_until = before.plus_validity(Duration::from_millis(response.valid_for_ms));
        Ok(WithValidity { answer: response, valid_until })
    }

    /// Revokes a lease and deletes the keys that are attached to it, in one revision.
    pub async fn revoke_lease(
        &self,
        lease: HexId,
        options: &WriteOptions,
    ) -> Result<RevokeAnswer, Error> {
        self.revoke_lease_for(lease, None, options).await
    }

    /// Revokes the leases of a user, except those of supervised work.
    #[doc(hidden)]
    pub async fn revoke_user_leases(
        &self,
        uid: u32,
        scope: RevokeScope,
        options: &WriteOptions,
    ) -> Result<super::messages::RevokeLeasesAnswer, Error> {
        let call = Call::new(Method::DELETE, &format!("/v1/users/{uid}/leases"))
            .query_if("locks", scope == RevokeScope::WithLocks);
        self.json(&call.write(options)).await
    }

    /// Revokes a lease, and records the cause in the history.
    #[doc(hidden)]
    pub async fn revoke_lease_for(
        &self,
        lease: HexId,
        cause: Option<&StopCause>,
        options: &WriteOptions,
    ) -> Result<RevokeAnswer, Error> {
        let call = lease_call(Method::DELETE, lease, "").write(options).harmless_to_repeat();
        if let Some(StopCause { text, has_failed }) = cause {
            let with_cause = call.clone().query("cause", text).query_if("failed", *has_failed);
            match self.json(&with_cause).await {
                // The revocation must not fail because the daemon refuses its cause.
                Err(error) if error.code() == Some(Code::InvalidRequest) => {}
                response => return response,
            }
        }
        self.json(&call).await
    }

    /// Acquires a lock under the existing lease of the request, which also keeps it.
    pub async fn lock_under_lease(
        &self,
        name: impl AsRef<[u8]>,
        request: &AcquireRequest,
    ) -> Result<HeldAnswer, Error> {
        self.json(&Call::new(Method::POST, "/v1/locks/").name(name.as_ref()).json(request)?).await
    }

    /// Wins an election under the existing lease of the request, which also keeps it.
    pub async fn lead_under_lease(
        &self,
        name: impl AsRef<[u8]>,
        request: &CampaignRequest,
    ) -> Result<HeldAnswer, Error> {
        let call = Call::new(Method::POST, "/v1/elections/").name(name.as_ref());
        self.json(&call.json(request)?).await
    }

    /// Returns a lease with its keys. Only the node that keeps the lease alive knows how long it is
    /// valid.
    pub async fn lease(
        &self,
        lease: HexId,
        options: &ReadOptions,
    ) -> Result<WithValidity<LeaseView>, Error> {
        let before = BootInstant::now();
        let response: LeaseView =
            self.json(&lease_call(Method::GET, lease, "").read(options)).await?;
        let valid_until =
            before.plus_validity(Duration::from_millis(response.valid_for_ms.unwrap_or(0)));
        Ok(WithValidity { answer: response, valid_until })
    }

    /// Returns all leases, without their keys. Requests as many pages as there are.
    pub async fn leases(&self) -> Result<LeasesAnswer, Error> {
        let name = |it: &LeaseView| it.lease.to_string();
        let (leases, revision) = self.all_pages(Call::new(Method::GET, "/v1/leases"), name).await?;
        Ok(LeasesAnswer { leases, more: false, revision })
    }

    /// Returns the first `limit` leases, as this node has applied them. Needs no leader.
    pub async fn first_leases(&self, limit: u64) -> Result<LeasesAnswer, Error> {
        self.first_page(Call::new(Method::GET, "/v1/leases"), limit).await
    }

    /// Reads the state of this node, or that of the cluster if the daemon is an agent.
    pub(super) async fn read_nearest<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        let local = call.clone().read(&ReadOptions::local());
        if let Some(response) = self.unless_agent(self.json(&local)).await {
            return response;
        }
        self.json(call).await
    }

    /// Returns the stream of a lease's states.
    pub async fn lease_events(&self, lease: HexId) -> Result<LeaseEvents, Error> {
        self.messages(&lease_call(Method::GET, lease, "/events")).await
    }

    /// Releases the lock that is held with this token, or ends the wait, even another user's.
    pub async fn release_lock(
        &self,
        name: impl AsRef<[u8]>,
        token: u64,
        options: &WriteOptions,
    ) -> Result<ReleaseAnswer, Error> {
        let call = Call::new(Method::DELETE, "/v1/locks/").name(name.as_ref());
        self.json(&call.query("token", token.to_string()).write(options)).await
    }

    /// Ends the leadership or candidacy with this token, even another user's.
    pub async fn resign(
        &self,
        name: impl AsRef<[u8]>,
        token: u64,
        options: &WriteOptions,
    ) -> Result<ReleaseAnswer, Error> {
        let call = Call::new(Method::DELETE, "/v1/elections/").name(name.as_ref());
        self.json(&call.query("token", token.to_string()).write(options)).await
    }

    /// Returns the stream of an election's leaders.
    pub async fn watch_election(&self, name: impl AsRef<[u8]>) -> Result<ElectionWatch, Error> {
        let call = Call::new(Method::GET, "/v1/elections/").name(name.as_ref());
        self.messages(&call.query_if("watch", true)).await
    }
}
