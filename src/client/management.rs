//! The requests with which `quorumctl` unmanages a service, and manages it again.

use std::time::Duration;

use hyper::Method;
use quorumd_base::{LeaseId, Maintenance, Revision, StageChange};
use serde::de::IgnoredAny;

use super::call::{Call, Client};
use super::error::Error;
use super::fence::Fence;
use super::hold::Hold;
use super::messages::{CampaignRequest, Code, HexId, ServiceId};
use super::own_lease::OwnLease;

impl Client {
    /// Returns the record of a service that is unmanaged, or about to be.
    #[doc(hidden)]
    pub async fn maintenance(&self, id: &ServiceId) -> Result<Option<Maintenance>, Error> {
        let record = match self.get(Maintenance::key(id.to_string().as_bytes())).await {
            // A key that is too long cannot exist.
            Err(error) if error.code() == Some(Code::TooLarge) => None,
            record => record?,
        };
        Ok(record.and_then(|record| {
            let lease = record.lease.map(|lease| LeaseId(lease.0));
            Maintenance::parse(&record.value?, lease, Revision(record.mod_revision))
        }))
    }

    /// Takes the step [`StageChange::Unmanage`].
    #[doc(hidden)]
    pub async fn unmanage(&self, id: &ServiceId, reason: Option<&str>) -> Result<(), Error> {
        let call = call(id, StageChange::Unmanage).query_some("reason", reason);
        self.json(&call).await.map(|_: IgnoredAny| ())
    }

    /// Takes a step, unless the record has changed since it was read.
    #[doc(hidden)]
    pub async fn manage_step(
        &self,
        id: &ServiceId,
        step: StageChange,
        record: &Maintenance,
    ) -> Result<(), Error> {
        let call = call(id, step).query("if_revision", record.revision.get().to_string());
        self.json(&call).await.map(|_: IgnoredAny| ())
    }

    /// Renews the pinned lease of a service, and follows its queue entry again.
    #[doc(hidden)]
    pub async fn adopt_pinned(
        &self,
        id: &ServiceId,
        lease: HexId,
        token: u64,
        ttl: Duration,
    ) -> Result<Hold, Error> {
        let name = id.to_string();
        let valid_until = self.keep_alive(lease).await?.valid_until;

        let request = CampaignRequest { lease: Some(lease), ..CampaignRequest::default() };
        let call =
            Call::new(Method::POST, "/v1/elections/").name(name.as_bytes()).json(&request)?;
        let lines = self.stream(&call).await?;

        let lease = OwnLease::adopt(self, lease, ttl);
        let place = Some((call, lines));
        Ok(Hold::follow(self.clone(), Fence::election(name, token), lease, valid_until, place))
    }
}

fn call(id: &ServiceId, step: StageChange) -> Call {
    let call = Call::new(Method::POST, "/v1/management/").name(id.to_string().as_bytes());
    call.query("step", step.name())
}
