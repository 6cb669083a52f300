//! [`Dialer`]: dials all possible addresses of a peer, while there is no link with it.
//!
//! Each address has its own attempts and pauses. So a name server that hangs, a black hole or a
//! stranger at one address delays no other address.
//!
//! When a partition ends, hundreds of links are dialed together, and each should cost only one
//! handshake. So addresses that lead to the same IP address and port wait for each other, and one
//! node lets the other go first ([`Turn`]), unless both are voters.

use std::collections::BTreeMap;
use std::io::ErrorKind::ConnectionRefused;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quorumd_base::{Rng, lock};
use quorumd_engine::wire::HelloRefusal;
use quorumd_support::os::Backoff;
use tokio::sync::{OwnedMutexGuard, watch};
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
/// The longest time that the second node leaves to the first one, which dials once a second.
const HEAD_START: Duration = Duration::from_secs(4);

/// Which of the two nodes should make the next link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// This node dials without regard to the peer.
    First,
    /// The peer dials, as it has done for the link that the network has ended. This node only tests
    /// the path now and then. Once that works, it dials too, unless the peer does so soon.
    Second,
}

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
    turn: Turn,
    attempts: JoinSet<(Route, Outcome)>,
    handshakes: Handshakes,
    /// Held from when a connection is returned until its hello has failed.
    in_hello: Option<OwnedMutexGuard<()>>,
    ips_changed: watch::Receiver<()>,
}

/// How an attempt has ended.
enum Outcome {
    Opened(Box<OpenedConnection>, OwnedMutexGuard<()>),
    /// The peer's host has responded while it was the peer's turn.
    PathWorks,
    /// No TCP connection was made in time.
    Silent,
    Failed(PeerError),
}

/// Allows one handshake at a time with each IP address and port. Clones share the locks.
#[derive(Clone, Default)]
struct Handshakes(Arc<Mutex<BTreeMap<SocketAddr, Weak<tokio::sync::Mutex<()>>>>>);

impl Handshakes {
    async fn lock(&self, address: SocketAddr) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut mutexes = lock(&self.0);
            mutexes.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = mutexes.get(&address).and_then(Weak::upgrade).unwrap_or_default();
            mutexes.insert(address, Arc::downgrade(&mutex));
            mutex
        };
        mutex.lock_owned().await
    }
}

/// The state of one address.
struct Schedule {
    /// The time of the next attempt. `None` during an attempt.
    due: Option<Instant>,
    /// True if the last attempt has waited in vain for a TCP connection.
    was_silent: bool,
    pauses: Backoff,
    /// Why the last hello failed, unless a later attempt has failed earlier.
    hello_error: Option<PeerError>,
}

impl<'a> Dialer<'a> {
    /// The first attempt waits for `delay`.
    pub(super) fn new(
        shared: &'a LinkContext,
        peer: &'a Peer,
        delay: Duration,
        turn: Turn,
        rng: Rng,
    ) -> Self {
        Self {
            shared,
            peer,
            rng,
            begins: Instant::now() + delay,
            schedules: BTreeMap::new(),
            turn,
            attempts: JoinSet::new(),
            handshakes: Handshakes::default(),
            in_hello: None,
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
                    match ended.expect("an attempt neither panics nor is aborted") {
                        (route, Outcome::Opened(opened, guard)) => {
                            self.in_hello = Some(guard);
                            return (route, Ok(*opened));
                        }
                        (_, Outcome::PathWorks) => self.begin_after_head_start(),
                        (route, Outcome::Silent) => {
                            if let Some(schedule) = self.schedules.get_mut(&route.address) {
                                schedule.was_silent = true;
                            }
                            return (route, Err(PeerError::TimedOut));
                        }
                        (route, Outcome::Failed(error)) => return (route, Err(error)),
                    }
                }
                _ = self.ips_changed.changed() => {}
                () = sleep_until(due.unwrap_or(self.begins)), if due.is_some() => {}
            }
        }
    }

    fn begin_after_head_start(&mut self) {
        self.turn = Turn::First;
        self.begins = Instant::now() + upper_half(&mut self.rng, HEAD_START);
        self.schedules.clear();
        self.attempts = JoinSet::new();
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
            let new =
                Schedule { due: Some(first), was_silent: false, pauses: PAUSES, hello_error: None };
            let schedule = self.schedules.entry(route.address.clone()).or_insert(new);
            if schedule.due.take_if(|due| *due <= now).is_some() {
                schedule.was_silent = false;
                match self.turn {
                    Turn::First => self.start_dial(route),
                    Turn::Second => self.start_test(route),
                }
            }
        }
    }

    fn start_dial(&mut self, route: Route) {
        let connecting = hello::connect(self.shared, self.peer, &route);
        let opener = hello::opener(self.shared, self.peer, route.clone());
        let (handshakes, literal) = (self.handshakes.clone(), route.address.parse());
        let opening = async move {
            // This saves even the TCP connection, if a name has led there first.
            if let Ok(address) = literal {
                drop(handshakes.lock(address).await);
            }
            let socket = match connecting.await {
                Err(PeerError::TimedOut) => return Ok(Outcome::Silent),
                socket => socket?,
            };
            let guard = handshakes.lock(socket.peer_addr()?).await;
            Ok(Outcome::Opened(Box::new(opener.open(socket).await?), guard))
        };
        self.attempts.spawn(async { (route, opening.await.unwrap_or_else(Outcome::Failed)) });
    }

    fn start_test(&mut self, route: Route) {
        let connecting = hello::connect(self.shared, self.peer, &route);
        self.attempts.spawn(async {
            (route, connecting.await.map_or_else(Outcome::Failed, |_| Outcome::PathWorks))
        });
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
        // The path works, but no daemon is there that could dial.
        if route.origin == Origin::Recorded && error == PeerError::Unreachable(ConnectionRefused) {
            self.turn = Turn::First;
        }
        self.schedule_again(route, None);
        let at_hint = self.schedules.values().find_map(|schedule| schedule.hello_error);
        (route.origin == Origin::Recorded).then_some(at_hint.unwrap_or(error))
    }

    /// Like [`dial_failed`](Self::dial_failed), after a node has proved the peer's name.
    pub(super) fn hello_failed(&mut self, route: &Route, error: PeerError) -> Option<PeerError> {
        self.in_hello = None;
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
            let now = Instant::now();
            schedule.due = Some(match self.turn {
                // The timeout was the pause. So a silent path gets a packet every second.
                Turn::First if schedule.was_silent => now,
                Turn::First => now + upper_half(&mut self.rng, schedule.pauses.pause()),
                Turn::Second => now + upper_half(&mut self.rng, HEAD_START),
            });
            schedule.hello_error = hello_error;
        }
    }
}
