//! Accepts connections, limits how many are in their handshake, and logs those that are refused.
//!
//! `hello.rs` checks who the peer is. `link.rs` uses the accepted connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use quorumd_base::limits::{HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX};
use quorumd_base::log;
use quorumd_support::accept::next_connection;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::hello::{self, HANDSHAKE_TIMEOUT, Received, Rejected};
use super::links::{LinkContext, lock};
use super::{PeerError, PeerFault, bulk, join};

/// Accepts connections until it is aborted. Owns the tasks of all connections, which end with it.
pub(super) async fn run(shared: Arc<LinkContext>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    loop {
        // While all slots are in use, no connection is accepted. New connections wait in the
        // kernel's backlog, at most for the duration of one handshake.
        let permit = Arc::clone(&handshakes)
            .acquire_owned()
            .await
            .expect("the semaphore is local and never closed");

        let warn = |error: &io::Error| {
            let reason = PeerError::Unreachable(error.kind());
            if shared.refusals.record(reason, "accept", Instant::now()) {
                log::warn!(%error, "cannot accept connections; raise LimitNOFILE");
            }
        };
        let (socket, from) = next_connection(|| listener.accept(), warn).await;

        // A `JoinSet` keeps finished tasks until they are joined.
        while connections.try_join_next().is_some() {}

        let from = canonical(from);
        match ConnectionSlot::take(&shared, from.ip(), permit) {
            Some(slot) => drop(connections.spawn(serve(Arc::clone(&shared), socket, from, slot))),
            None => refuse(&shared, from, PeerFault::TooManyConnections),
        }
    }
}

/// Returns the address without the IPv4 mapping of a dual-stack socket, so that each host has one
/// address.
fn canonical(from: SocketAddr) -> SocketAddr {
    SocketAddr::new(from.ip().to_canonical(), from.port())
}

/// Serves one connection from its first byte to its end.
async fn serve(
    shared: Arc<LinkContext>,
    socket: TcpStream,
    from: SocketAddr,
    place: ConnectionSlot,
) {
    let received = timeout(HANDSHAKE_TIMEOUT, hello::receive(&shared, socket, from.ip())).await;
    drop(place);

    match received {
        Ok(Ok(Some(Received::Bulk { node, name, accepted }))) => {
            if let Some(peer) = shared.peer(node, &name) {
                bulk::receive(&shared, &peer, accepted).await;
            }
        }
        Ok(Ok(Some(Received::Link { node, name, accepted }))) => {
            shared.accept(node, name, accepted);
        }
        Ok(Ok(Some(Received::Request(received_request)))) => {
            if let Err(error) = join::respond(&shared, *received_request).await {
                reject(&shared, from, &Rejected::from(error));
            }
        }
        Ok(Ok(None)) => {}
        Ok(Err(rejected)) => reject(&shared, from, &rejected),
        Err(_) => reject(&shared, from, &Rejected::from(PeerError::TimedOut)),
    }
}

/// Reports why a connection did not become a link.
fn reject(shared: &LinkContext, from: SocketAddr, rejected: &Rejected) {
    let error = rejected.error;
    // Port scans and health checks close without sending anything. They are not worth a warning.
    if matches!(error, PeerError::Closed | PeerError::Unreachable(_)) {
        log::debug!(%from, reason = %error, "a connection ended before it became a link");
        return;
    }
    if !shared.refusals.record(error, &from.ip().to_string(), Instant::now()) {
        return;
    }
    let certificate = rejected.identity.as_ref().map(ToString::to_string).unwrap_or_default();
    if error.is_ordinary() {
        log::info!(%from, certificate, reason = %error, "no link with a connecting peer");
    } else {
        log::warn!(%from, certificate, reason = %error, "refused a connection");
    }
}

fn refuse(shared: &LinkContext, from: SocketAddr, fault: PeerFault) {
    reject(shared, from, &Rejected::from(PeerError::from(fault)));
}

/// The slot of one unfinished handshake. Dropping it frees the slot.
struct ConnectionSlot {
    shared: Arc<LinkContext>,
    address: IpAddr,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlot {
    /// Returns `None` if the address has too many unfinished handshakes.
    fn take(
        shared: &Arc<LinkContext>,
        address: IpAddr,
        permit: OwnedSemaphorePermit,
    ) -> Option<Self> {
        let mut handshakes = lock(&shared.handshakes);
        let count = handshakes.iter().filter(|other| **other == address).count();
        if count >= HANDSHAKES_PER_ADDRESS_MAX {
            return None;
        }
        handshakes.push(address);
        Some(Self { shared: Arc::clone(shared), address, _permit: permit })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut handshakes = lock(&self.shared.handshakes);
        if let Some(position) = handshakes.iter().position(|other| *other == self.address) {
            handshakes.swap_remove(position);
        }
    }
}
