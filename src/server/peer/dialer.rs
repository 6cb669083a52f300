//! [`Dialer`]: dials all possible addresses of a peer, while there is no link with it.
//!
//! Each address has its own attempts and pauses. So a name server that hangs, a black hole or a
//! stranger at one address delays no other address.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumd_base::Rng;
use quorumd_engine::wire::HelloRefusal;
use quorumd_support::os::Backoff;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::hello::{self, OpenedConnection};
use super::links::{LinkContext, Peer};
use super::transport::jitter::upper_half;
use super::transport::socket::NEXT_ADDRESS_AFTER;
use super::{PeerError, Search};

/// The longest waits between failed attempts to dial.
pub(super) const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How long hints wait after the peer has called this node rolled back. Longer than any pause.
const AFTER_ROLLBACK: Duration = Duration::from_secs(2);

/// An address to dial.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) address: String,
    pub(super) origin: Origin,
}

/// Why an address is dialed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The membership has it.
    Recorded,
    /// A member or a file has stated it.
    Stated,
    /// The peer was seen at this IP address, which may belong to another cluster by now.
    Seen,
}

impl Origin {
    /// Returns true if a refusal from such an address says something about this node.
    pub(super) fn believes(self, refusal: HelloRefusal) -> bool {
        use HelloRefusal::{NotReady, Removed, RolledBack};

        // A node sends `Removed` and `RolledBack` only after it has found the identity of its own
        // cluster in the hello. `NotReady` only makes this node check whether it is a copy.
        self != Self::Seen || matches!(refusal, NotReady | Removed | RolledBack)
    }
}

/// The attempts to reach one peer. Dropping it ends them.
pub(super) struct Dialer<'a> {
    shared: &'a LinkContext,
    peer: &'a Peer,
    rng: Rng,
    begins: Instant,
    schedules: BTreeMap<String, Schedule>,
    attempts: JoinSet<(Route, Result<OpenedConnection, PeerError>)>,
    ips_changed: watch::Receiver<()>,
}

/// The state of one address.
struct Schedule {
    /// The time of the next attempt. `None` during an attempt.
    due: Option<Instant>,
    pauses: Backoff,
    /// Why the last hello failed, unless a later attempt has failed earlier.
    hello_error: Option<PeerError>,
}

impl<'a> Dialer<'a> {
    /// The first attempt waits for `delay`.
    pub(super) fn new(shared: &'a LinkContext, peer: &'a Peer, delay: Duration, rng: Rng) -> Self {
        Self {
            shared,
            peer,
            rng,
            begins: Instant::now() + delay,
            schedules: BTreeMap::new(),
            attempts: JoinSet::new(),
            ips_changed: shared.options.hints.ips.subscribe(),
        }
    }

    /// Returns the result of the next attempt that ends. Its address is dialed again only after
    /// [`dial_failed`](Self::dial_failed) or [`hello_failed`](Self::hello_failed). Cancel-safe.
    pub(super) async fn next(&mut self) -> (Route, Result<OpenedConnection, PeerError>) {
        loop {
            self.start_attempts();
            let due = self.schedules.values().filter_map(|schedule| schedule.due).min();
            tokio::select! {
                biased;
                Some(ended) = self.attempts.join_next() => {
                    return ended.expect("an attempt neither panics nor is aborted");
                }
                _ = self.ips_changed.changed() => {}
                () = sleep_until(due.unwrap_or(self.begins)), if due.is_some() => {}
            }
        }
    }

    fn start_attempts(&mut self) {
        let routes = self.routes();
        let is_wanted = |address: &String| routes.iter().any(|route| route.address == *address);
        self.schedules.retain(|address, schedule| schedule.due.is_none() || is_wanted(address));

        let now = Instant::now();
        for route in routes {
            // As a rule the recorded address is right, and one handshake is enough.
            let first = match route.origin {
                Origin::Recorded => self.begins,
                Origin::Stated | Origin::Seen => self.begins + NEXT_ADDRESS_AFTER,
            };
            let new = Schedule { due: Some(first), pauses: PAUSES, hello_error: None };
            let schedule = self.schedules.entry(route.address.clone()).or_insert(new);
            if schedule.due.take_if(|due| *due <= now).is_some() {
                let opening = hello::open_at(self.shared, self.peer, route.clone(), None);
                self.attempts.spawn(async move { (route, opening.await) });
            }
        }
    }

    /// Returns the addresses of the peer. If one is repeated, its first origin counts.
    fn routes(&self) -> Vec<Route> {
        let Peer { node, name, .. } = self.peer;
        let hints = &self.shared.options.hints;
        let Some(recorded) = self.peer.address() else { return Vec::new() };

        let stated = hints.candidates(*node, name, recorded.clone(), Search::Everywhere);
        let seen = hints.ips.addresses(name, &hints.announced(*node).unwrap_or(recorded.clone()));

        let mut routes = vec![Route { address: recorded, origin: Origin::Recorded }];
        for (addresses, origin) in [(stated, Origin::Stated), (seen, Origin::Seen)] {
            routes.extend(addresses.into_iter().map(|address| Route { address, origin }));
        }
        routes
    }

    /// Notes that the peer's name was not found at an address. Returns the reason to report for the
    /// missing link, unless the address is only a hint.
    pub(super) fn dial_failed(&mut self, route: &Route, error: PeerError) -> Option<PeerError> {
        self.schedule_again(route, None);
        let at_hint = self.schedules.values().find_map(|schedule| schedule.hello_error);
        (route.origin == Origin::Recorded).then_some(at_hint.unwrap_or(error))
    }

    /// Like [`dial_failed`](Self::dial_failed), after a node has proved the peer's name.
    pub(super) fn hello_failed(&mut self, route: &Route, error: PeerError) -> Option<PeerError> {
        let is_telling = match error {
            PeerError::Refused(refusal) => route.origin.believes(refusal),
            _ => route.origin != Origin::Seen,
        };
        let is_recorded = route.origin == Origin::Recorded;

        // Another address could only lead to a copy of the peer that knows less.
        if is_recorded && error == PeerError::Refused(HelloRefusal::RolledBack) {
            self.begins = Instant::now() + AFTER_ROLLBACK;
            self.schedules.retain(|address, _| *address == route.address);
            self.attempts = JoinSet::new();
        }
        self.schedule_again(route, is_telling.then_some(error));
        is_recorded.then_some(error)
    }

    fn schedule_again(&mut self, route: &Route, hello_error: Option<PeerError>) {
        if let Some(schedule) = self.schedules.get_mut(&route.address) {
            let pause = upper_half(&mut self.rng, schedule.pauses.pause());
            schedule.due = Some(Instant::now() + pause);
            schedule.hello_error = hello_error;
        }
    }
}
