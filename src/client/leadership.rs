//! Renews a candidate's steps in the background, and tells its work when to stop.
//!
//! The leadership is lost at the latest when only the grace is left of its last step (`timing.rs`).
//! A refusal does not take that time away, because a sidecar hands over only when the granted steps
//! have ended.

use std::marker::PhantomData;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::call::{Call, Client};
use super::candidate::{Candidate, Step};
use super::clock::BootInstant;
use super::fence::Fence;
use super::hold::Loss;
use super::messages::LeadAnswer;
use super::timing::Timing;

/// The right to work under one token, which a tokio task renews: see [`Candidate::lead`].
///
/// Keep it until the work has ended, even after a loss or during a shutdown. It borrows its
/// candidate, which therefore cannot leave or start further work before then. Dropping it only ends
/// the renewals, and [`Candidate::leave`] hands over.
///
/// Work that hangs keeps leading. Only fencing protects against work that overruns its `grace`.
#[derive(Debug)]
#[must_use = "dropping it ends the renewals"]
pub struct Leadership<'a> {
    first: Step,
    timing: Timing,
    fence: Fence,
    state: watch::Receiver<State>,
    candidate: PhantomData<&'a mut Candidate>,
}

#[derive(Debug)]
struct State {
    /// When the work must begin to stop, unless a renewal is granted before.
    stop_at: BootInstant,
    refusal: Option<Loss>,
}

impl State {
    /// Reads the clock, because the renewing task may not have run since a pause or a suspend.
    fn loss(&self) -> Option<Loss> {
        self.refusal.clone().or_else(|| self.stop_at.remaining().is_zero().then_some(Loss::Expired))
    }
}

impl Leadership<'_> {
    /// Repeats `request` from now on. The returned task ends after its last request.
    pub(super) fn begin(
        client: Client,
        request: Call,
        first: Step,
        timing: Timing,
        fence: Fence,
    ) -> (Self, JoinHandle<()>) {
        let (sender, state) =
            watch::channel(State { stop_at: first.valid_until - timing.grace, refusal: None });
        let renewals = tokio::spawn(renew(client, request, first.token, timing, sender));
        (Self { first, timing, fence, state, candidate: PhantomData }, renewals)
    }

    /// Returns the fencing token. A new token is a loss, so it never changes.
    pub fn token(&self) -> u64 {
        self.first.token
    }

    /// Returns the condition for writes that only this leader may make: see [`Client::with_fence`].
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// Returns the time until another can lead, or zero once the work must stop.
    pub fn remaining(&self) -> Duration {
        let state = self.state.borrow();
        state.loss().map_or((state.stop_at + self.timing.grace).remaining(), |_| Duration::ZERO)
    }

    /// Returns true if the leadership ends when this process exits: see [`Client::with_pid`].
    pub fn watches_pid(&self) -> bool {
        self.first.watches_pid
    }

    /// Returns for how long the sidecar or its quorum can fail without stopping the work.
    pub fn tolerated_outage(&self) -> Duration {
        self.timing.tolerated_outage()
    }

    /// Returns why the work must stop, or `None` if it may continue. A loss is final.
    pub fn loss(&self) -> Option<Loss> {
        self.state.borrow().loss()
    }

    /// Waits until the work must stop, for which it then has its `grace`. This future may be
    /// dropped at any time.
    pub async fn lost(&self) -> Loss {
        let mut state = self.state.clone();
        loop {
            let stop_at = state.borrow_and_update().stop_at;
            if let Some(loss) = self.loss() {
                return loss;
            }
            tokio::select! {
                () = stop_at.reached() => {}
                Ok(()) = state.changed() => {}
            }
        }
    }
}

// Without this, the borrow of the candidate would end at the last use, while the renewals go on.
impl Drop for Leadership<'_> {
    fn drop(&mut self) {}
}

/// Runs until the leadership is lost or dropped. `request` has no `wait`, which would delay a 409.
async fn renew(
    client: Client,
    request: Call,
    token: u64,
    timing: Timing,
    state: watch::Sender<State>,
) {
    let mut due = state.borrow().stop_at - timing.renew_within + timing.renew_every();
    loop {
        tokio::select! {
            () = state.closed() => {}
            () = due.reached() => {}
        }
        if state.is_closed() || state.borrow().loss().is_some() {
            return;
        }

        let sent = BootInstant::now();
        let stop_at = state.borrow().stop_at;
        let response = tokio::select! {
            response = client.grant::<LeadAnswer>(&request) => response,
            () = stop_at.reached() => return,
        };
        let refusal = match response {
            Ok(step) if step.token == token => None,
            Ok(step) => Some(format!("the candidate has the new token {}", step.token)),
            Err(error) if error.is_transient() => {
                due = sent + timing.retry_every();
                continue;
            }
            Err(error) => Some(error.to_string()),
        };

        due = sent + timing.renew_every();
        state.send_modify(|state| {
            // A late response must not take back a loss that the work may have seen.
            if state.loss().is_none() {
                let refusal = refusal.map(|reason| Loss::Reported { reason });
                *state = State { stop_at: sent + timing.renew_within, refusal };
            }
        });
    }
}
