//! Requesting a lock or joining an election, and waiting in its queue.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use tokio::time::{Instant, sleep, timeout};

use super::call::{Call, Client, message};
use super::clock::BootInstant;
use super::connection::Lines;
use super::error::Error;
use super::hold::{Hold, StopCause};
use super::messages::{
    AcquireRequest, CampaignRequest, Code, DurationText, HexId, Mode, Place, PlaceMessage, Remark,
};
use super::own_lease::{LEAVE_WITHIN, Lease, OwnLease};

/// How long to wait for the first confirmation of the lease.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// Pause before the next attempt to confirm the lease.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);
/// When the daemon stops responding while a caller waits, the client reconnects for this long.
const RESUME_WITHIN: Duration = Duration::from_secs(30);
/// Pause before each attempt to reconnect.
const RESUME_PAUSE: Duration = Duration::from_millis(100);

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
    /// released at once, except behind an agent.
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
    /// The lease of the queue entry. `None` after the lease has ended, and once the lock is
    /// acquired.
    lease: Option<OwnLease>,
    /// The newest epoch that the client knew when the lease was granted.
    lease_epoch: u64,
    /// The request for the queue entry, and the daemon's messages. `None` after the connection
    /// broke.
    place: Option<(Call, Lines)>,
    /// The error with which the daemon refused the last attempt to enter the queue, if any.
    refusal: Option<Error>,
    is_held: bool,
}

enum Wanted {
    Election(CampaignOptions),
    Lock(AcquireOptions),
}

impl Client {
    /// Waits for a lock, and holds it until the guard is dropped. Fails with [`Code::LockHeld`]
    /// when the wait times out.
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        options: &AcquireOptions,
    ) -> Result<Hold, Error> {
        self.acquire(name, options).await?.held().await
    }

    /// Waits to be elected, and leads until the guard is dropped.
    pub async fn lead(
        &self,
        name: impl AsRef<[u8]>,
        options: &CampaignOptions,
    ) -> Result<Hold, Error> {
        self.campaign(name, options).await?.held().await
    }

    /// Requests a lock. The result reports the caller's progress in the queue.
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
            lease: None,
            lease_epoch: 0,
            place: None,
            refusal: None,
            is_held: false,
        }
    }

    async fn entered(mut self) -> Result<Self, Error> {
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
            let (Some(own), Some(_)) = (&self.lease, &self.place) else {
                let left = self.wait_left().unwrap_or(RESUME_WITHIN);
                let waited =
                    Duration::from_secs(left.as_secs().saturating_add(1)).min(RESUME_WITHIN);
                timeout(waited, self.resend()).await.map_err(|_| Error::TimedOut { waited })??;
                continue;
            };
            let lease = own.lease().clone();
            let turn = tokio::select! {
                turn = self.read() => turn?,
                never = lease.keep_alive() => match never {},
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
        if let Some(lease) = self.lease {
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
        if let Some(own) = &self.lease {
            return Ok(own.lease().id);
        }
        let (Wanted::Election(CampaignOptions { ttl, info, outlives_process, .. })
        | Wanted::Lock(AcquireOptions { ttl, info, outlives_process, .. })) = &self.wanted;
        let own = OwnLease::grant(&self.client, *ttl, info.clone(), *outlives_process).await?;
        self.lease_epoch = self.client.newest_epoch().epoch;
        Ok(self.lease.insert(own).lease().id)
    }

    /// Renews the lease that [`lease`](Self::lease) has returned. Returns its TTL and its deadline.
    #[doc(hidden)]
    pub async fn renew(&self) -> Result<(Duration, BootInstant), Error> {
        let lease = self.lease.as_ref().expect("a lease was granted").lease();
        Ok((lease.ttl, lease.confirm().await?))
    }

    /// Begins to wait. Once there is a lease, a daemon that goes away does not end the wait.
    #[doc(hidden)]
    pub async fn enter(&mut self) -> Result<(), Error> {
        self.lease().await?;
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
        let wait = self.wait_left().map(DurationText);
        let lease = Some(self.lease().await?);
        let call = match &self.wanted {
            Wanted::Election(options) => {
                let value = options.value.clone();
                let request = CampaignRequest { value, lease, wait, ..CampaignRequest::default() };
                Call::new(Method::POST, "/v1/elections/").name(&self.name).json(&request)?
            }
            Wanted::Lock(options) => {
                let request = AcquireRequest {
                    lease,
                    wait,
                    slots: options.slots,
                    mode: (options.mode == Mode::Shared).then_some(Mode::Shared),
                    info: options.info.clone(),
                    ..AcquireRequest::default()
                };
                Call::new(Method::POST, "/v1/locks/").name(&self.name).json(&request)?
            }
        };

        let lines = self.client.stream(&call).await?;
        self.place = Some((call, lines));
        self.refusal = None;
        Ok(())
    }

    async fn resend(&mut self) -> Result<(), Error> {
        loop {
            sleep(RESUME_PAUSE).await;
            match self.send().await {
                Ok(()) => return Ok(()),
                Err(error) => self.recover(error)?,
            }
        }
    }

    /// Discards the state that an error has invalidated. Returns the error if a retry cannot help.
    fn recover(&mut self, error: Error) -> Result<(), Error> {
        match error.code() {
            Some(Code::LeaseNotFound) => (self.lease, self.place) = (None, None),
            code if error.is_transient() => {
                (self.place, self.refusal) = (None, code.map(|_| error))
            }
            _ => return Err(error),
        }
        Ok(())
    }

    /// Reads messages until the next turn. Returns `None` if the queue entry must be requested
    /// again.
    async fn read(&mut self) -> Result<Option<Turn>, Error> {
        while let Some((_, lines)) = &mut self.place {
            match lines.next_different().await {
                Ok(Some(line)) => match message(&line)? {
                    PlaceMessage::Waiting { position, holders, holder_count, .. } => {
                        let holder_count = holder_count.unwrap_or(holders.len() as u64);
                        return Ok(Some(Turn::Waiting { position, holders, holder_count }));
                    }
                    PlaceMessage::Held { token, .. }
                    | PlaceMessage::Leader { token, .. }
                    | PlaceMessage::AtRisk { token, .. } => match self.begin(token).await {
                        Ok(hold) => return Ok(hold.map(Turn::Held)),
                        Err(error) if self.is_overdue() => return Err(error),
                        Err(error) => self.recover(error)?,
                    },
                    PlaceMessage::Error(problem) => self.recover(Error::Problem(problem.into()))?,
                    PlaceMessage::Lost { reason } if Remark::read(&reason) == Remark::Released => {
                        let detail = format!("the queue entry was lost: {reason}");
                        return Err(Error::Broken { detail });
                    }
                    PlaceMessage::Lost { .. } => (self.lease, self.place) = (None, None),
                    PlaceMessage::Unknown => {}
                },
                Ok(None) => self.place = None,
                Err(error) => self.recover(error)?,
            }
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

    /// Waits until the lock or the election is held.
    pub async fn held(mut self) -> Result<Hold, Error> {
        loop {
            if let Turn::Held(hold) = self.next().await? {
                return Ok(hold);
            }
        }
    }

    /// Creates the `Hold`. The message with the token may have waited in a buffer for any length of
    /// time, so this requests the lease deadline again. Returns `None` if a supervisor must queue
    /// again for a new token.
    async fn begin(&mut self, token: u64) -> Result<Option<Hold>, Error> {
        // If this future is dropped, the next call repeats the request and gets the token again.
        let place = self.place.take();
        let lease = self.lease.as_ref().expect("`next` has just checked this").lease();
        let confirmed = timeout(CONFIRM_WITHIN, first_confirmation(lease)).await;
        let valid_until = confirmed.map_err(|_| Error::TimedOut { waited: CONFIRM_WITHIN })??;
        let lease = self.lease.take().expect("it was there a moment ago");
        if self.outlives_process() && self.precedes_jump(token) {
            return Ok(None);
        }

        self.is_held = true;
        let (client, name) = (self.client.clone(), self.name.clone());
        Ok(Some(Hold::follow(client, name, token, lease, valid_until, place)))
    }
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
