//! Tells the open requests for a step that their candidate has left.
//!
//! The state does not show this, because a request must join the queue again after an expiry or a
//! takeover, but not after a `DELETE`.

use std::collections::HashMap;
use std::sync::Mutex;

use quorumd_base::{Instant, lock};

/// The candidates that have open requests, by their identities.
#[derive(Default)]
pub struct OpenSteps(Mutex<HashMap<String, Requests>>);

#[derive(Default)]
struct Requests {
    count: usize,
    /// When the candidate's last `DELETE` arrived.
    left_at: Option<Instant>,
}

/// One request, which is open until this is dropped.
pub struct OpenStep<'a> {
    steps: &'a OpenSteps,
    identity: String,
    arrived: Instant,
}

impl OpenSteps {
    pub fn open(&self, identity: &str, arrived: Instant) -> OpenStep<'_> {
        lock(&self.0).entry(identity.to_owned()).or_default().count += 1;
        OpenStep { steps: self, identity: identity.to_owned(), arrived }
    }

    /// Notes a `DELETE` that has arrived at this time.
    pub fn leave(&self, identity: &str, arrived: Instant) {
        if let Some(requests) = lock(&self.0).get_mut(identity) {
            requests.left_at = requests.left_at.max(Some(arrived));
        }
    }
}

impl OpenStep<'_> {
    /// Returns when the candidate's `DELETE` arrived, if that was after this request.
    pub fn left_at(&self) -> Option<Instant> {
        lock(&self.steps.0).get(&self.identity)?.left_at.filter(|&left_at| left_at > self.arrived)
    }
}

impl Drop for OpenStep<'_> {
    fn drop(&mut self) {
        let mut table = lock(&self.steps.0);
        match table.get_mut(&self.identity) {
            Some(requests) if requests.count > 1 => requests.count -= 1,
            _ => _ = table.remove(&self.identity),
        }
    }
}
