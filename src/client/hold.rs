//! A lock or an election that this process holds, and until when it may rely on that.
//!
//! A held lock does not depend on its connection. When the connection breaks, the client requests
//! the same queue entry again. Until the daemon responds, the last confirmation remains valid.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use super::call::{Call, Client, WriteOptions, message};
use super::clock::BootInstant;
use super::connection::Lines;
use super::error::Error;
use super::messages::{Code, HexId, KeyName, PlaceMessage, ReleaseAnswer, Remark, RevokeAnswer};
use super::own_lease::{Lease, LeaseKind, OwnLease};

/// The reasons for a loss that the client detects after requesting its queue entry again.
const HOLDS_AGAIN: &str = "the place was released while the daemon did not answer";
const WAITS_AGAIN: &str = "the place was released, and waits again";

/// Why a lock or leadership ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The daemon did not confirm the lease in time, and gave no reason: it hangs or is stopped.
    Expired,
    /// The daemon reported the loss.
    Reported {
        /// The reason that the daemon gave.
        reason: String,
    },
}

impl Loss {
    /// Returns the reason as text.
    pub fn reason(&self) -> &str {
        match self {
            Self::Expired => "the daemon did not confirm the lease in time",
            Self::Reported { reason } => reason,
        }
    }
}

/// The state of a held lock or leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Held, but a confirmation is overdue, or an operator has [taken over](Hold::takeover). Nobody
    /// else can hold before `valid_until`.
    AtRisk {
        /// The reason that the daemon gave.
        reason: String,
    },
    /// Held.
    Held,
    /// No longer held. This condition is final.
    Lost(Loss),
}

/// The state of a [`Hold`], and its lease deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldState {
    /// Held, at risk or lost.
    pub condition: Condition,
    /// The lease deadline: no other caller can acquire the lock before this time, unless the lock
    /// is released or its lease is revoked. Counted from when the confirmation was requested, not
    /// from when the response was read.
    pub valid_until: BootInstant,
}

/// Why the work under a lock has ended, for the history of the lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopCause {
    /// A description for people, of at most 1,024 bytes.
    pub text: String,
    /// True if the history should say `failed` instead of `released`.
    pub has_failed: bool,
}

/// What another process needs to release a lock that outlived its process: see
/// [`Client::adopt_hold`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldNote {
    name: KeyName,
    token: u64,
    lease: HexId,
    ttl_ms: u64,
    /// Microseconds since the host booted.
    valid_until_us: u64,
}

impl HoldNote {
    #[doc(hidden)]
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    #[doc(hidden)]
    pub fn valid_until(&self) -> BootInstant {
        BootInstant::from_since_boot(Duration::from_micros(self.valid_until_us))
    }
}

/// A lock that is held, or an election that is won. It is released when this guard is dropped, and
/// when this process ends or calls `exec`.
///
/// A lost lock is released automatically, even if the guard is kept. That happens at once if its
/// queue entry was released. Otherwise it happens after [`valid_until`](Self::valid_until), and at
/// least a tenth of the TTL after the loss was reported.
///
/// The daemon misses an `exec` that happens during its restart, and the lock then lasts as long as
/// the process. A lock with `outlives_process` always expires after its TTL.
///
/// Behind an agent, a task of the runtime renews the lease. A process that ends or is paused
/// without a release then loses the lock after its TTL.
#[derive(Debug)]
pub struct Hold {
    client: Client,
    name: Bytes,
    token: u64,
    lease: OwnLease,
    state: watch::Receiver<HoldState>,
    takeover: Arc<OnceLock<String>>,
}

impl Client {
    /// Takes over a lock that outlived its process, in order to stop its work and then release it.
    ///
    /// The new guard keeps the lease alive. It does not notice if only the queue entry is released.
    pub fn adopt_hold(&self, note: HoldNote) -> Hold {
        let lease = OwnLease::adopt(self, note.lease, note.ttl());
        let valid_until = note.valid_until();
        Hold::follow(self.clone(), note.name.0, note.token, lease, valid_until, None)
    }
}

impl Hold {
    /// `place`: the request for the queue entry, and the daemon's response. Without it, only the
    /// lease is followed.
    pub(super) fn follow(
        client: Client,
        name: Bytes,
        token: u64,
        mut lease: OwnLease,
        valid_until: BootInstant,
        place: Option<(Call, Lines)>,
    ) -> Self {
        let (sender, state) = watch::channel(HoldState { condition: Condition::Held, valid_until });
        lease.stop_renewer();
        let lease_handle = lease.lease().clone();
        let takeover = Arc::<OnceLock<String>>::default();
        let follower = Follower {
            client: client.clone(),
            token,
            lease: lease_handle,
            state: sender,
            takeover: takeover.clone(),
        };
        tokio::spawn(follower.run(place));
        Self { client, name, token, lease, state, takeover }
    }

    /// Returns the fencing token, which is greater for every later holder. Send it with each
    /// request to the resource that the lock protects, so that the resource can refuse requests of
    /// earlier holders.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lease of the lock. Keys with this lease are deleted when the lock is released or
    /// lost.
    pub fn lease(&self) -> HexId {
        self.lease.lease().id
    }

    /// Returns the time to live of the lease.
    pub fn ttl(&self) -> Duration {
        self.lease.lease().ttl
    }

    /// Returns the name of the lock or election.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the current state.
    pub fn state(&self) -> HoldState {
        self.state.borrow().clone()
    }

    /// Returns until when nobody else can hold: see [`HoldState::valid_until`].
    pub fn valid_until(&self) -> BootInstant {
        self.state.borrow().valid_until
    }

    /// Returns a sentence that says who has taken the lock over, once the daemon has reported that.
    /// The lock is then held until [`valid_until`](Self::valid_until), but no longer renewed.
    pub fn takeover(&self) -> Option<&str> {
        self.takeover.get().map(String::as_str)
    }

    /// Stops renewing the lease, without releasing the lock.
    #[doc(hidden)]
    pub fn abandon(mut self) {
        self.lease.revokes_on_drop = false;
    }

    /// Returns what another process needs to take over this lock.
    pub fn note(&self) -> HoldNote {
        let micros = self.valid_until().since_boot().as_micros();
        HoldNote {
            name: KeyName(self.name.clone()),
            token: self.token,
            lease: self.lease(),
            ttl_ms: u64::try_from(self.ttl().as_millis()).unwrap_or(u64::MAX),
            valid_until_us: u64::try_from(micros).unwrap_or(u64::MAX),
        }
    }

    /// Waits for the next change of the state. Never returns again after it returned a loss. This
    /// future may be dropped at any time.
    pub async fn changed(&mut self) -> HoldState {
        // The sender lives as long as this `Hold`.
        let _ = self.state.changed().await;
        self.state.borrow_and_update().clone()
    }

    /// Waits until the lock is lost. Race this future against the work that the lock protects.
    pub async fn lost(&self) -> Loss {
        let mut state = self.state.clone();
        loop {
            if let Condition::Lost(loss) = &state.borrow_and_update().condition {
                return loss.clone();
            }
            if state.changed().await.is_err() {
                return Loss::Expired;
            }
        }
    }

    /// Publishes another value as the leader of an election.
    pub async fn proclaim(
        &self,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<ReleaseAnswer, Error> {
        let call = Call::new(Method::PUT, "/v1/elections/").name(&self.name);
        let call = call.query("token", self.token.to_string()).body(value.into());
        self.client.json(&call.write(options)).await
    }

    /// Releases the lock, and waits for the release to complete. If it fails, the release is
    /// retried in the background.
    pub async fn release(self) -> Result<RevokeAnswer, Error> {
        self.lease.revoke(None).await
    }

    /// Like [`release`](Self::release), and records the cause if all members can store it.
    pub async fn release_with_cause(self, cause: &StopCause) -> Result<RevokeAnswer, Error> {
        self.lease.revoke(Some(cause)).await
    }
}

/// Updates the state of a `Hold` until it is lost or dropped.
struct Follower {
    client: Client,
    token: u64,
    lease: Lease,
    state: watch::Sender<HoldState>,
    takeover: Arc<OnceLock<String>>,
}

impl Follower {
    async fn run(self, place: Option<(Call, Lines)>) {
        // The process that left an adopted hold may not have renewed it for a while.
        let first_pause = if place.is_some() { self.lease.confirm_every() } else { Duration::ZERO };
        let loss = tokio::select! {
            loss = self.follow_place(place) => loss,
            loss = self.follow_lease(first_pause) => loss,
            () = self.passes(Duration::ZERO) => match self.takeover.get() {
                Some(takeover) => Loss::Reported { reason: takeover.clone() },
                None => Loss::Expired,
            },
            () = self.state.closed() => return,
        };
        self.state.send_modify(|state| state.condition = Condition::Lost(loss.clone()));
        tokio::select! {
            () = self.end_lease(&loss) => {}
            () = self.state.closed() => {}
        }
        // `Hold::changed` relies on the sender.
        self.state.closed().await;
    }

    /// The daemon would renew a bound lease for as long as this process runs, and the lease's keys
    /// must not outlast the lock.
    async fn end_lease(&self, loss: &Loss) {
        if self.lease.kind == LeaseKind::OutlivesProcess {
            return;
        }
        if Remark::read(loss.reason()) != Remark::Released
            && ![HOLDS_AGAIN, WAITS_AGAIN].contains(&loss.reason())
        {
            // The program has counted on this time, and needs some to stop even if it was paused.
            let valid_until = self.state.borrow().valid_until;
            valid_until.max(BootInstant::now() + self.lease.ttl / 10).reached().await;
        }
        self.lease.revoke_lost().await;
    }

    /// Reads the daemon's messages about the queue entry, and connects again when a connection
    /// breaks.
    async fn follow_place(&self, place: Option<(Call, Lines)>) -> Loss {
        let Some((call, mut lines)) = place else { return std::future::pending().await };
        loop {
            if let Some(loss) = self.read(&mut lines).await {
                return loss;
            }

            let resuming = self.client.resume(&call);
            tokio::pin!(resuming);
            let resumed = tokio::select! {
                resumed = &mut resuming => resumed,
                // At this time a running daemon would report a risk too.
                () = self.passes(self.lease.ttl * 7 / 16) => {
                    let reason = "the daemon does not answer".to_owned();
                    self.set_condition(Condition::AtRisk { reason });
                    resuming.await
                }
            };
            lines = match resumed {
                Ok(lines) => lines,
                Err(error) => return Loss::Reported { reason: error.to_string() },
            };

            // A restarted daemon confirms the lease from now on. Its messages must not wait for a
            // slow response, and `follow_lease` sends its own requests.
            if let Ok(result) = timeout(self.lease.confirm_every(), self.lease.confirm()).await {
                self.record(result);
            }
        }
    }

    /// Reads one connection to its end. If the lock was lost, returns how.
    async fn read(&self, lines: &mut Lines) -> Option<Loss> {
        while let Ok(Some(line)) = lines.next().await {
            let lost = |reason: &str| Some(Loss::Reported { reason: reason.to_owned() });
            match message(&line).ok()? {
                PlaceMessage::Held { token, .. }
                | PlaceMessage::Leader { token, .. }
                | PlaceMessage::AtRisk { token, .. }
                    if token != self.token =>
                {
                    return lost(HOLDS_AGAIN);
                }
                PlaceMessage::Held { .. } | PlaceMessage::Leader { .. } => {
                    self.set_condition(Condition::Held);
                }
                PlaceMessage::AtRisk { reason, taken_over, .. } => {
                    let reason = reason.unwrap_or_default();
                    if taken_over {
                        self.takeover.get_or_init(|| reason.clone());
                    }
                    self.set_condition(Condition::AtRisk { reason });
                }
                PlaceMessage::Lost { reason } => return Some(Loss::Reported { reason }),
                PlaceMessage::Waiting { .. } => {
                    return lost(WAITS_AGAIN);
                }
                PlaceMessage::Error(problem) => {
                    let error = Error::Problem(Box::new(problem));
                    return (!error.is_transient())
                        .then(|| Loss::Reported { reason: error.to_string() });
                }
                PlaceMessage::Unknown => {}
            }
        }
        None
    }

    fn set_condition(&self, condition: Condition) {
        self.state.send_if_modified(|state| {
            let changed = state.condition != condition;
            state.condition = condition;
            changed
        });
    }

    /// Polls the lease deadline. The messages about the queue entry report the deadline too, but
    /// they may have waited in a buffer while this process was stopped.
    async fn follow_lease(&self, first_pause: Duration) -> Loss {
        tokio::time::sleep(first_pause).await;
        self.lease.confirm_until(|result| self.record(result)).await
    }

    /// Records the result of a confirmation. If the lock was lost, returns how.
    fn record(&self, result: Result<BootInstant, Error>) -> Option<Loss> {
        match result {
            Ok(confirmed) => {
                self.state.send_if_modified(|state| {
                    let is_later = confirmed > state.valid_until;
                    state.valid_until = state.valid_until.max(confirmed);
                    is_later
                });
                None
            }
            Err(error) if error.code() == Some(Code::LeaseNotFound) && !self.lease.is_bound() => {
                Some(Loss::Reported { reason: "its lease has ended".to_owned() })
            }
            // Without a response the lease becomes invalid at `valid_until`.
            Err(_) => None,
        }
    }

    /// Waits until the lease is valid for no longer than `before`.
    async fn passes(&self, before: Duration) {
        loop {
            let until = self.state.borrow().valid_until;
            (until - before).reached().await;
            if self.state.borrow().valid_until <= until {
                return;
            }
        }
    }
}
