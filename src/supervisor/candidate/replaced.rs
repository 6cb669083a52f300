//! Keeps the older units that a service replaces from running beside it.
//!
//! The service has an entry in the queue of each such unit, so a unit that comes later waits. An
//! application may use the same name by chance. No unit takes a timed lock or leads in steps, so
//! the service may run while its entry still waits behind those.
//!
//! That does not hold for a lock with several slots. The entry would fill only one, and a unit
//! could start in another before the service has stopped. So the service waits until such a lock
//! is free, and then acquires it with one slot, which refuses every request for more.

use std::time::Duration;

use quorumd_client::messages::Remark;
use quorumd_client::{
    AcquireRequest, CampaignRequest, Client, Code, DurationText, Error, HexId, Place,
};
use quorumd_support::terminal::escaped;

use super::queue::{Queue, holder};

/// Which queue entries a service waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rivals {
    /// The operator has named the queue in `replaces`.
    All,
    /// All but steps, and timed locks with one slot.
    Untimed,
}

/// The queue of an older unit.
#[derive(Clone, Debug)]
pub struct Replaced {
    pub(crate) queue: Queue,
    pub(crate) rivals: Rivals,
    /// The description of the service's leases and locks.
    pub(crate) info: String,
    /// What the service publishes in an election.
    pub(crate) value: String,
}

struct Entries {
    slots: u32,
    holder_count: usize,
    /// In the order of the queue.
    all: Vec<Place>,
}

impl Replaced {
    /// Names the queue entry that keeps the service from running on any host.
    pub(super) async fn obstacle(&self, client: &Client) -> Result<Option<String>, Error> {
        let entries = self.read(client).await?;
        let rival = self.first_rival(&entries, |it| Remark::unranked(&it.info) == self.info);

        Ok(rival.map(|rank| {
            let Place { node, pid, uid, info, .. } = &entries.all[rank];
            let state = if rank < entries.holder_count { "is still held" } else { "has a waiter" };
            let who = holder(node.as_deref().unwrap_or("another host"), *pid, *uid);
            let line = format!("{}, which this service replaces, {state} on {who}", self.queue);
            if info.is_empty() { line } else { format!("{line} ({})", escaped(info.as_bytes())) }
        }))
    }

    /// Enters the queue without waiting. If this returns false, the caller must end the lease.
    pub(super) async fn claim(&self, client: &Client, lease: HexId) -> Result<bool, Error> {
        // The number of slots may differ, which is a conflict.
        let is_refusal = |error: &Error| {
            matches!(error.code(), Some(Code::Conflict | Code::LeaseNotFound | Code::LockHeld))
        };
        let claimed = match self.acquire(client, lease).await {
            Ok(()) => Ok(true),
            Err(error) if is_refusal(&error) => self.enter_behind_timed(client, lease).await,
            Err(error) => Err(error),
        };
        claimed.or_else(|error| if is_refusal(&error) { Ok(false) } else { Err(error) })
    }

    async fn acquire(&self, client: &Client, lease: HexId) -> Result<(), Error> {
        let wait = Some(DurationText(Duration::ZERO));
        let held = match &self.queue {
            Queue::Election(name) => {
                let request = CampaignRequest { wait, ..self.campaign(lease) };
                client.lead_under_lease(name, &request).await
            }
            Queue::Lock(name) => {
                client.lock_under_lease(name, &AcquireRequest { wait, ..self.lock(lease) }).await
            }
        };
        held.map(drop)
    }

    /// The entry is detached from its request, because the units outlive a restart of the daemon,
    /// and outlive this process while the guard stops them or the service is unmanaged.
    async fn enter_behind_timed(&self, client: &Client, lease: HexId) -> Result<bool, Error> {
        let is_own = |place: &Place| place.lease == lease;

        // An older daemon, which cannot detach an entry, shows none as timed.
        let before = self.read(client).await?;
        if before.all.is_empty() || self.first_rival(&before, is_own).is_some() {
            return Ok(false);
        }

        match &self.queue {
            Queue::Election(name) => client.campaign_detached(name, &self.campaign(lease)).await?,
            Queue::Lock(name) => client.lock_detached(name, &self.lock(lease)).await?,
        };

        // A unit may have entered in between. From now on, none can get ahead.
        let after = self.read(client).await?;
        let has_entry = after.all.iter().any(|entry| is_own(entry));
        Ok(has_entry && self.first_rival(&after, is_own).is_none())
    }

    /// Returns the rank of a rival that is a holder, or would become one before the service.
    fn first_rival(&self, entries: &Entries, is_own: impl Fn(&Place) -> bool) -> Option<usize> {
        let are_all_rivals = self.rivals == Rivals::All || entries.slots > 1;
        let ahead = entries.all.iter().take_while(|entry| !is_own(entry)).count();
        entries.all[..ahead.max(entries.holder_count)]
            .iter()
            .position(|entry| !is_own(entry) && (are_all_rivals || entry.timed.is_none()))
    }

    async fn read(&self, client: &Client) -> Result<Entries, Error> {
        let (slots, holders, waiters) = match &self.queue {
            Queue::Election(name) => {
                let view = client.election(name).await?;
                (1, Vec::from_iter(view.leader), view.candidates)
            }
            Queue::Lock(name) => {
                let view = client.lock_view(name).await?;
                (view.slots, view.holders, view.waiters)
            }
        };
        Ok(Entries { slots, holder_count: holders.len(), all: [holders, waiters].concat() })
    }

    fn campaign(&self, lease: HexId) -> CampaignRequest {
        let value = self.value.clone().into();
        CampaignRequest { value, lease: Some(lease), ..Default::default() }
    }

    fn lock(&self, lease: HexId) -> AcquireRequest {
        AcquireRequest { info: Some(self.info.clone()), lease: Some(lease), ..Default::default() }
    }
}
