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
use super::fence::Fence;
use super::messages::{
    Code, HexId, KeyName, PlaceMessage, ReleaseAnswer, RevokeAnswer, TxnRequest,
};
use super::own_lease::{LEAVE_WITHIN, Lease, LeaseKind, OwnLease};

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
    pub(super) fn lease_ended() -> Self {
        Self::Reported { reason: "its lease has ended".to_owned() }
    }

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
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_election: bool,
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
/// Behind an agent, a task of the runtime renews the lease. A process that is paused then loses the
/// lock after its TTL. So does one that ends without a release, unless its client is from
/// [`Client::with_pid`].
#[derive(Debug)]
pub struct Hold {
    client: Client,
    fence: Box<Fence>,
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
        let fence = match note.is_election {
            true => Fence::election(note.name.0, note.token),
            false => Fence::lock(note.name.0, note.token),
        };
        Hold::follow(self.clone(), fence, lease, valid_until, None)
    }
}

impl Hold {
    /// `place`: the request for the queue entry, and the daemon's response. Without it, only the
    /// lease is followed.
    pub(super) fn follow(
        client: Client,
        fence: Fence,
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
            token: fence.token,
            lease: lease_handle,
            state: sender,
            takeover: takeover.clone(),
        };
        tokio::spawn(follower.run(place));
        Self { client, fence: Box::new(fence), lease, state, takeover }
    }

    /// Returns the fencing token, which is greater for every later holder. Send it with each
    /// request to the resource that the lock protects, so that the resource can refuse requests of
    /// earlier holders.
    pub fn token(&self) -> u64 {
        self.fence.token
    }

    /// Returns the condition for writes that only this holder may make: see [`Client::with_fence`].
    pub fn fence(&self) -> Fence {
        Fence::clone(&self.fence)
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
        &self.fence.name
    }

    /// Returns the current state.
    pub fn state(&self) -> HoldState {
        self.state.borrow().clone()
    }

    /// Returns until when nobody else can hold: see [`HoldState::valid_until`].
    pub fn valid_until(&self) -> BootInstant {
        self.state.borrow().valid_until
    }

    /// Returns the time until the lease deadline, or zero once the lock is lost.
    pub fn remaining(&self) -> Duration {
        self.loss_within(Duration::ZERO).map_or(self.valid_until().remaining(), |_| Duration::ZERO)
    }

    /// Returns a loss if the lock is lost, or if at most `grace` is left. Reads the clock itself.
    pub(super) fn loss_within(&self, grace: Duration) -> Option<Loss> {
        match self.state() {
            HoldState { condition: Condition::Lost(loss), .. } => Some(loss),
            state => (state.valid_until.remaining() <= grace).then(|| expiry(&self.takeover)),
        }
    }

    /// Returns a loss if the cluster shows that others have released this lock. That leaves a bound
    /// lease alive, so its revocation would not tell, and the message may still be in a buffer.
    pub(super) async fn unreported_loss(&self) -> Option<Loss> {
        if self.lease.ends_with_entry {
            return None;
        }
        // An empty transaction only checks the fence, and needs no log entry.
        let (client, nothing) = (self.client.with_fence(self.fence()), TxnRequest::default());
        let checked = timeout(LEAVE_WITHIN, client.txn(&nothing, &WriteOptions::default())).await;
        let is_refused = checked.ok()?.err()?.code() == Some(Code::LockNotHeld);
        is_refused.then(|| Loss::Reported { reason: PlaceMessage::RELEASED.to_owned() })
    }

    /// Releases the lock after its work. Returns a loss that comes to light meanwhile. After any
    /// other failure, the release continues in the background.
    pub(super) async fn release_after_work(self) -> Option<Loss> {
        let state = self.state.clone();
        let released = timeout(LEAVE_WITHIN, self.release()).await;
        match (released, &state.borrow().condition) {
            (Ok(Err(error)), _) if error.code() == Some(Code::LeaseNotFound) => {
                Some(Loss::lease_ended())
            }
            // Any other loss may be the effect of this release.
            (_, Condition::Lost(loss)) if loss.reason() == PlaceMessage::RELEASED => {
                Some(loss.clone())
            }
            _ => None,
        }
    }

    /// Waits until [`loss_within`](Self::loss_within) returns a loss.
    pub(super) async fn lost_within(&self, grace: Duration) -> Loss {
        tokio::select! {
            loss = self.lost() => loss,
            () = passes(|| self.valid_until(), grace) => expiry(&self.takeover),
        }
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
            name: KeyName(self.fence.name.clone()),
            is_election: self.fence.is_election(),
            token: self.token(),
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

    /// Waits until the lock is lost. Race this future against the work that the lock protects. It
    /// may be dropped at any time.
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
        let call = Call::new(Method::PUT, "/v1/elections/").name(self.name());
        let call = call.query("token", self.token().to_string()).body(value.into());
        self.client.json(&call.write(options)).await
    }

    /// Releases the lock, and waits for the release to complete. If it fails, the release is
    /// retried in the background.
    pub async fn release(self) -> Result<RevokeAnswer, Error> {
        self.revoke(None).await
    }

    /// Like [`release`](Self::release), and records the cause if all members can store it.
    pub async fn release_with_cause(self, cause: &StopCause) -> Result<RevokeAnswer, Error> {
        self.revoke(Some(cause)).await
    }

    async fn revoke(self, cause: Option<&StopCause>) -> Result<RevokeAnswer, Error> {
        // A loss that the program has been told of must not make the release fail.
        let is_lost = matches!(self.state().condition, Condition::Lost(_));
        let (lease, may_have_ended) = (self.lease(), is_lost && self.lease.ends_with_entry);
        match self.lease.revoke(cause).await {
            Err(error) if may_have_ended && error.code() == Some(Code::LeaseNotFound) => {
                Ok(RevokeAnswer { lease, revision: self.client.first_leases(1).await?.revision })
            }
            revoked => revoked,
        }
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
            () = self.passes(Duration::ZERO) => expiry(&self.takeover),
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
        if ![PlaceMessage::RELEASED, HOLDS_AGAIN, WAITS_AGAIN].contains(&loss.reason()) {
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
                Some(Loss::lease_ended())
            }
            // Without a response the lease becomes invalid at `valid_until`.
            Err(_) => None,
        }
    }

    async fn passes(&self, before: Duration) {
        passes(|| self.state.borrow().valid_until, before).await;
    }
}

/// Waits until the lease is valid for no longer than `before`.
async fn passes(valid_until: impl Fn() -> BootInstant, before: Duration) {
    loop {
        let until = valid_until();
        (until - before).reached().await;
        if valid_until() <= until {
            return;
        }
    }
}

/// Returns the loss at the lease deadline.
fn expiry(takeover: &OnceLock<String>) -> Loss {
    takeover.get().map_or(Loss::Expired, |reason| Loss::Reported { reason: reason.clone() })
}
