//! Asking for a lock or an election, and waiting for it.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use tokio::time::{sleep, timeout};

use super::call::{Call, Client, message};
use super::clock::BootInstant;
use super::connection::Lines;
use super::error::Error;
use super::hold::Hold;
use super::own_lease::{Lease, OwnLease};
use crate::api::types::{
    AcquireRequest, CampaignRequest, Code, DurationText, Mode, Place, PlaceMessage,
};

/// How long to wait for the first confirmation of the lease.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// Pause before the next attempt to confirm the lease.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);
/// When the daemon stops answering while a caller waits, the client reconnects for this long.
const RESUME_WITHIN: Duration = Duration::from_secs(30);
/// Pause before each attempt to reconnect.
const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// How to ask for a lock.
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
    /// True: the lock stays taken for `ttl` after this process ends. False: it is released when
    /// this process ends.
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

/// A place in a queue.
#[derive(Debug)]
pub enum Turn {
    /// The lock or the election is held.
    Held(Hold),
    /// Others are first.
    Waiting {
        /// How many must leave before this place holds.
        position: u64,
        /// The present holders.
        holders: Vec<Place>,
    },
}

/// A place in a queue that does not hold yet. Dropping it leaves the queue.
pub struct Acquiring {
    client: Client,
    name: Bytes,
    /// The lease of the place. `None` once the place holds.
    lease: Option<OwnLease>,
    /// Asks for the place. Sent again, it asks for the same place, because the lease is the same.
    call: Call,
    /// The daemon's messages about the place. `None` after the connection broke.
    lines: Option<Lines>,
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

    /// Asks for a lock. The result reports how the queue moves.
    pub async fn acquire(
        &self,
        name: impl AsRef<[u8]>,
        options: &AcquireOptions,
    ) -> Result<Acquiring, Error> {
        let (info, outlives) = (options.info.clone(), options.outlives_process);
        let lease = OwnLease::grant(self, options.ttl, info, outlives).await?;
        let request = AcquireRequest {
            lease: Some(lease.lease().id),
            wait: options.wait.map(DurationText),
            slots: options.slots,
            mode: (options.mode == Mode::Shared).then_some(Mode::Shared),
            info: options.info.clone(),
            ..AcquireRequest::default()
        };
        let call = Call::new(Method::POST, "/v1/locks/").name(name.as_ref()).json(&request)?;
        self.queue(name.as_ref(), lease, call).await
    }

    /// Takes part in an election. The result reports how the queue moves.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        options: &CampaignOptions,
    ) -> Result<Acquiring, Error> {
        let (info, outlives) = (options.info.clone(), options.outlives_process);
        let lease = OwnLease::grant(self, options.ttl, info, outlives).await?;
        let request = CampaignRequest {
            value: options.value.clone(),
            lease: Some(lease.lease().id),
            wait: options.wait.map(DurationText),
            ..CampaignRequest::default()
        };
        let call = Call::new(Method::POST, "/v1/elections/").name(name.as_ref()).json(&request)?;
        self.queue(name.as_ref(), lease, call).await
    }

    async fn queue(&self, name: &[u8], lease: OwnLease, call: Call) -> Result<Acquiring, Error> {
        let (lines, lease) = (Some(self.stream(&call).await?), Some(lease));
        let name = Bytes::copy_from_slice(name);
        Ok(Acquiring { client: self.clone(), name, lease, call, lines })
    }

    /// Asks for a place again after its connection broke, until the daemon answers.
    pub(super) async fn resume(&self, call: &Call) -> Result<Lines, Error> {
        loop {
            sleep(RESUME_PAUSE).await;
            match self.stream(call).await {
                Err(error) if error.is_transient() => {}
                answer => return answer,
            }
        }
    }
}

impl Acquiring {
    /// Returns the next position in the queue, or the hold. Call it again until it returns the
    /// hold. This future may be dropped at any time; only dropping `self` leaves the queue.
    ///
    /// If the daemon restarts meanwhile, `wait` counts from the restart.
    pub async fn next(&mut self) -> Result<Turn, Error> {
        let Some(lease) = &self.lease else {
            let detail = "this place already holds".to_owned();
            return Err(Error::Invalid { detail });
        };
        let lease = lease.lease().clone();
        tokio::select! {
            turn = self.turn() => turn,
            never = lease.keep_alive() => match never {},
        }
    }

    async fn turn(&mut self) -> Result<Turn, Error> {
        loop {
            let Some(lines) = &mut self.lines else {
                let lines = timeout(RESUME_WITHIN, self.client.resume(&self.call)).await;
                let silent = Error::TimedOut { waited: RESUME_WITHIN };
                self.lines = Some(lines.unwrap_or(Err(silent))?);
                continue;
            };
            let error = match lines.next_different().await {
                Ok(Some(line)) => match message(&line)? {
                    PlaceMessage::Waiting { position, holders, .. } => {
                        return Ok(Turn::Waiting { position, holders });
                    }
                    PlaceMessage::Held { token, .. }
                    | PlaceMessage::Leader { token, .. }
                    | PlaceMessage::AtRisk { token, .. } => {
                        return self.begin(token).await.map(Turn::Held);
                    }
                    PlaceMessage::Error(problem) => Error::Problem(Box::new(problem)),
                    PlaceMessage::Lost { reason } => {
                        let detail = format!("the place in the queue was lost: {reason}");
                        return Err(Error::Broken { detail });
                    }
                    PlaceMessage::Unknown => continue,
                },
                Ok(None) => Error::Broken { detail: "the stream ended while waiting".to_owned() },
                Err(error) => error,
            };
            if !error.is_transient() {
                return Err(error);
            }
            self.lines = None;
        }
    }

    /// Waits until the lock or the election is held.
    pub async fn held(mut self) -> Result<Hold, Error> {
        loop {
            if let Turn::Held(hold) = self.next().await? {
                return Ok(hold);
            }
        }
    }

    /// Begins the hold. The message with the token may have waited in a buffer for any time, so
    /// this asks again until when the lease is valid.
    async fn begin(&mut self, token: u64) -> Result<Hold, Error> {
        let lease = self.lease.as_ref().expect("`next` has just checked this").lease();
        let confirmed = timeout(CONFIRM_WITHIN, first_confirmation(lease)).await;
        let valid_until = confirmed.map_err(|_| Error::TimedOut { waited: CONFIRM_WITHIN })??;
        let lease = self.lease.take().expect("it was there a moment ago");
        let lines = self.lines.take().expect("`turn` has just read from it");
        let place = Some((self.call.clone(), lines));
        Ok(Hold::follow(self.client.clone(), self.name.clone(), token, lease, valid_until, place))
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
