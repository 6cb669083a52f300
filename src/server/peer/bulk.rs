//! The second connection to a peer, which carries the parts of snapshots.
//!
//! A large snapshot must not delay other messages, so it has a connection of its own, which is
//! dialed for the first part. It exists only beside a link, which has already proved that both
//! nodes are members. Its start and end are not reported: the sender of a snapshot waits for
//! acknowledgements, and sends again if none arrive.

use std::convert::Infallible;
use std::time::Duration;

use quorumd_base::{Rng, log};
use quorumd_engine::wire::{LinkClass, PeerMessage, SnapshotMessage};
use tokio::time::{sleep, timeout};

use super::hello::{self, Accepted, HANDSHAKE_TIMEOUT};
use super::links::{LinkContext, Peer};
use super::renewal::{SilenceDials, open_after_stall};
use super::transport::outbox::Outbox;
use super::transport::replacement::StallSeries;
use super::transport::silence::Pace;
use super::{PeerError, link};

/// Wait after the connection failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Returns true if the message is sent on the second connection.
pub(super) fn is_bulk(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Snapshot(SnapshotMessage::Chunk(_)))
}

/// Sends queued messages on a connection of their own. The link drops this future when it ends.
pub(super) async fn send(shared: &LinkContext, peer: &Peer, rng: Rng) -> Infallible {
    let mut dials = SilenceDials::new(shared, peer, rng);
    let mut stalls = StallSeries::new();
    loop {
        peer.bulk.filled().await;
        if let Err(error) = dial_and_send(shared, peer, &mut stalls, &mut dials).await {
            link::record_failure(shared, peer, error);
        }
        peer.bulk.clear();
        sleep(RETRY_AFTER).await;
    }
}

async fn dial_and_send(
    shared: &LinkContext,
    peer: &Peer,
    stalls: &mut StallSeries,
    dials: &mut SilenceDials<'_>,
) -> Result<(), PeerError> {
    let mut opened = hello::open_connection(shared, peer, peer.ip(), None).await?;
    loop {
        let hello = hello::exchange_hello(shared, peer, opened, LinkClass::Bulk);
        let mut dialed =
            timeout(HANDSHAKE_TIMEOUT, hello).await.map_err(|_| PeerError::TimedOut)??;
        log::debug!(peer = %peer.name, node = %peer.node, "connected to peer for snapshots");
        let monitor = dialed.connection.monitor();
        let carrying = dialed.connection.carry(&peer.bulk, shared, || Pace::OF_SNAPSHOTS);
        opened = tokio::select! {
            ended = carrying => return ended,
            replacement = open_after_stall(shared, peer, &monitor, stalls) => replacement,
            replacement = dials.open_connection(&monitor) => replacement,
        };
        dials.replaced(&monitor);
    }
}

/// Receives on a connection that the peer has dialed for snapshots. Ends it with the link, and when
/// the certificate must be checked again. The peer then dials again.
pub(super) async fn receive(shared: &LinkContext, peer: &Peer, accepted: Accepted) {
    let Accepted { mut connection, mut verified, .. } = accepted;
    let link_ended = peer.link_ended.notified();
    if !peer.is_linked() {
        return;
    }
    // Nothing is sent but the response to the hello, and receipts.
    let empty = Outbox::new(0);
    tokio::select! {
        // The dialer reports why the connection ended.
        _ = connection.carry(&empty, shared, || Pace::OF_SNAPSHOTS) => {}
        () = link_ended => {}
        () = verified.tls.changed() => {}
        () = sleep(shared.options.connection_age_max) => {}
    }
}
