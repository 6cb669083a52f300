//! Accepts connections, and logs those that are refused.
//!
//! `handshakes.rs` limits how many are in their handshake, and `hello.rs` checks who the peer is.
//! `link.rs` uses the accepted connections.
//!
//! TCP proxies dial with large segments, which a path may drop. The first such peer makes the
//! listener limit the segments of all later connections, and must dial again. Until then there is
//! no limit, so that `quorumctl doctor` can test the path with large packets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumd_base::log;
use quorumd_support::accept::next_connection;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::handshakes::{Handshakes, Slot};
use super::hello::{self, HANDSHAKE_TIMEOUT, Received, Rejected};
use super::links::LinkContext;
use super::transport::socket::{has_large_segments, limit_segments};
use super::{PeerError, PeerFault, bulk, join};

/// For so long after the segments were limited, the backlog may have connections from before.
/// Later, large segments show that the limit has no effect on this host, and are accepted.
const LIMIT_SETTLES_IN: Duration = Duration::from_secs(1);

/// Accepts connections until it is aborted. Owns the tasks of all connections, which end with it.
pub(super) async fn run(shared: Arc<LinkContext>, listener: TcpListener) {
    let mut connections = JoinSet::new();
    let mut handshakes = Handshakes::new();
    let limit_due = Arc::new(Notify::new());
    let mut limited_at: Option<Instant> = None;
    loop {
        let warn =
            |error: &io::Error| log::warn!(%error, "cannot accept connections; raise LimitNOFILE");
        let (socket, from) = tokio::select! {
            biased;
            () = limit_due.notified(), if limited_at.is_none() => {
                if let Ok(address) = listener.local_addr() {
                    limit_segments(&listener, address.ip());
                }
                limited_at = Some(Instant::now());
                continue;
            }
            accepted = next_connection(|| listener.accept(), warn) => accepted,
        };

        // A `JoinSet` keeps finished tasks until they are joined.
        while connections.try_join_next().is_some() {}

        let from = canonical(from);
        let needs_limit = limited_at.is_none_or(|at| at.elapsed() < LIMIT_SETTLES_IN)
            && has_large_segments(&socket, from.ip());
        let limit_due = needs_limit.then(|| Arc::clone(&limit_due));
        match handshakes.admit(from.ip()).await {
            Some(slot) => {
                drop(connections.spawn(serve(Arc::clone(&shared), socket, from, slot, limit_due)))
            }
            None => refuse(&shared, from, PeerFault::TooManyConnections),
        }
    }
}

/// Returns the address without the IPv4 mapping of a dual-stack socket, so that each host has one
/// address.
fn canonical(from: SocketAddr) -> SocketAddr {
    SocketAddr::new(from.ip().to_canonical(), from.port())
}

/// Serves one connection from its first byte to its end. `limit_due` is given if its segments are
/// too large, and is notified if it comes from a peer.
async fn serve(
    shared: Arc<LinkContext>,
    socket: TcpStream,
    from: SocketAddr,
    slot: Slot,
    limit_due: Option<Arc<Notify>>,
) {
    let received = tokio::select! {
        biased;
        received = hello::receive(&shared, socket, &slot) => received,
        () = slot.evicted() => Err(PeerError::TimedOut.into()),
        () = sleep(HANDSHAKE_TIMEOUT) => Err(PeerError::TimedOut.into()),
    };
    drop(slot);

    if let (Some(limit_due), Ok(received)) = (limit_due, &received) {
        limit_due.notify_one();
        if matches!(received, Some(Received::Bulk { .. } | Received::Link { .. })) {
            log::debug!(%from, "closing a connection with large segments");
            return;
        }
    }

    match received {
        Ok(Some(Received::Bulk { node, name, accepted })) => {
            if let Some(peer) = shared.peer(node, &name) {
                bulk::receive(&shared, &peer, accepted).await;
            }
        }
        Ok(Some(Received::Link { node, name, accepted })) => {
            shared.accept(node, name, accepted);
        }
        Ok(Some(Received::Request(received_request))) => {
            if let Err(error) = join::respond(&shared, *received_request).await {
                reject(&shared, from, &Rejected::from(error));
            }
        }
        Ok(None) => {}
        Err(rejected) => reject(&shared, from, &rejected),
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
