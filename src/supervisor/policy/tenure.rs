//! Decides when a holder yields although its lease is valid.

use std::time::Duration;

use quorumd_base::mutant;
use quorumd_client::{BootInstant, CandidateState, StopCause};

use super::rounds::{Settings, Survey};
use crate::address::{LIFETIME_MIN, Renewal};
use crate::timing::{Validity, WorkKind};

/// Even under the shortest lease, a holder waits this long for its carrier.
const CARRIER_WAIT_MIN: Duration = Duration::from_millis(500);
/// A loss of the carrier is forgotten after this many times as much time with a carrier.
const CARRIER_PER_LOSS: u32 = 9;
/// A holder yields when its virtual IPs have been missing for this long in total. A single gap
/// between renewals ends the lease sooner, so only renewals that keep coming late get here.
const DOWNTIME_MAX: Duration = Duration::from_secs(2);
/// A holder does not yield within this time after its downtime began, in which a slow Raft leader
/// is replaced (`replica/pings.rs`). Until then no other host could do better, and the successor
/// could be the slow host itself.
const LEADER_REPLACED_WITHIN: Duration = Duration::from_secs(4);
/// Downtime is forgotten after this many times as much uptime.
const UPTIME_PER_DOWNTIME: u32 = 100;

const ADDRESS_EXPIRED: &str = "its virtual IP has expired, because its lease is renewed too slowly";

/// Why a host is not a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// What the policy decides by.
    pub kind: ObstacleKind,
    /// A description for people.
    pub reason: String,
}

/// The kinds of requirements that a host can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObstacleKind {
    /// This host was told to hand the work over, usually by a drain.
    Drained,
    /// What the service follows is on another host.
    Following,
    /// The interface exists, but is down or has no carrier.
    NoCarrier,
    /// An operator has paused the service or moves it, which ends for all hosts at once.
    Suspended,
    /// Something else is wrong with this host.
    Unfit,
}

impl ObstacleKind {
    /// Returns how the list of services shows such a host.
    pub(super) fn state(self) -> CandidateState {
        match self {
            Self::Drained | Self::Suspended => CandidateState::Standby,
            Self::Following => CandidateState::Following,
            Self::NoCarrier | Self::Unfit => CandidateState::Unfit,
        }
    }
}

/// What a holder learns while its work runs.
#[derive(Clone, Debug)]
pub enum Observation {
    /// The interface works again.
    CarrierReturned,
    /// The lease deadline, or the time that the work needs to stop, may have changed.
    Lease(WorkKind, Validity),
    /// A better candidate, on this host if that is known, wants to take over.
    Preempted(Option<String>),
    /// A requirement is no longer met.
    Unmet(Obstacle),
}

/// The time of one holder, from the start of its work. It must observe its lease first.
#[derive(Clone, Debug)]
pub struct Tenure {
    /// True if an operator has moved the work to this host, so that nobody preempts it.
    was_moved_here: bool,
    /// `None` for work without virtual IPs.
    addresses: Option<Uptime>,
    /// When the work would begin to stop without another renewal.
    stop_at: BootInstant,
    lost_carrier: Option<LostCarrier>,
    /// When all losses of the carrier will be forgotten.
    carrier_settles_at: BootInstant,
    /// The first reason to yield.
    cause: Option<StopCause>,
    /// True if that reason is the downtime of the virtual IPs.
    pub(super) has_lost_addresses: bool,
}

#[derive(Clone, Debug)]
struct LostCarrier {
    since: BootInstant,
    yield_at: BootInstant,
    reason: String,
}

/// For how long the kernel has kept the virtual IPs. Their lifetimes follow from the lease.
#[derive(Clone, Debug)]
struct Uptime {
    expires_at: BootInstant,
    counted_until: BootInstant,
    downtime: Duration,
    /// Until this time, the holder waits for another Raft leader.
    waits_until: BootInstant,
}

impl Uptime {
    fn new(now: BootInstant) -> Self {
        Self { expires_at: now, counted_until: now, downtime: Duration::ZERO, waits_until: now }
    }

    fn count_until(&mut self, now: BootInstant) {
        let up = self.expires_at.min(now).since(self.counted_until);
        let down = now.since(self.counted_until) - up;
        let remembered = self.downtime.saturating_sub(up / UPTIME_PER_DOWNTIME);

        // Only a holder that has been healthy has a reason to blame the Raft leader.
        if remembered.is_zero() && !up.is_zero() {
            self.waits_until = now - down + LEADER_REPLACED_WITHIN;
        }

        self.downtime = remembered + down;
        self.counted_until = now;
    }

    /// Returns when the holder yields if no renewal comes, or `None` while it has the virtual IPs.
    fn yield_at(&self) -> Option<BootInstant> {
        if self.counted_until < self.expires_at {
            return None;
        }
        let limit_reached_at = self.counted_until + DOWNTIME_MAX.saturating_sub(self.downtime);
        Some(limit_reached_at.max(self.waits_until))
    }

    fn next_deadline(&self) -> BootInstant {
        self.yield_at().unwrap_or(self.expires_at)
    }
}

impl Tenure {
    pub(super) fn new(now: BootInstant, settings: &Settings, survey: Survey) -> Self {
        Self {
            was_moved_here: survey.was_moved_here,
            addresses: settings.has_addresses.then(|| Uptime::new(now)),
            stop_at: now,
            lost_carrier: None,
            carrier_settles_at: now,
            cause: None,
            has_lost_addresses: false,
        }
    }

    /// Records an observation. [`poll`](Self::poll) returns its consequence.
    pub fn observe(&mut self, now: BootInstant, observation: Observation) {
        match observation {
            Observation::CarrierReturned => {
                if let Some(LostCarrier { since, .. }) = self.lost_carrier.take() {
                    let earlier = self.carrier_settles_at.since(since);
                    self.carrier_settles_at = now + earlier + now.since(since) * CARRIER_PER_LOSS;
                }
            }
            Observation::Lease(kind, validity) => self.lease_changed(now, kind, validity),
            Observation::Preempted(_) if self.was_moved_here => {}
            Observation::Preempted(host) => {
                let host = host.as_deref().unwrap_or("another host");
                let text = format!("{host} has a higher priority");
                self.cause.get_or_insert(StopCause { text, has_failed: false });
            }
            Observation::Unmet(Obstacle { kind: ObstacleKind::NoCarrier, reason }) => {
                // A lost carrier gets as much time as a partition would. Renewals through another
                // interface do not add to that time, and recent losses are taken from it.
                let recent = self.carrier_settles_at.since(now) / CARRIER_PER_LOSS;
                let yield_at = self.stop_at.max(now + CARRIER_WAIT_MIN) - recent;
                mutant!(FlapStopsWork, let yield_at = now);
                self.lost_carrier.get_or_insert(LostCarrier { since: now, yield_at, reason });
            }
            Observation::Unmet(Obstacle { kind, reason }) => {
                let has_failed = kind.state() == CandidateState::Unfit;
                self.cause.get_or_insert(StopCause { text: reason, has_failed });
            }
        }
    }

    fn lease_changed(&mut self, now: BootInstant, kind: WorkKind, validity: Validity) {
        self.stop_at = validity.terminate_at(kind);
        let Some(addresses) = &mut self.addresses else { return };

        // A virtual IP begins to stop when it gets its last lifetime.
        let last_renewal = Renewal::last_at(validity.until);
        self.stop_at = self.stop_at.min(last_renewal);

        addresses.count_until(now);
        let is_in_time = now <= last_renewal;
        mutant!(ExpiredAddressIgnored, let is_in_time = true);
        if is_in_time {
            addresses.expires_at = last_renewal + LIFETIME_MIN;
        }
    }

    /// Returns why the holder must yield, once it must.
    pub fn poll(&mut self, now: BootInstant) -> Option<&StopCause> {
        if self.cause.is_none()
            && self.lost_carrier.as_ref().is_some_and(|lost| now >= lost.yield_at)
        {
            self.cause = self.carrier_failure();
        }

        if let Some(addresses) = &mut self.addresses {
            addresses.count_until(now);
            if self.cause.is_none() && addresses.yield_at().is_some_and(|at| now >= at) {
                self.cause = Some(StopCause { text: ADDRESS_EXPIRED.into(), has_failed: true });
                self.has_lost_addresses = true;
            }
        }
        self.cause.as_ref()
    }

    /// Returns when to call [`poll`](Self::poll) again if nothing is observed first.
    pub fn next_deadline(&self) -> Option<BootInstant> {
        if self.cause.is_some() {
            return None;
        }
        let carrier = self.lost_carrier.as_ref().map(|lost| lost.yield_at);
        carrier.into_iter().chain(self.addresses.as_ref().map(Uptime::next_deadline)).min()
    }

    /// Returns why clients cannot reach the work, which is then not listed as running.
    pub fn impairment(&self, now: BootInstant) -> Option<&str> {
        if let Some(LostCarrier { reason, .. }) = &self.lost_carrier {
            return Some(reason);
        }
        (now >= self.addresses.as_ref()?.expires_at).then_some(ADDRESS_EXPIRED)
    }

    pub(super) fn cause(&self) -> Option<StopCause> {
        self.cause.clone()
    }

    /// Describes the interface, if the holder is waiting for its carrier.
    pub(super) fn carrier_failure(&self) -> Option<StopCause> {
        let LostCarrier { reason, .. } = self.lost_carrier.as_ref()?;
        Some(StopCause { text: reason.clone(), has_failed: true })
    }
}
