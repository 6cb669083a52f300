//! Requesting a lock or joining an election, and waiting in its queue.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use quorumd_base::limits::TTL_DEFAULT;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::background::Background;
use super::call::{Call, Client, IdempotencyKey, WriteOptions, message};
use super::clock::BootInstant;
use super::connection::Lines;
use super::entry_request::EntryRequest;
use super::error::Error;
use super::fence::Fence;
use super::hold::{Hold, StopCause};
use super::messages::{
    AcquireRequest, Bind, CampaignRequest, Code, DurationText, GrantLeaseRequest, HexId, Mode,
    Place, PlaceMessage,
};
use super::own_lease::{LEAVE_WITHIN, Lease, OwnLease};

/// How long to wait for the first confirmation of the lease.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// Pause before the next attempt to confirm the lease.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);
/// When the daemon stops responding while a caller waits, the client reconnects for this long.
const RESUME_WITHIN: Duration = Duration::from_secs(30);
/// Pause before each attempt to reconnect.
pub(super) const RESUME_PAUSE: Duration = Duration::from_millis(100);
/// The age from which the `wait` of a request is corrected by another request.
const OUTDATED_AFTER: Duration = Duration::from_secs(1);

/// Options for acquiring a lock.
#[derive(Clone, Debug, Default)]
pub struct AcquireOptions {
    /// How long the lock stays taken after this host vanishes. `None`: 10 seconds.
    pub ttl: Option<Duration>,
    /// How long to wait for the lock. `None`: without limit.
    pub wait: Option<Duration>,
    /// How many may hold the lock at once. `None`: 1.
    pub slots: Option<u32>,
    /// Exclusive or shared. A shared lock has one slot.
    pub mode: Mode,
    /// Free text for people.
    pub info: Option<String>,
    /// True: the lock stays taken for `ttl` after this process ends or calls `exec`. False: it is
    /// released at once, which behind an agent needs [`Client::with_pid`].
    pub outlives_process: bool,
}

/// How to take part in an election.
#[derive(Clone, Debug, Default)]
pub struct CampaignOptions {
    /// The value that the leader publishes.
    pub value: Bytes,
    /// As in [`AcquireOptions`].
    pub ttl: Option<Duration>,
    /// As in [`AcquireOptions`].
    pub wait: Option<Duration>,
    /// As in [`AcquireOptions`].
    pub info: Option<String>,
    /// As in [`AcquireOptions`].
    pub outlives_process: bool,
}

/// The state of a caller in a queue.
#[derive(Debug)]
pub enum Turn {
    /// The lock or the election is held.
    Held(Hold),
    /// Others are first.
    Waiting {
        /// How many callers must leave before this one acquires the lock.
        position: u64,
        /// The oldest of the current holders, at most 10.
        holders: Vec<Place>,
        /// The number of all holders.
        holder_count: u64,
    },
}

/// A waiter that has not acquired the lock yet. Dropping it leaves the queue.
pub struct Acquiring {
    client: Client,
    name: Bytes,
    wanted: Wanted,
    /// When the caller began to wait.
    since: Instant,
    /// True if a lease that this process renews is created together with its queue entry. Such
    /// an entry outlasts its stream, so without `pid` a killed waiter blocks the queue for a TTL.
    enters_at_once: bool,
    /// Present if even the first request is repeated, with its key, until this waiter is dropped.
    persistence: Option<Arc<()>>,
    granting: Background<(OwnLease, Option<Lines>)>,
    /// `None` after the lease has ended, and once the lock is acquired.
    entry: Option<Entry>,
    /// The newest epoch that the client knew when the lease was granted.
    lease_epoch: u64,
    outage: Option<Outage>,
    /// The error with which the daemon refused the last attempt to enter the queue, if any.
    refusal: Option<Error>,
    is_held: bool,
}

/// A lease, and all that is known about its queue entry. No progress is kept in a future of
/// [`Acquiring::next`], which may be dropped.
struct Entry {
    lease: OwnLease,
    /// Makes progress only while a caller waits.
    renewals: Pin<Box<dyn Future<Output = Infallible> + Send + Sync>>,
    /// True if the lease was created with the queue entry, which then outlasts any stream.
    outlasts_streams: bool,
    /// True if the sidecar ends the queue entry when this process exits.
    is_watched: bool,
    connecting: Background<Lines>,
    /// The daemon's messages. `None` after the connection broke.
    lines: Option<Lines>,
    /// When the read that is under way has missed two messages.
    silence_ends: Option<Instant>,
    /// The token of a grant whose lease is not confirmed yet.
    token: Option<u64>,
    confirming: Background<BootInstant>,
}

/// The times of the attempts to request the queue entry again.
#[derive(Clone, Copy)]
struct Outage {
    since: Instant,
    patience: Duration,
    next_attempt: Instant,
}

enum Wanted {
    Election(CampaignOptions),
    Lock(AcquireOptions),
}

impl Client {
    /// Waits for a lock, and holds it until the guard is dropped. Fails with [`Code::LockHeld`]
    /// when the wait times out.
    ///
    /// Dropping this future leaves the queue. In a loop around `select!`, use [`Client::acquire`].
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        options: &AcquireOptions,
    ) -> Result<Hold, Error> {
        self.acquire(name, options).await?.held().await
    }

    /// Waits to be elected, and leads until the guard is dropped.
    ///
    /// Dropping this future leaves the queue. In a loop around `select!`, use [`Client::campaign`].
    pub async fn lead(
        &self,
        name: impl AsRef<[u8]>,
        options: &CampaignOptions,
    ) -> Result<Hold, Error> {
        self.campaign(name, options).await?.held().await
    }

    /// Requests a lock. The result reports the caller's progress in the queue.
    ///
    /// With [`Client::with_pid`] behind an agent, a waiter that is not polled for its TTL is no
    /// longer renewed. It then loses its place, and queues again when it is polled.
    pub async fn acquire(
        &self,
        name: impl AsRef<[u8]>,
        options: &AcquireOptions,
    ) -> Result<Acquiring, Error> {
        Acquiring::for_lock(self, name.as_ref(), options).entered().await
    }

    /// Takes part in an election. The result reports how the queue moves.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        options: &CampaignOptions,
    ) -> Result<Acquiring, Error> {
        Acquiring::for_election(self, name.as_ref(), options).entered().await
    }

    /// Requests the queue entry again after its connection broke, until the daemon responds.
    pub(super) async fn resume(&self, call: &Call) -> Result<Lines, Error> {
        loop {
            sleep(RESUME_PAUSE).await;
            match self.stream(call).await {
                Err(error) if error.is_transient() => {}
                response => return response,
            }
        }
    }
}

impl Acquiring {
    #[doc(hidden)]
    pub fn for_lock(client: &Client, name: &[u8], options: &AcquireOptions) -> Self {
        Self::new(client, name, Wanted::Lock(options.clone()))
    }

    #[doc(hidden)]
    pub fn for_election(client: &Client, name: &[u8], options: &CampaignOptions) -> Self {
        Self::new(client, name, Wanted::Election(options.clone()))
    }

    fn new(client: &Client, name: &[u8], wanted: Wanted) -> Self {
        Self {
            client: client.clone(),
            name: Bytes::copy_from_slice(name),
            wanted,
            since: Instant::now(),
            enters_at_once: false,
            persistence: None,
            granting: Background::new(),
            entry: None,
            lease_epoch: 0,
            outage: None,
            refusal: None,
            is_held: false,
        }
    }

    /// Returns a waiter that enters the queue in [`next`](Self::next), and outlasts any outage.
    pub(super) fn persistent(client: &Client, name: &[u8], options: &AcquireOptions) -> Self {
        let mut waiter = Self::for_lock(client, name, options);
        (waiter.enters_at_once, waiter.persistence) = (true, Some(Arc::default()));
        waiter.outage = Some(waiter.new_outage(Duration::ZERO));
        waiter
    }

    fn new_outage(&self, pause: Duration) -> Outage {
        let (now, left) = (Instant::now(), self.wait_left().unwrap_or(RESUME_WITHIN));
        let patience = Duration::from_secs(left.as_secs().saturating_add(1)).min(RESUME_WITHIN);
        Outage { since: now, patience, next_attempt: now + pause }
    }

    async fn entered(mut self) -> Result<Self, Error> {
        self.enters_at_once = self.names_pid();
        self.enter().await.map(|()| self)
    }

    /// Returns the next position in the queue, or the [`Hold`]. Call it repeatedly until it returns
    /// the `Hold`. This future may be dropped at any time; only dropping `self` leaves the queue.
    ///
    /// If the lease ends meanwhile, the caller gets a new one, at the end of the queue. If the
    /// daemon is away for 30 seconds, this fails with [`Error::TimedOut`], and may be called again.
    pub async fn next(&mut self) -> Result<Turn, Error> {
        if self.is_held {
            return Err(Error::Invalid {
                detail: "this queue entry already holds the lock".to_owned(),
            });
        }
        loop {
            let turn = match &self.entry {
                Some(Entry { token: Some(token), .. }) => self.begin(*token).await?.map(Turn::Held),
                Some(Entry { lines: Some(_), .. }) => self.read().await?,
                _ => self.resend().await.map(|()| None)?,
            };
            if let Some(turn) = turn {
                return Ok(turn);
            }
        }
    }

    /// Returns true if the time that the caller wanted to wait is over.
    pub fn is_overdue(&self) -> bool {
        self.wait_left() == Some(Duration::ZERO)
    }

    /// Returns why [`next`](Self::next) has timed out, if the daemon was there and gave a reason.
    pub fn take_refusal(&mut self) -> Option<Error> {
        self.refusal.take()
    }

    /// Leaves the queue as dropping does, but waits up to three seconds for the end of the lease.
    /// Call it before the process exits, if the lease outlives the process.
    pub async fn leave(self) {
        self.leave_for(None).await;
    }

    /// `cause` is for the history, in case this waiter has just become the holder.
    #[doc(hidden)]
    pub async fn leave_for(self, cause: Option<&StopCause>) {
        if let Some(Entry { lease, .. }) = self.entry {
            // After a failure, the revocation continues in the background.
            let _ = timeout(LEAVE_WITHIN, lease.revoke(cause)).await;
        }
    }

    fn wait_left(&self) -> Option<Duration> {
        let (Wanted::Election(CampaignOptions { wait, .. })
        | Wanted::Lock(AcquireOptions { wait, .. })) = &self.wanted;
        let waited = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        wait.map(|wait| wait.saturating_sub(Duration::from_millis(waited)))
    }

    /// Returns the lease for the queue entry, after granting one if there is none.
    #[doc(hidden)]
    pub async fn lease(&mut self) -> Result<HexId, Error> {
        if let Some(entry) = &self.entry {
            return Ok(entry.lease.lease().id);
        }
        let (Wanted::Election(CampaignOptions { ttl, info, .. })
        | Wanted::Lock(AcquireOptions { ttl, info, .. })) = &self.wanted;
        let (ttl, info) = (*ttl, info.clone());
        let entry = self.enters_at_once.then(|| self.entry_request(ttl)).transpose()?;
        let request = GrantLeaseRequest { ttl: ttl.map(DurationText), info, ..Default::default() };
        let grant = OwnLease::grant(self.client.clone(), request, self.outlives_process(), entry);
        let (lease, lines) = self.granting.run(grant).await?;

        self.lease_epoch = self.client.newest_epoch().epoch;
        let id = lease.lease().id;
        self.entry = Some(Entry {
            renewals: Box::pin(lease.lease().clone().keep_alive()),
            lease,
            outlasts_streams: lines.is_some(),
            is_watched: lines.as_ref().is_some_and(|lines| lines.watches_pid),
            connecting: Background::new(),
            lines,
            silence_ends: None,
            token: None,
            confirming: Background::new(),
        });
        Ok(id)
    }

    fn entry(&mut self) -> &mut Entry {
        self.entry.as_mut().expect("a lease was granted")
    }

    /// Renews the lease that [`lease`](Self::lease) has returned. Returns its TTL and its deadline.
    #[doc(hidden)]
    pub async fn renew(&self) -> Result<(Duration, BootInstant), Error> {
        let lease = self.entry.as_ref().expect("a lease was granted").lease.lease();
        Ok((lease.ttl, lease.confirm().await?))
    }

    /// Begins to wait. Once there is a lease, a daemon that goes away does not end the wait.
    #[doc(hidden)]
    pub async fn enter(&mut self) -> Result<(), Error> {
        self.lease().await?;
        if self.entry().lines.is_some() {
            return Ok(());
        }
        self.since = Instant::now();
        match self.send().await {
            Err(error) if !self.is_overdue() && error.code() != Some(Code::TooManyRequests) => {
                self.recover(error)
            }
            asked => asked,
        }
    }

    /// Requests the queue entry. With the same lease, the caller gets the same entry as before,
    /// unless the daemon has withdrawn a waiter's entry after a disconnect or before a stop.
    async fn send(&mut self) -> Result<(), Error> {
        self.lease().await?;
        // The first request keeps its body, so after an outage its `wait` is too long.
        if self.wait_left().is_some() && self.since.elapsed() > OUTDATED_AFTER {
            self.entry().lines = None;
        }
        if self.entry().lines.is_none() {
            let (client, call) = (self.client.clone(), self.repetition()?);
            let request = async move { client.stream(&call).await };
            self.entry().lines = Some(self.entry().connecting.run(request).await?);
        }
        self.refusal = None;
        Ok(())
    }

    fn names_pid(&self) -> bool {
        self.client.sends_pid && !self.outlives_process()
    }

    fn entry_request(&self, ttl: Option<Duration>) -> Result<EntryRequest, Error> {
        let ttl = ttl.unwrap_or(TTL_DEFAULT.as_duration());
        let pid = self.names_pid().then_some("self");
        let idempotency_key = Some(IdempotencyKey::random());
        let call = self.call(None, Some(ttl))?.query_some("pid", pid);
        let call = call.write(&WriteOptions { idempotency_key, ..WriteOptions::default() });
        let persistence = self.persistence.as_ref().map(Arc::downgrade).unwrap_or_default();
        Ok(EntryRequest { call, ttl, persistence })
    }

    /// Returns the request for the queue entry under its existing lease.
    fn repetition(&mut self) -> Result<Call, Error> {
        let lease = self.entry().lease.lease().id;
        // A restarted sidecar must learn `pid` again. An agent that has ignored it may be of 0.8.0,
        // and would pass it to a member that refuses it.
        let pid = self.entry().is_watched.then_some("self");
        Ok(self.call(Some(lease), None)?.query_some("pid", pid))
    }

    /// Returns the request for a queue entry: under `lease`, or else under a new one with `ttl`.
    fn call(&self, lease: Option<HexId>, ttl: Option<Duration>) -> Result<Call, Error> {
        let (wait, ttl) = (self.wait_left().map(DurationText), ttl.map(DurationText));
        let bind = lease.is_none().then_some(Bind::None);
        match &self.wanted {
            Wanted::Election(options) => {
                let value = options.value.clone();
                let info = options.info.clone().filter(|_| lease.is_none());
                let request = CampaignRequest { value, lease, ttl, bind, pid: None, wait, info };
                Call::new(Method::POST, "/v1/elections/").name(&self.name).json(&request)
            }
            Wanted::Lock(options) => {
                let request = AcquireRequest {
                    lease,
                    ttl,
                    bind,
                    pid: None,
                    wait,
                    slots: options.slots,
                    mode: (options.mode == Mode::Shared).then_some(Mode::Shared),
                    info: options.info.clone(),
                };
                Call::new(Method::POST, "/v1/locks/").name(&self.name).json(&request)
            }
        }
    }

    /// Makes one attempt to request the queue entry again.
    async fn resend(&mut self) -> Result<(), Error> {
        let outage = self.outage.unwrap_or_else(|| self.new_outage(RESUME_PAUSE));
        self.outage = Some(outage);

        let attempt = async {
            sleep_until(outage.next_attempt).await;
            self.send().await
        };
        let sent = timeout_at(outage.since + outage.patience, attempt).await;
        self.outage = None;
        if let Err(error) = sent.map_err(|_| Error::TimedOut { waited: outage.patience })? {
            self.recover(error)?;
            self.outage = Some(Outage { next_attempt: Instant::now() + RESUME_PAUSE, ..outage });
        }
        Ok(())
    }

    /// Discards the state that an error has invalidated. Returns the error if a retry cannot help.
    fn recover(&mut self, error: Error) -> Result<(), Error> {
        match error.code() {
            Some(Code::LeaseNotFound) => self.entry = None,
            code if error.is_transient() => {
                self.refusal = code.map(|_| error);
                if let Some(entry) = &mut self.entry {
                    entry.lines = None;
                }
            }
            _ => return Err(error),
        }
        Ok(())
    }

    /// Reads one message. Returns a turn if it is a new position.
    async fn read(&mut self) -> Result<Option<Turn>, Error> {
        let entry = self.entry();
        let lines = entry.lines.as_mut().expect("`next` has just checked this");
        let silence_max = waiter_silence_max(entry.lease.lease().ttl);
        let silence_ends = *entry.silence_ends.get_or_insert(Instant::now() + silence_max);
        let read = tokio::select! {
            biased;
            never = &mut entry.renewals => match never {},
            read = lines.next() => read,
            // Closing any other stream would give up the place.
            () = sleep_until(silence_ends), if entry.outlasts_streams => Ok(None),
        };
        entry.silence_ends = None;
        match read {
            Ok(Some(line)) => match message(&line)? {
                PlaceMessage::Waiting { position, holders, holder_count, .. } => {
                    if entry.outlasts_streams {
                        entry.lease.renew_for_one_ttl();
                    }
                    if lines.repeats(&line) {
                        return Ok(None);
                    }
                    let holder_count = holder_count.unwrap_or(holders.len() as u64);
                    return Ok(Some(Turn::Waiting { position, holders, holder_count }));
                }
                PlaceMessage::Held { token, .. }
                | PlaceMessage::Leader { token, .. }
                | PlaceMessage::AtRisk { token, .. } => entry.token = Some(token),
                PlaceMessage::Error(problem) => self.recover(Error::Problem(problem.into()))?,
                PlaceMessage::Lost { reason } if reason == PlaceMessage::RELEASED => {
                    let detail = format!("the queue entry was lost: {reason}");
                    return Err(Error::Broken { detail });
                }
                // The next request shows whether the lease has ended.
                PlaceMessage::Lost { .. } if entry.outlasts_streams => entry.lines = None,
                PlaceMessage::Lost { .. } => self.entry = None,
                PlaceMessage::Unknown => {}
            },
            Ok(None) => entry.lines = None,
            Err(error) => self.recover(error)?,
        }
        Ok(None)
    }

    /// Returns true if any response to this client has shown an epoch that may have begun after
    /// `token` was issued. A database may refuse such a token, so no work should start with it.
    #[doc(hidden)]
    pub fn precedes_jump(&self, token: u64) -> bool {
        // A waiter whose lease is older than the epoch may have got a new token from the cluster.
        let newest = self.client.newest_epoch();
        newest.epoch != self.lease_epoch && token <= newest.revision
    }

    fn outlives_process(&self) -> bool {
        let (Wanted::Election(CampaignOptions { outlives_process, .. })
        | Wanted::Lock(AcquireOptions { outlives_process, .. })) = self.wanted;
        outlives_process
    }

    /// Waits until the lock or the election is held. Dropping this future leaves the queue.
    pub async fn held(mut self) -> Result<Hold, Error> {
        loop {
            if let Turn::Held(hold) = self.next().await? {
                return Ok(hold);
            }
        }
    }

    /// Creates the `Hold`. The message with the token may have waited in a buffer for any length of
    /// time, so this requests the lease deadline again. Returns `None` if the wait goes on.
    async fn begin(&mut self, token: u64) -> Result<Option<Hold>, Error> {
        let entry = self.entry();
        let lease = entry.lease.lease().clone();
        let (ttl, may_be_old) = (lease.ttl, entry.confirming.is_pending());
        let confirmation = async move {
            let confirmed = timeout(CONFIRM_WITHIN, first_confirmation(&lease)).await;
            confirmed.map_err(|_| Error::TimedOut { waited: CONFIRM_WITHIN })?
        };
        let valid_until = match entry.confirming.run(confirmation).await {
            Ok(until) if may_be_old && until.remaining() < ttl / 2 => return Ok(None),
            Ok(until) => until,
            Err(error) => {
                (entry.token, entry.lines) = (None, None);
                if self.is_overdue() {
                    return Err(error);
                }
                return self.recover(error).map(|()| None);
            }
        };

        let call = self.repetition()?;
        let Entry { lease, lines, .. } = self.entry.take().expect("it was there a moment ago");
        if self.outlives_process() && self.precedes_jump(token) {
            return Ok(None);
        }

        self.is_held = true;
        let fence = match self.wanted {
            Wanted::Election(_) => Fence::election(&self.name, token),
            Wanted::Lock(_) => Fence::lock(&self.name, token),
        };
        let place = lines.map(|lines| (call, lines));
        Ok(Some(Hold::follow(self.client.clone(), fence, lease, valid_until, place)))
    }
}

/// Returns the time after which a waiter has missed two messages.
fn waiter_silence_max(ttl: Duration) -> Duration {
    2 * (ttl / 3).min(Duration::from_secs(3)) + Duration::from_secs(1)
}

async fn first_confirmation(lease: &Lease) -> Result<BootInstant, Error> {
    loop {
        match lease.confirm().await {
            Ok(valid_until) if !valid_until.remaining().is_zero() => return Ok(valid_until),
            Ok(_) => {}
            Err(error) if error.code() == Some(Code::LeaseNotFound) => return Err(error),
            Err(error) if !error.is_transient() => return Err(error),
            Err(_) => {}
        }
        sleep(CONFIRM_PAUSE).await;
    }
}
