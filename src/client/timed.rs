//! A lock that ends by itself, through `POST /v1/locks/{name}?for=DURATION`.
//!
//! Nothing runs in the background, so a program that hangs loses the lock.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

use super::call::{Call, Client};
use super::clock::BootInstant;
use super::error::Error;
use super::fence::Fence;
use super::messages::{AcquireRequest, Code, DurationText, Mode, ReleaseAnswer, TimedLockAnswer};

/// The options of [`Client::lock_for`].
#[derive(Clone, Debug, Default)]
pub struct TimedLockOptions {
    /// How long to wait for the lock, at most five minutes. By default, a taken lock is refused.
    pub wait: Duration,
    /// How many callers can hold the lock at once. All must pass the same number; the default is 1.
    pub slots: Option<u32>,
    /// Exclusive or shared.
    pub mode: Mode,
    /// A description that others can read.
    pub info: Option<String>,
}

/// A lock that is held until a deadline, even if its daemon ends. It also outlives this process,
/// unless its client is from [`Client::with_pid`].
///
/// Dropping it sends nothing, so the next holder waits until the lock has ended by itself.
#[derive(Debug)]
#[must_use = "work only until `valid_until`, and release the lock for the next holder"]
pub struct TimedLock {
    client: Client,
    name: Bytes,
    grant: Grant,
}

#[derive(Debug)]
struct Grant {
    token: u64,
    valid_until: BootInstant,
    watches_pid: bool,
}

impl Client {
    /// Acquires a lock for `length`, in one request. Fails with the code `lock_held` if others
    /// still hold it when the wait ends.
    pub async fn lock_for(
        &self,
        name: impl AsRef<[u8]>,
        length: Duration,
        options: &TimedLockOptions,
    ) -> Result<TimedLock, Error> {
        let name = Bytes::copy_from_slice(name.as_ref());
        let body = AcquireRequest {
            slots: options.slots,
            mode: Some(options.mode),
            info: options.info.clone(),
            ..AcquireRequest::default()
        };
        let call = call(Method::POST, &name).waiting(options.wait).json(&body)?;
        let grant = self.request_time(call, length).await?;
        Ok(TimedLock { client: self.clone(), name, grant })
    }

    async fn request_time(&self, call: Call, length: Duration) -> Result<Grant, Error> {
        let call = call.query("for", DurationText(length).to_string());
        let sent = BootInstant::now();
        let granted: TimedLockAnswer = self.grant(&call).await?;
        Ok(Grant {
            token: granted.token,
            valid_until: sent + Duration::from_millis(granted.until_ms),
            watches_pid: granted.watches_pid == Some(true),
        })
    }
}

impl TimedLock {
    /// Returns the fencing token.
    pub fn token(&self) -> u64 {
        self.grant.token
    }

    /// Returns the condition that this lock is still held, for [`Client::with_fence`].
    pub fn fence(&self) -> Fence {
        Fence::lock(&self.name, self.grant.token)
    }

    /// Returns until when nobody else holds the lock.
    pub fn valid_until(&self) -> BootInstant {
        self.grant.valid_until
    }

    /// Returns the time until the deadline, or zero if it has passed.
    pub fn remaining(&self) -> Duration {
        self.grant.valid_until.remaining()
    }

    /// Returns true if the latest grant or extension ends when this process exits.
    pub fn watches_pid(&self) -> bool {
        self.grant.watches_pid
    }

    /// Keeps the lock for at least `length` from now. Fails with the code `lock_not_held` if the
    /// lock has ended. After any other error, the earlier deadline still holds.
    pub async fn extend(&mut self, length: Duration) -> Result<(), Error> {
        let requested = self.client.request_time(self.call(Method::POST), length).await;
        let grant = requested.inspect_err(|error| {
            if error.code() == Some(Code::LockNotHeld) {
                self.grant.valid_until = self.valid_until().min(BootInstant::now());
            }
        })?;
        self.grant = Grant { valid_until: self.valid_until().max(grant.valid_until), ..grant };
        Ok(())
    }

    /// Releases the lock, so stop the work first. If this fails, the lock ends by itself.
    ///
    /// Fails with [`Error::Overrun`] if the deadline had passed before this call, or if somebody
    /// else has ended the lock early, as a takeover with `--now` does.
    pub async fn release(self) -> Result<ReleaseAnswer, Error> {
        let is_overrun = self.remaining().is_zero();
        let released = self.client.json(&self.call(Method::DELETE)).await;

        // After the deadline, the lock may have ended by itself while the release was under way.
        let has_ended = released.as_ref().is_err_and(|it| it.code() == Some(Code::LockNotHeld));
        let was_taken = has_ended && !self.remaining().is_zero();
        if is_overrun || was_taken { Err(Error::Overrun) } else { released }
    }

    fn call(&self, method: Method) -> Call {
        call(method, &self.name).query("token", self.grant.token.to_string())
    }
}

fn call(method: Method, name: &[u8]) -> Call {
    Call::new(method, "/v1/locks/").name(name)
}
