//! The request with which a candidate enters the queue of a lock or an election.

use std::time::Duration;

use quorumd_client::{AcquireOptions, Acquiring, CampaignOptions, Client};

use crate::policy::Preference;

/// A request for a lock or an election.
#[derive(Clone, Debug)]
pub enum HoldRequest {
    Election(CampaignOptions),
    Lock(AcquireOptions),
}

impl HoldRequest {
    /// Returns a waiter that has not entered the queue yet.
    pub(crate) fn place(&self, client: &Client, name: &[u8]) -> Acquiring {
        match self {
            Self::Election(options) => Acquiring::for_election(client, name, options),
            Self::Lock(options) => Acquiring::for_lock(client, name, options),
        }
    }

    /// Returns the time to live, unless it is left to the daemon.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        match self {
            Self::Election(options) => options.ttl,
            Self::Lock(options) => options.ttl,
        }
    }

    /// Returns how long to wait for the lock or election. `None`: without limit.
    pub(crate) fn wait(&self) -> Option<Duration> {
        match self {
            Self::Election(options) => options.wait,
            Self::Lock(options) => options.wait,
        }
    }

    /// Returns the request for one queue entry of a candidate that has already `waited`. The lease
    /// outlives this process by its TTL.
    pub(crate) fn for_work(
        &self,
        preference: Option<Preference>,
        default_ttl: Option<Duration>,
        waited: Duration,
    ) -> Self {
        let mut request = self.clone();
        let (Self::Election(CampaignOptions { ttl, wait, info, outlives_process, .. })
        | Self::Lock(AcquireOptions { ttl, wait, info, outlives_process, .. })) = &mut request;
        *ttl = ttl.or(default_ttl);
        *wait = wait.map(|wait| wait.saturating_sub(waited));
        *info = preference.unwrap_or_default().describe(info.take());
        *outlives_process = true;
        request
    }
}
