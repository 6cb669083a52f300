//! [`Originals`]: keeps a daemon on a copy of a volume from dialing the cluster that it came from.
//!
//! A copy remembers the IP addresses of the real members. Whenever one of them restarted, it would
//! take the copy for a peer that has moved. So a node that starts at a new IP address *suspects*
//! the addresses from its past, and sends no hello there before a search (`node/original.rs`). If
//! the search shows that the node is a copy, those addresses are *known* to be the originals'.
//!
//! A member that dials the copy belongs to its cluster after all, and is no longer avoided.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorumd_base::lock;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use super::transport::socket;
use super::{PeerError, PeerFault};

/// All dials within this time after a search rely on its result.
const SEARCH_VALID_FOR: Duration = Duration::from_millis(500);

/// Names of members, each with an IP address.
pub(crate) type Locations = BTreeSet<(String, IpAddr)>;

/// The members that this node must not dial, or only after a search.
#[derive(Debug, Default)]
pub(crate) struct Originals {
    suspected: Mutex<Locations>,
    known: watch::Sender<Locations>,
    /// The learners at the start, each with the IP address at which this node has last met it. A
    /// drill has its own DNS names only for the voters, so a learner's name is no safer than an IP.
    learners: Mutex<BTreeMap<String, Option<IpAddr>>>,
    last_search: watch::Sender<Option<Instant>>,
    /// Holds a permit if a dial waits for [`search_ended`](Self::search_ended).
    pub(crate) search_due: Notify,
    /// Holds a permit if a dial was given up, because it led to an original.
    pub(crate) avoided: Notify,
}

impl Originals {
    /// Sets what the data directory says. Must precede the first dial.
    pub(crate) fn restore(&self, suspected: Locations, known: Locations, learners: Vec<String>) {
        *lock(&self.learners) = learners.into_iter().map(|name| (name, None)).collect();
        *lock(&self.suspected) = suspected;
        self.known.send_replace(known);
    }

    pub(crate) fn suspected(&self) -> Locations {
        lock(&self.suspected).clone()
    }

    /// Returns the known originals, and follows their changes.
    pub(crate) fn known(&self) -> watch::Receiver<Locations> {
        self.known.subscribe()
    }

    /// Notes that this node is a copy. Returns false if that was known.
    pub(crate) fn confirm(&self) -> bool {
        let mut suspected = lock(&self.suspected);
        let is_news = !suspected.is_empty();
        self.known.send_modify(|known| known.append(&mut suspected));
        is_news
    }

    /// Lets the waiting dials go on.
    pub(crate) fn search_ended(&self) {
        self.last_search.send_replace(Some(Instant::now()));
    }

    /// Notes that the member at `ip` has dialed this node, or has a link with it.
    pub(super) fn met(&self, name: &str, ip: IpAddr) {
        if let Some(met_at) = lock(&self.learners).get_mut(name) {
            *met_at = Some(ip);
        }
        let location = (name.to_owned(), ip);
        lock(&self.suspected).remove(&location);
        self.known.send_if_modified(|known| known.remove(&location));
    }

    /// Connects to the member `name` at `address`, unless an original is there.
    pub(crate) async fn connect(&self, name: &str, address: &str) -> Result<TcpStream, PeerError> {
        let literal = address.parse().ok().map(|it: SocketAddr| it.ip());
        literal.map_or(Ok(()), |ip| self.check(name, ip))?;
        let socket = socket::connect(address).await?;
        let ip = socket.peer_addr()?.ip().to_canonical();

        // Where a voter's name leads now is no address from the past, so that need not wait.
        let may_be_past = literal.is_some() || lock(&self.learners).contains_key(name);
        if may_be_past && self.is_among(&lock(&self.suspected), name, ip) {
            self.until_searched().await;
        }
        self.check(name, ip)?;
        Ok(socket)
    }

    /// A learner counts wherever it has moved, unless this node has met it there.
    fn is_among(&self, locations: &Locations, name: &str, ip: IpAddr) -> bool {
        let is_unmet_learner = lock(&self.learners).get(name).is_some_and(|at| *at != Some(ip));
        locations.iter().any(|(other, at)| other == name && (*at == ip || is_unmet_learner))
    }

    fn check(&self, name: &str, ip: IpAddr) -> Result<(), PeerError> {
        if self.is_among(&self.known.borrow(), name, ip) {
            self.avoided.notify_one();
            return Err(PeerFault::Original.into());
        }
        Ok(())
    }

    async fn until_searched(&self) {
        let mut last_search = self.last_search.subscribe();
        if last_search.borrow_and_update().is_none_or(|at| at.elapsed() > SEARCH_VALID_FOR) {
            self.search_due.notify_one();
            // The sender is a field of `self`.
            let _ = last_search.changed().await;
        }
    }
}
