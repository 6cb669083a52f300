//! The lease under which this process holds a lock or an election, or waits for one.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorumd_base::lock;
use quorumd_base::timing::{confirmation_interval, renewal_interval};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::call::{Client, IdempotencyKey, ReadOptions, WriteOptions};
use super::clock::BootInstant;
use super::connection::Lines;
use super::entry_request::EntryRequest;
use super::error::Error;
use super::hold::StopCause;
use super::messages::{Applied, Bind, GrantLeaseRequest, HexId, RevokeAnswer};
use super::tether::Tether;

/// A lease that is no longer needed is revoked, and the request is retried for this long. The
/// daemon keeps a lease over its own restart, so this is longer than any restart.
const REVOKE_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a caller that leaves a queue or a barrier waits for the end of its lease.
pub(super) const LEAVE_WITHIN: Duration = Duration::from_secs(3);
/// Maximum number of confirmations that wait for their responses. Each takes a connection.
const OPEN_CONFIRMATIONS_MAX: usize = 4;
/// A keepalive that takes longer than this is followed by a local read of the lease.
const SLOW_KEEPALIVE: Duration = Duration::from_millis(50);

/// A lease of this process. Dropping it revokes the lease in the background.
#[derive(Debug)]
pub(super) struct OwnLease {
    lease: Lease,
    runtime: Handle,
    pub(super) revokes_on_drop: bool,
    /// True if the lease was created with a queue entry, whose release ends it.
    pub(super) ends_with_entry: bool,
    /// `None` if the lease is not bound to this process.
    tether: Option<Tether>,
    /// Renews a lease of the kind [`LeaseKind::Background`] until a `Hold` does.
    renewer: JoinSet<Infallible>,
}

/// A lease, and who keeps it alive.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    client: Client,
    pub(super) id: HexId,
    pub(super) ttl: Duration,
    pub(super) kind: LeaseKind,
    revoker: Arc<OnceLock<Revoker>>,
    /// When the regular renewals pause. `None`: never.
    renew_until: Arc<Mutex<Option<BootInstant>>>,
}

/// Who renews a lease, and how it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseKind {
    /// The daemon renews it while this process runs.
    Bound,
    /// It replaces a bound lease behind an agent, which offers none. A task renews it, whether or
    /// not the program awaits anything, and it expires after the process has ended.
    Background,
    /// This process renews it while it waits or holds, and leaves it to expire after a loss.
    OutlivesProcess,
}

/// Who began to revoke a lease first.
#[derive(Debug)]
enum Revoker {
    /// The background task of a lost hold. A later release gets the same response, by the same key
    /// or from here, and does not fail because the lease has already ended.
    Background { key: IdempotencyKey, response: OnceLock<RevokeAnswer> },
    /// The program. A repetition without its cause would make a crash look like an orderly stop.
    Owner(Option<StopCause>),
}

impl OwnLease {
    /// If this process must renew the lease, `entry` creates it together with its queue entry. The
    /// stream of that request is then returned too.
    pub(super) async fn grant(
        client: Client,
        request: GrantLeaseRequest,
        outlives_process: bool,
        entry: Option<EntryRequest>,
    ) -> Result<(Self, Option<Lines>), Error> {
        // If the caller drops this future, the task still receives the new lease and revokes it.
        let granted = tokio::spawn(async move {
            let grant = |kind| Self::request(client.clone(), request.clone(), kind);
            if !outlives_process
                && let Some(granted) = client.unless_agent(grant(LeaseKind::Bound)).await
            {
                return Ok((granted?, None));
            }

            let kind =
                if outlives_process { LeaseKind::OutlivesProcess } else { LeaseKind::Background };
            if let Some(entry) = entry
                && let Some((id, lines)) = entry.send(&client).await?
            {
                let mut own = Self::new(client, id, entry.ttl, kind);
                own.ends_with_entry = true;
                own.renew_for_one_ttl();
                return Ok((own, Some(lines)));
            }
            Ok((grant(kind).await?, None))
        });
        granted.await.unwrap_or_else(|error| Err(Error::Broken { detail: error.to_string() }))
    }

    async fn request(
        client: Client,
        mut request: GrantLeaseRequest,
        kind: LeaseKind,
    ) -> Result<Self, Error> {
        let is_bound = kind == LeaseKind::Bound;
        request.bind = Some(if is_bound { Bind::Process } else { Bind::None });
        let idempotency_key = is_bound.then(IdempotencyKey::random);
        let options = WriteOptions { idempotency_key, ..WriteOptions::default() };
        let response = match client.grant_lease(&request, &options).await {
            Ok(response) => response.answer,
            Err(error) => {
                if is_bound && error.applied() == Applied::Maybe {
                    tokio::spawn(revoke_unknown(client, request, options));
                }
                return Err(error);
            }
        };
        let ttl = Duration::from_millis(response.ttl_ms);
        let mut own = Self::new(client.clone(), response.lease, ttl, kind);
        if is_bound {
            own.tether = Some(Tether::open(&client, response.lease).await);
        }
        Ok(own)
    }

    /// Takes over a lease that outlived another process.
    pub(super) fn adopt(client: &Client, id: HexId, ttl: Duration) -> Self {
        Self::new(client.clone(), id, ttl, LeaseKind::OutlivesProcess)
    }

    fn new(client: Client, id: HexId, ttl: Duration, kind: LeaseKind) -> Self {
        let (revoker, renew_until) = Default::default();
        let lease = Lease { client, id, ttl, kind, revoker, renew_until };
        let mut renewer = JoinSet::new();
        if kind == LeaseKind::Background {
            let lease = lease.clone();
            renewer.spawn(async move {
                sleep(lease.confirm_every()).await;
                lease.confirm_until(|_| None).await
            });
        }
        Self {
            lease,
            runtime: Handle::current(),
            revokes_on_drop: true,
            ends_with_entry: false,
            tether: None,
            renewer,
        }
    }

    /// Pauses the renewals after one TTL, unless this is called again. A waiter that hears nothing
    /// may have been granted the lock, and must not keep it without knowing.
    pub(super) fn renew_for_one_ttl(&self) {
        *lock(&self.lease.renew_until) = Some(BootInstant::now() + self.lease.ttl);
    }

    /// Leaves the renewals to the caller, without a time limit.
    pub(super) fn stop_renewer(&mut self) {
        *lock(&self.lease.renew_until) = None;
        self.renewer.abort_all();
    }

    pub(super) fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Revokes the lease, and returns when that is done.
    pub(super) async fn revoke(mut self, cause: Option<&StopCause>) -> Result<RevokeAnswer, Error> {
        let Lease { client, id, revoker, .. } = &self.lease;
        let owner = || Revoker::Owner(cause.cloned());
        let (idempotency_key, cause) = match revoker.get_or_init(owner) {
            Revoker::Owner(_) => (None, cause),
            Revoker::Background { key, response } => match response.get() {
                Some(response) => {
                    self.revokes_on_drop = false;
                    return Ok(*response);
                }
                None => (Some(key.clone()), None),
            },
        };
        let options = WriteOptions { idempotency_key, ..WriteOptions::default() };
        let revoked = client.revoke_lease_for(*id, cause, &options).await;
        self.revokes_on_drop = revoked.is_err();
        revoked
    }
}

impl Drop for OwnLease {
    fn drop(&mut self) {
        if !self.revokes_on_drop {
            return;
        }
        let Lease { client, id, revoker, .. } = self.lease.clone();
        let tether = self.tether.take();
        self.runtime.spawn(async move {
            let cause = match revoker.get() {
                Some(Revoker::Owner(cause)) => cause.as_ref(),
                Some(Revoker::Background { .. }) | None => None,
            };
            let retrying = WriteOptions::retrying(REVOKE_FOR);
            // This fails if the lease has already ended.
            let _ = client.revoke_lease_for(id, cause, &retrying).await;
            // A runtime that ends before this line drops the tether too, which ends the lease.
            drop(tether);
        });
    }
}

/// Revokes a bound lease whose grant had an unknown outcome, because it would last as long as this
/// process. The same idempotency key returns the same lease.
async fn revoke_unknown(client: Client, request: GrantLeaseRequest, options: WriteOptions) {
    let options = WriteOptions { retry_for: Some(REVOKE_FOR), ..options };
    if let Ok(granted) = client.grant_lease(&request, &options).await {
        let _ =
            client.revoke_lease(granted.answer.lease, &WriteOptions::retrying(REVOKE_FOR)).await;
    }
}

impl Lease {
    pub(super) fn is_bound(&self) -> bool {
        self.kind == LeaseKind::Bound
    }

    /// Revokes the lease of a lost hold, unless the program has begun to release it.
    pub(super) async fn revoke_lost(&self) {
        let background =
            || Revoker::Background { key: IdempotencyKey::random(), response: OnceLock::new() };
        let Revoker::Background { key, response } = self.revoker.get_or_init(background) else {
            return;
        };
        let idempotency_key = Some(key.clone());
        let options = WriteOptions { idempotency_key, ..WriteOptions::retrying(REVOKE_FOR) };
        // This fails if the lease has already ended.
        if let Ok(revoked) = self.client.revoke_lease(self.id, &options).await {
            response.get_or_init(|| revoked);
        }
    }

    /// Returns until when the lease is valid. Keeps the lease alive if the daemon does not.
    pub(super) async fn confirm(&self) -> Result<BootInstant, Error> {
        if self.is_bound() {
            return self.read_validity().await;
        }
        let before = BootInstant::now();
        let renewed = self.client.keep_alive(self.id).await?.valid_until;
        let took = BootInstant::now().since(before);
        if took < SLOW_KEEPALIVE || self.client.is_behind_agent() {
            return Ok(renewed);
        }
        // The daemon has subtracted the wait for the leader from `valid_for_ms`, and counting from
        // before the request subtracts it again. A local read does not wait.
        let read = timeout(took.min(self.confirm_every()), self.read_validity()).await;
        Ok(read.ok().and_then(Result::ok).map_or(renewed, |read| read.max(renewed)))
    }

    async fn read_validity(&self) -> Result<BootInstant, Error> {
        let options = ReadOptions { timeout: Some(self.confirm_every()), ..ReadOptions::local() };
        Ok(self.client.lease(self.id, &options).await?.valid_until)
    }

    /// Confirms the lease now and at regular intervals, until `handle` returns a value for one of
    /// the results. A late response still counts, and does not delay the next request.
    pub(super) async fn confirm_until<T>(
        &self,
        handle: impl Fn(Result<BootInstant, Error>) -> Option<T>,
    ) -> T {
        let mut open = JoinSet::new();
        let mut reads = JoinSet::new();
        let mut due = interval(self.confirm_every());
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let renew_every = renewal_interval(self.ttl);
        let is_short = !self.is_bound() && renew_every < self.confirm_every();
        let mut sent_at = Instant::now();

        loop {
            let result = tokio::select! {
                _ = due.tick(), if open.len() < OPEN_CONFIRMATIONS_MAX => {
                    if lock(&self.renew_until).is_some_and(|until| until.remaining().is_zero()) {
                        continue;
                    }
                    // Keepalives wait for a leader, but a stopping daemon may have extended the
                    // lease. Only a keepalive can tell that the lease has ended.
                    let may_be_extended = !self.is_bound() && !self.client.is_behind_agent();
                    if may_be_extended && !open.is_empty() && reads.is_empty() {
                        let lease = self.clone();
                        reads.spawn(async move { lease.read_validity().await });
                    }
                    let lease = self.clone();
                    open.spawn(async move { lease.confirm().await });
                    sent_at = Instant::now();
                    None
                }
                Some(ended) = open.join_next() => ended.ok(),
                Some(ended) = reads.join_next() => ended.ok().filter(Result::is_ok),
            };
            if let Some(value) = result.and_then(&handle) {
                return value;
            }

            if is_short && open.is_empty() {
                due.reset_at(sent_at + renew_every);
            }
        }
    }

    /// Returns the time between two confirmations.
    pub(super) fn confirm_every(&self) -> Duration {
        confirmation_interval(self.ttl)
    }

    /// Keeps the lease alive until this future is dropped, if nothing else does.
    pub(super) async fn keep_alive(self) -> Infallible {
        if self.kind != LeaseKind::OutlivesProcess {
            return std::future::pending().await;
        }
        // After a failure the next confirmation is early enough.
        self.confirm_until(|_| None).await
    }
}
