//! Barriers, at which a number of participants wait for each other.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use tokio::time::timeout;

use super::call::{Call, Client, WriteOptions, message};
use super::connection::Lines;
use super::error::Error;
use super::messages::{
    BarrierLeaveAnswer, BarrierMessage, BarrierRequest, DurationText, GrantLeaseRequest,
};
use super::own_lease::{LEAVE_WITHIN, OwnLease};

const PATH: &str = "/v1/barriers/";

/// How to wait at a barrier.
#[derive(Clone, Debug, Default)]
pub struct BarrierOptions {
    /// How long this participant still counts after this host fails. `None`: 10 seconds.
    pub ttl: Option<Duration>,
    /// How long to wait for the other participants. `None`: without limit.
    pub wait: Option<Duration>,
    /// Free text for people.
    pub info: Option<String>,
}

/// The state of a participant at a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarrierState {
    /// All participants have arrived, and the barrier has opened.
    Ready {
        /// The number of this opening: equal for all participants that the barrier released
        /// together, and greater for each later opening.
        token: u64,
    },
    /// The barrier waits for more participants.
    Waiting {
        /// Number of participants that have arrived.
        present: u64,
        /// Number of participants that the barrier waits for.
        count: u32,
    },
}

/// A participant at a barrier. Dropping it leaves the barrier. If the barrier has not opened by
/// then, it no longer counts this participant.
pub struct BarrierWait {
    lines: Lines,
    /// Only behind an agent, which binds no lease to the connection.
    lease: Option<OwnLease>,
    /// The end of the wait, kept while the lease is being revoked.
    ending: Option<Result<BarrierState, Error>>,
}

impl Client {
    /// Waits until `count` participants have arrived, and returns the token of this opening. Fails
    /// with [`Code::BarrierIncomplete`](crate::Code::BarrierIncomplete) when the wait times
    /// out. Dropping this future leaves the barrier.
    pub async fn wait_at_barrier(
        &self,
        name: impl AsRef<[u8]>,
        count: u32,
        options: &BarrierOptions,
    ) -> Result<u64, Error> {
        let mut barrier_wait = self.enter_barrier(name, count, options).await?;
        loop {
            if let BarrierState::Ready { token } = barrier_wait.next().await? {
                return Ok(token);
            }
        }
    }

    /// Arrives at a barrier. The result reports how many participants have arrived.
    pub async fn enter_barrier(
        &self,
        name: impl AsRef<[u8]>,
        count: u32,
        options: &BarrierOptions,
    ) -> Result<BarrierWait, Error> {
        let request = BarrierRequest {
            count,
            lease: None,
            ttl: options.ttl.map(DurationText),
            bind: None,
            pid: None,
            wait: options.wait.map(DurationText),
            info: options.info.clone(),
        };
        let call = Call::new(Method::POST, PATH).name(name.as_ref());
        let bound = call.clone().json(&request)?;
        if let Some(lines) = self.unless_agent(self.stream(&bound)).await {
            return Ok(BarrierWait { lines: lines?, lease: None, ending: None });
        }

        let (ttl, info) = (request.ttl, request.info.clone());
        let wanted = GrantLeaseRequest { ttl, info, ..GrantLeaseRequest::default() };
        let (own, _) = OwnLease::grant(self.clone(), wanted, false, None).await?;
        let lease = Some(own.lease().id);
        let call = call.json(&BarrierRequest { lease, ttl: None, info: None, ..request })?;
        Ok(BarrierWait { lines: self.stream(&call).await?, lease: Some(own), ending: None })
    }

    /// Removes the participant with this place number from a barrier, even another user's.
    pub async fn leave_barrier(
        &self,
        name: impl AsRef<[u8]>,
        place: u64,
        options: &WriteOptions,
    ) -> Result<BarrierLeaveAnswer, Error> {
        let call = Call::new(Method::DELETE, PATH).name(name.as_ref());
        self.json(&call.query("place", place.to_string()).write(options)).await
    }
}

impl BarrierWait {
    /// Returns the next state of the barrier. Call it again until it returns
    /// [`BarrierState::Ready`]. This future may be dropped at any time.
    pub async fn next(&mut self) -> Result<BarrierState, Error> {
        if self.ending.is_none() {
            match self.read().await {
                waiting @ Ok(BarrierState::Waiting { .. }) => return waiting,
                ending => self.ending = Some(ending),
            }
        }

        // A program that exits now and arrives again must not be counted twice.
        if let Some(lease) = self.lease.take() {
            let _ = timeout(LEAVE_WITHIN, lease.revoke(None)).await;
        }
        self.ending.take().expect("the wait has ended")
    }

    async fn read(&mut self) -> Result<BarrierState, Error> {
        loop {
            let Some(line): Option<Bytes> = self.lines.next_different().await? else {
                let detail = "the stream ended while waiting".to_owned();
                return Err(Error::Broken { detail });
            };
            match message(&line)? {
                BarrierMessage::Waiting { present, count, .. } => {
                    return Ok(BarrierState::Waiting { present, count });
                }
                BarrierMessage::Ready { token, .. } => return Ok(BarrierState::Ready { token }),
                BarrierMessage::Error(problem) => return Err(Error::Problem(Box::new(problem))),
                BarrierMessage::Lost { reason } => {
                    let detail = format!("the queue entry at the barrier was lost: {reason}");
                    return Err(Error::Broken { detail });
                }
                BarrierMessage::Unknown => {}
            }
        }
    }
}
