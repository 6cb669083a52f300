//! [`Originals`]: keeps a daemon on a copy of a volume from dialing the cluster that it came from.
//!
//! A copy remembers the IP addresses of the real members. Whenever one of them restarted, it would
//! take the copy for a peer that has moved. So a node that starts at a new IP address *suspects*
//! the addresses from its past, and sends no hello there before a search (`node/original.rs`). If
//! the search shows that the node is a copy, those addresses are *known* to be the originals'.
//!
//! A member that dials the copy belongs to its cluster after all, and is no longer avoided.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};

use super::links::lock;
use super::{PeerError, PeerFault, socket};

/// All dials within this time after a search rely on its result.
const SEARCH_VALID_FOR: Duration = Duration::from_millis(500);

/// Names of members, each with an IP address.
pub(crate) type Locations = BTreeSet<(String, IpAddr)>;

/// The members that this node must not dial, or only after a search.
#[derive(Debug, Default)]
pub(crate) struct Originals {
    suspected: Mutex<Locations>,
    known: watch::Sender<Locations>,
    last_search: watch::Sender<Option<Instant>>,
    /// Holds a permit if a dial waits for [`search_ended`](Self::search_ended).
    pub(crate) search_due: Notify,
    /// Holds a permit if a dial was given up, because it led to an original.
    pub(crate) avoided: Notify,
}

impl Originals {
    /// Sets what the data directory says. Must precede the first dial.
    pub(crate) fn restore(&self, suspected: Locations, known: Locations) {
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
        let location = (name.to_owned(), ip);
        lock(&self.suspected).remove(&location);
        self.known.send_if_modified(|known| known.remove(&location));
    }

    /// Connects to the member `name` at `address`, unless an original is there.
    pub(crate) async fn connect(&self, name: &str, address: &str) -> Result<TcpStream, PeerError> {
        let literal = address.parse().ok().map(|it: SocketAddr| it.ip());
        literal.map_or(Ok(()), |ip| self.check(name, ip))?;
        let socket = socket::connect(address).await?;

        // A host name is resolved now, so it is no address from the past, and need not wait.
        if literal.is_some_and(|ip| lock(&self.suspected).contains(&(name.to_owned(), ip))) {
            self.until_searched().await;
        }
        self.check(name, socket.peer_addr()?.ip().to_canonical())?;
        Ok(socket)
    }

    /// Fails if the original of the member `name` is known to be at `ip`.
    pub(crate) fn check(&self, name: &str, ip: IpAddr) -> Result<(), PeerError> {
        if self.known.borrow().contains(&(name.to_owned(), ip)) {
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
