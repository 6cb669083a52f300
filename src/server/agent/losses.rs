//! Logs the leaderships, locks and leases that callers have lost, with the interruption that may
//! have caused the loss. Nothing else depends on what is noted here.

use http::StatusCode;
use quorumd_base::{Instant, LeaseId, log};

use super::uplink::Uplink;
use crate::sidecar::http::params::path_bytes;

/// The last step that a candidate was granted, until it is known to lead no more.
#[derive(Default)]
pub(super) struct Leadership(Option<LastStep>);

struct LastStep {
    /// As it is in a path.
    election: String,
    token: u64,
    expires: Instant,
    /// The last error with which a member has responded since.
    failed_with: Option<StatusCode>,
}

impl Leadership {
    /// Notes a step. Another token shows that the lease had ended, even if nobody else has led.
    pub(super) fn granted(&mut self, uplink: &Uplink, name: &str, token: u64, expires: Instant) {
        let step = LastStep { election: name.to_owned(), token, expires, failed_with: None };
        let last = self.0.replace(step);
        if let Some(last) = last.filter(|last| last.token != token) {
            last.log_loss(uplink, "its lease had ended, and it leads again with a new token");
        }
    }

    /// Notes that it is not the candidate's turn.
    pub(super) fn refused(&mut self, uplink: &Uplink) {
        if let Some(last) = self.0.take() {
            last.log_loss(uplink, "a member has refused its next step");
        }
    }

    /// Notes that a member has responded with an error, which may keep a punctual leader from
    /// renewing.
    pub(super) fn failed(&mut self, status: StatusCode) {
        if let Some(last) = &mut self.0 {
            last.failed_with = Some(status);
        }
    }

    /// Notes that the candidate leaves. A resignation, an exit or a move comes before the expiry.
    pub(super) fn leaves(&mut self, uplink: &Uplink, now: Instant) {
        if let Some(last) = self.0.take().filter(|last| now >= last.expires) {
            last.log_loss(uplink, "it got no step within its TTL");
        }
    }
}

impl LastStep {
    fn log_loss(&self, uplink: &Uplink, reason: &str) {
        log::warn!(
            election = decoded(&self.election),
            token = self.token,
            reason,
            failed_with = self.failed_with.map(|status| status.as_u16()),
            interruption = uplink.recent_interruption(),
            "a caller has lost its leadership"
        );
    }
}

/// Notes that a timed lock had ended before its extension. Without an interruption, the caller
/// itself was late, and the response tells it so.
pub(super) fn lock_has_ended(uplink: &Uplink, name: &str, token: u64) {
    if let Some(interruption) = uplink.recent_interruption() {
        log::warn!(lock = decoded(name), token, interruption, "a caller has lost its lock");
    }
}

/// The same for a lease that has ended after its deadline.
pub(super) fn lease_has_run_out(uplink: &Uplink, lease: LeaseId) {
    if let Some(interruption) = uplink.recent_interruption() {
        log::warn!(%lease, interruption, "a caller has lost its lease, with its locks and keys");
    }
}

fn decoded(name: &str) -> String {
    String::from_utf8_lossy(&path_bytes(name, "name").unwrap_or_default()).into_owned()
}
