//! A candidate that leads an election one step at a time, through `/v1/lead/{name}`.
//!
//! For single steps nothing runs in the background, so a program that hangs stops leading.
//! `leadership.rs` renews the steps of long work.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use quorumd_support::os::random_bytes;
use tokio::task::JoinHandle;

use super::call::{Call, Client};
use super::clock::BootInstant;
use super::error::Error;
use super::fence::Fence;
use super::leadership::Leadership;
use super::messages::{Code, DurationText, LeadAnswer, LeaveAnswer};
use super::timing::{RENEW_WITHIN, Timing, whole_millis};

/// Longest wait in one request, which is also how long a hung daemon goes unnoticed.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);
/// Shortest time from one request to its repetition, because a request can fail at once.
const REPEAT_AFTER: Duration = Duration::from_millis(200);

/// One candidate in an election, with an id of its own.
///
/// Dropping it sends nothing, because the program may still rely on a [`Step`]. Its queue entry
/// then expires, as after a crash. [`Candidate::leave`] hands over at once.
#[derive(Debug)]
pub struct Candidate {
    pub(super) client: Client,
    name: Bytes,
    value: Option<Bytes>,
    random_id: u128,
    /// True if a `DELETE` with this id was sent. It may not have arrived yet.
    has_left: bool,
    /// The task of the last [`Leadership`], which may still wait for a response.
    renewals: Option<JoinHandle<()>>,
    /// Until when the program may count on an earlier step, or on the grace of a leadership.
    relied_until: BootInstant,
    /// True if the last first step of a leadership has arrived too late to begin the work.
    was_late: bool,
}

/// A time during which nobody else leads. Only [`Candidate::leave`], a takeover with `--now`, and
/// the exit of a watched process end it early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Step {
    /// The fencing token, which stays the same for as long as the candidate leads.
    pub token: u64,
    /// The end of the step, counted from before the granted request was sent.
    pub valid_until: BootInstant,
    /// True if the step ends when this process exits: see [`Client::with_pid`].
    pub watches_pid: bool,
}

impl Step {
    /// Returns the time until the step ends, or zero if it has ended.
    pub fn remaining(&self) -> Duration {
        self.valid_until.remaining()
    }
}

impl Client {
    /// Returns a new candidate for an election. Its first [`Candidate::step`] joins the queue.
    pub fn candidate(&self, name: impl AsRef<[u8]>) -> Candidate {
        Candidate {
            client: self.clone(),
            name: Bytes::copy_from_slice(name.as_ref()),
            value: None,
            random_id: u128::from_le_bytes(random_bytes()),
            has_left: false,
            renewals: None,
            relied_until: BootInstant::default(),
            was_late: false,
        }
    }
}

impl Candidate {
    /// Sets the value that observers of the election see, such as an address.
    pub fn with_value(self, value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..self }
    }

    /// Requests to lead for `length`, and repeats the request for up to `wait`.
    ///
    /// Returns `None` if the step is refused, or if the daemon or its quorum is unavailable. An
    /// error means that repeating the request will not help. Earlier steps stay valid in all cases,
    /// even if this future is dropped. A new call begins the wait anew, so pin this future before a
    /// loop around `select!`.
    pub async fn step(&mut self, length: Duration, wait: Duration) -> Result<Option<Step>, Error> {
        let step = self.step_with(whole_millis(length), None, wait).await?;
        if let Some(step) = step {
            self.relied_until = self.relied_until.max(step.valid_until);
        }
        Ok(step)
    }

    async fn step_with(
        &mut self,
        length: Duration,
        ttl: Option<Duration>,
        wait: Duration,
    ) -> Result<Option<Step>, Error> {
        // With a new id, a `DELETE` that arrives late cannot end this step.
        if std::mem::take(&mut self.has_left) {
            self.random_id = u128::from_le_bytes(random_bytes());
        }
        let request = self.step_request(length, ttl);

        let give_up = BootInstant::now() + wait;
        let mut sent_before = None;
        loop {
            let sent = BootInstant::now();
            let attempt = request.clone().waiting(give_up.since(sent).min(REQUEST_WAIT_MAX));
            let paced_from = match self.client.grant::<LeadAnswer>(&attempt).await {
                Ok(LeadAnswer { token, watches_pid, .. }) => {
                    let watches_pid = watches_pid == Some(true);
                    return Ok(Some(Step { token, valid_until: sent + length, watches_pid }));
                }
                // An early refusal means that it is this candidate's turn, so only a second one
                // pauses.
                Err(error) if error.code() == Some(Code::LockHeld) => sent_before,
                Err(error) if error.is_transient() => Some(sent),
                Err(error) => return Err(error),
            };

            if give_up.remaining().is_zero() {
                return Ok(None);
            }
            if let Some(paced_from) = paced_from {
                (paced_from + REPEAT_AFTER).min(give_up).reached().await;
            }
            sent_before = Some(sent);
        }
    }

    /// Returns the condition that the token of this step still leads, for [`Client::with_fence`].
    pub fn fence(&self, step: &Step) -> Fence {
        Fence::election(&self.name, step.token)
    }

    /// Waits like [`Candidate::step`], and then keeps leading for work of any length.
    ///
    /// `grace` is the time that the work needs to stop after [`Leadership::lost`]. Each step lasts
    /// 4 s longer than that, so that an outage of 3 s stops nothing. If this host dies, it is
    /// replaced after 7.8 s plus 1.2 times `grace`.
    pub async fn lead(
        &mut self,
        grace: Duration,
        wait: Duration,
    ) -> Result<Option<Leadership<'_>>, Error> {
        self.lead_with(Timing::without_ttl(grace), wait).await
    }

    /// Like [`Candidate::lead`], but if this host dies, it is replaced after `ttl`.
    ///
    /// A shorter `ttl` also shortens [`Leadership::tolerated_outage`]. One that could not outlast a
    /// Raft election is an [`Error::Invalid`], which names the smallest `ttl` for this `grace`.
    pub async fn lead_with_ttl(
        &mut self,
        grace: Duration,
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Leadership<'_>>, Error> {
        self.lead_with(Timing::with_ttl(grace, ttl)?, wait).await
    }

    pub(super) async fn lead_with(
        &mut self,
        timing: Timing,
        wait: Duration,
    ) -> Result<Option<Leadership<'_>>, Error> {
        let give_up = BootInstant::now() + wait;
        let length = timing.length();
        let needed = length.saturating_sub(timing.first_step_age_max());
        if self.renewals.is_some() {
            self.relied_until = self.relied_until.max(BootInstant::now() + timing.grace);
        }
        self.finish_renewals().await;

        let first = loop {
            match self.step_with(length, timing.ttl, give_up.remaining()).await? {
                // A late response may leave no time to work.
                Some(step) if step.remaining() > needed => break step,
                Some(_) => self.note_late_step().await,
                None => {}
            }
            if give_up.remaining().is_zero() {
                return Ok(None);
            }
        };
        self.was_late = false;

        let request = self.step_request(length, timing.ttl);
        let (leadership, renewals) =
            Leadership::begin(self.client.clone(), request, first, timing, self.fence(&first));
        self.renewals = Some(renewals);
        Ok(Some(leadership))
    }

    /// Lets others lead after the second one in a row. Steps that are always late would begin no
    /// work, but keep others out.
    async fn note_late_step(&mut self) {
        let is_second = std::mem::replace(&mut self.was_late, true);
        if is_second && self.relied_until.remaining().is_zero() {
            self.was_late = false;
            // If this fails, the queue entry expires by itself.
            let _ = self.hand_over().await;
        }
    }

    /// Ends the current step and leaves the queue, so stop the work first. If this fails, the queue
    /// entry expires by itself.
    pub async fn leave(mut self) -> Result<LeaveAnswer, Error> {
        self.hand_over().await
    }

    pub(super) async fn hand_over(&mut self) -> Result<LeaveAnswer, Error> {
        self.finish_renewals().await;
        self.has_left = true;
        self.client.json(&self.call(Method::DELETE)).await
    }

    /// A renewal that arrived after the `DELETE` would join the queue again.
    async fn finish_renewals(&mut self) {
        if let Some(renewals) = &mut self.renewals {
            // The task never ends if its runtime is no longer driven, as in a forked child.
            let _ = tokio::time::timeout(RENEW_WITHIN, &mut *renewals).await;
            renewals.abort();
        }
        self.renewals = None;
    }

    fn step_request(&self, length: Duration, ttl: Option<Duration>) -> Call {
        let request = self.call(Method::POST).query("for", DurationText(length).to_string());
        let request = request.query_some("ttl", ttl.map(DurationText));
        match &self.value {
            Some(value) => request.query("value", value),
            None => request,
        }
    }

    fn call(&self, method: Method) -> Call {
        // The PID makes the copy in a forked child a different candidate.
        let id = format!("{}-{:032x}", std::process::id(), self.random_id);
        Call::new(method, "/v1/lead/").name(&self.name).query("id", id)
    }
}
