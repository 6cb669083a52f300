//! Keeps the link with one peer: dials it, accepts its connections, and replaces the connection
//! when it has stalled, is silent or is too old.
//!
//! `hello.rs` checks who the peer is. `connection.rs` carries the frames.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumd_base::{Rng, lock, log};
use quorumd_engine::wire::{HelloRefusal, LinkClass};
use quorumd_support::when_woken::when_woken;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::dialer::{Dialer, Origin, PAUSES, Turn};
use super::hello::{self, Accepted, End, HANDSHAKE_TIMEOUT, OpenedConnection};
use super::incumbent::SILENT_FOR_MAX;
use super::links::{FLUSH_TIMEOUT, LinkContext, Peer};
use super::renewal::{Renewal, SilenceDials, open_after_stall, until_hello_is_overtaken};
use super::transport::jitter::upper_half;
use super::transport::replacement::{GiveUp, StallSeries};
use super::{Inbound, LinkChange, PeerError, PeerFault, bulk};

/// A link that lasted this long counts as healthy. After it ends, the peer is dialed again without
/// waiting.
const HEALTHY_AFTER: Duration = Duration::from_secs(1);
/// Timeout of the wait for the other connection, if both nodes have dialed at the same time.
const CROSSING_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for writing and reading the rest on a connection that was replaced.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a link with `peer` until its outbox is closed. `accepted` receives the connections that
/// the peer has dialed. The first attempt to dial waits for `delay`.
pub(super) async fn run(
    shared: Arc<LinkContext>,
    peer: Arc<Peer>,
    mut accepted: mpsc::Receiver<Accepted>,
    mut delay: Duration,
) {
    let mut rng = Rng::new(shared.options.seed ^ peer.node.get());
    let mut pauses = PAUSES;
    let mut stalls = StallSeries::new();
    // True if a link has ended since the peer was last reported as down.
    let mut lost = false;
    let mut turn = Turn::First;
    let mut successor: Option<Accepted> = None;

    while !shared.forget_unneeded(&peer, &accepted) {
        if successor.is_none() {
            let dialer = Dialer::new(&shared, &peer, delay, turn, rng.fork());
            successor = connect(&shared, &peer, dialer, &mut accepted, &mut lost).await;
        }
        let Some(first) = successor.take() else { return };

        let since = Instant::now();
        peer.linked(since);
        set_remote(&shared, &peer, &first);
        shared.peer_auth.link_changed(&peer.name, LinkChange::Began);
        log::info!(peer = %peer.name, node = %peer.node, "connected to peer");
        report_up(&shared, &peer).await;
        let ended = carry_frames(&shared, &peer, first, &mut accepted, &mut stalls, &mut rng).await;
        peer.unlinked();

        if since.elapsed() >= HEALTHY_AFTER {
            (delay, pauses) = (Duration::ZERO, PAUSES);
            shared.refusals.forget(&peer.name);
        } else {
            delay = upper_half(&mut rng, pauses.pause());
        }
        let (error, dialed_by) = match ended {
            Ended::Closed => return,
            Ended::Lost { error, dialed_by } => (error, dialed_by),
            Ended::TakenOver(next) => {
                log::info!(peer = %peer.name, "a silent peer has started again at its address");
                successor = Some(*next);
                continue;
            }
        };
        // A process that exits closes its connections, so these errors come from the network.
        let may_be_partition = matches!(error, PeerError::TimedOut | PeerError::Unreachable(_));
        let can_wait = dialed_by == End::Peer && !lock(&shared.fellow_voters).contains(&peer.node);
        turn = if may_be_partition && can_wait { Turn::Second } else { Turn::First };
        lost = true;
        record_failure(&shared, &peer, error);
    }
}

/// Returns the first connection that either node has dialed, or `None` if the outbox is closed.
async fn connect(
    shared: &LinkContext,
    peer: &Peer,
    mut dialer: Dialer<'_>,
    accepted: &mut mpsc::Receiver<Accepted>,
    lost: &mut bool,
) -> Option<Accepted> {
    loop {
        let (route, opened) = tokio::select! {
            biased;
            () = peer.outbox.closed() => return None,
            Some(newest) = accepted.recv() => return Some(newest),
            ended = dialer.next() => ended,
        };
        let reason = match opened {
            Ok(opened) => {
                let hello = exchange_hello(shared, peer, opened, accepted);
                match timeout(HANDSHAKE_TIMEOUT, hello).await.unwrap_or(Err(PeerError::TimedOut)) {
                    Ok(first) => return Some(first),
                    Err(error) => dialer.hello_failed(&route, error),
                }
            }
            Err(error) => dialer.dial_failed(&route, error),
        };

        // An election may wait for the report that the peer is down, so no hint is waited for.
        if route.origin == Origin::Recorded && std::mem::take(lost) {
            log::info!(peer = %peer.name, node = %peer.node, "a peer is down");
            let down = Inbound::Down { peer: peer.node, name: peer.name.clone() };
            // A closed channel means that the node has stopped, and shutdown follows.
            let _ = shared.inbound.send(down).await;
        }
        if let Some(reason) = reason {
            record_failure(shared, peer, reason);
        }
    }
}

fn set_remote(shared: &LinkContext, peer: &Peer, accepted: &Accepted) {
    peer.set_incumbent(accepted);
    shared.options.hints.ips.set_linked(&peer.name, accepted.remote.ip);
    shared.options.hints.originals.met(&peer.name, accepted.remote.ip);
}

/// Exchanges the hello on a connection that this node has dialed.
///
/// Both nodes may do this at the same time. Then the connection that the node with the smaller id
/// has dialed is used: this node closes the other one, and the peer, which waits here, finds the
/// first one in `accepted`.
///
/// The caller sends and receives nothing else meanwhile. So no acknowledgement overtakes the hello
/// or its response, which would make a node look rolled back.
async fn exchange_hello(
    shared: &LinkContext,
    peer: &Peer,
    opened: OpenedConnection,
    accepted: &mut mpsc::Receiver<Accepted>,
) -> Result<Accepted, PeerError> {
    let is_smaller = shared.peer_auth.profile().node < peer.node;
    let response = hello::exchange_hello(shared, peer, opened, LinkClass::Consensus);
    tokio::pin!(response);
    loop {
        tokio::select! {
            response = &mut response => match response {
                Err(PeerError::Closed) if !is_smaller => break,
                response => return response,
            },
            Some(crossing) = accepted.recv(), if is_smaller => drop(crossing),
        }
    }
    timeout(CROSSING_TIMEOUT, accepted.recv()).await.ok().flatten().ok_or(PeerError::Closed)
}

/// How a link has ended.
enum Ended {
    /// The outbox was closed.
    Closed,
    Lost {
        error: PeerError,
        /// Who had dialed its last connection.
        dialed_by: End,
    },
    /// Another boot has the link from now on, and must get none of the queued messages.
    TakenOver(Box<Accepted>),
}

/// Sends and receives on `newest`, and on each connection that replaces it.
async fn carry_frames(
    shared: &Arc<LinkContext>,
    peer: &Arc<Peer>,
    mut newest: Accepted,
    accepted: &mut mpsc::Receiver<Accepted>,
    stalls: &mut StallSeries,
    rng: &mut Rng,
) -> Ended {
    let sending_bulk = when_woken(bulk::send(shared, peer, rng.fork()));
    tokio::pin!(sending_bulk);
    let mut dials = SilenceDials::new(shared, peer, rng.fork());
    loop {
        let Accepted { mut connection, verified, remote, dialed_by } = newest;
        let mut renewal = Renewal::new(shared, peer, verified, rng);
        let monitor = connection.monitor();

        let next = loop {
            let replacement = async {
                tokio::select! {
                    opened = renewal.open_connection() => opened,
                    opened = open_after_stall(shared, peer, &monitor, stalls) => Ok(opened),
                    opened = dials.open_connection(&monitor) => Ok(opened),
                }
            };
            tokio::select! {
                biased;
                ended = connection.carry(&peer.outbox, shared, || shared.pace(peer.node)) => {
                    if let Err(error) = ended {
                        break Err(error);
                    }
                    // The outbox is closed. Nobody needs to know whether the peer received the
                    // last messages.
                    let _ = timeout(FLUSH_TIMEOUT, connection.finish(&shared.inbound)).await;
                    shared.peer_auth.link_changed(&peer.name, LinkChange::Ended(None));
                    return Ended::Closed;
                }
                Some(newer) = when_woken(accepted.recv()) => {
                    // Two daemons may both have been accepted while there was no link.
                    if newer.remote.boot == remote.boot {
                        break Ok(newer);
                    }
                }
                opened = when_woken(replacement) => {
                    let opened = match opened {
                        Ok(opened) => opened,
                        Err(error) => break Err(error),
                    };
                    match replace(shared, peer, &connection, opened, accepted).await {
                        Replacement::Accepted(newer) => break Ok(*newer),
                        Replacement::TooEarly(due) => {
                            dials.wait_until(due);
                            renewal.postpone();
                        }
                        Replacement::Failed(error) => renewal.failed(error),
                        Replacement::LinkLost(error) => break Err(error),
                    }
                }
                never = &mut sending_bulk => match never {},
            }
        };
        newest = match next {
            Ok(newer) if newer.remote.boot == remote.boot => newer,
            end => {
                let change = LinkChange::Ended(connection.last_worked());
                shared.peer_auth.link_changed(&peer.name, change);
                return match end {
                    Ok(successor) => Ended::TakenOver(Box::new(successor)),
                    Err(error) => Ended::Lost { error, dialed_by },
                };
            }
        };

        dials.replaced(&monitor);
        log::debug!(peer = %peer.name, "a new connection replaces the old one");
        set_remote(shared, peer, &newest);
        connection.put_back_unfinished(&peer.outbox);
        shared.spawn(finish_replaced(Arc::clone(shared), Arc::clone(peer), connection));
    }
}

/// The result of the hello on a connection that is to replace another one.
enum Replacement {
    Accepted(Box<Accepted>),
    /// Another boot has responded, which may take over the silent link at this time. That is no
    /// failure, because the member may have moved.
    TooEarly(Instant),
    /// The old connection is used again.
    Failed(PeerError),
    LinkLost(PeerError),
}

/// Exchanges the hello on `opened`, which is to replace `connection`.
///
/// A hello without an acknowledgement may still arrive after it was given up. If the old connection
/// has overtaken it by then, the peer refuses it (`hello.rs`). If the peer accepts it, the peer
/// closes the old connection, and the link is dialed again.
async fn replace(
    shared: &LinkContext,
    peer: &Peer,
    connection: &Connection,
    opened: OpenedConnection,
    accepted: &mut mpsc::Receiver<Accepted>,
) -> Replacement {
    let (old, new, is_probed) = (connection.monitor(), opened.monitor(), connection.is_probed());
    let takeover_at = old.silent_since().map(|since| since + SILENT_FOR_MAX);
    let takeover_at = takeover_at.filter(|at| Instant::now() < *at);
    let hello = exchange_hello(shared, peer, opened, accepted);
    let reason = tokio::select! {
        biased;
        response = hello => return match response {
            Ok(newer) => Replacement::Accepted(Box::new(newer)),
            Err(error @ PeerError::Refused(HelloRefusal::Removed)) => Replacement::LinkLost(error),
            Err(error) if old.is_open() => match (error, takeover_at) {
                (PeerError::Fault(PeerFault::SecondDaemon), Some(at)) => Replacement::TooEarly(at),
                _ => Replacement::Failed(error),
            },
            Err(error) => Replacement::LinkLost(error),
        },
        reason = old.until_hello_fails(&new) => reason,
        () = until_hello_is_overtaken(shared, peer), if is_probed => GiveUp::HelloLost,
        // A paused peer must not keep the link of a removed target.
        () = async {
            peer.outbox.closed().await;
            sleep(FLUSH_TIMEOUT).await;
        } => return Replacement::Failed(PeerError::Closed),
    };

    new.abandon();
    match reason {
        GiveUp::HelloLost => Replacement::Failed(PeerError::TimedOut),
        GiveUp::LinkLost => Replacement::LinkLost(PeerError::TimedOut),
    }
}

/// Writes and reads the rest of a connection that was replaced. As soon as messages may have been
/// lost, reports the link again, so that their senders repeat them.
async fn finish_replaced(shared: Arc<LinkContext>, peer: Arc<Peer>, connection: Connection) {
    let monitor = connection.monitor();
    let (is_finished, finished) = oneshot::channel();
    let finishing = async {
        let result = timeout(FINISH_TIMEOUT, connection.finish(&shared.inbound)).await;
        let is_clean = matches!(result, Ok(Ok(())));
        let change = if is_clean { LinkChange::Renewed } else { LinkChange::Interrupted };
        shared.peer_auth.link_changed(&peer.name, change);
        // The receiver is gone if the link was reported already.
        let _ = is_finished.send(is_clean);
    };
    let reporting = async {
        let may_have_lost = tokio::select! {
            is_clean = finished => is_clean != Ok(true),
            () = monitor.until_overdue() => true,
            () = monitor.until_silent() => true,
        };
        if may_have_lost {
            report_up(&shared, &peer).await;
        }
    };
    tokio::join!(finishing, reporting);
}

async fn report_up(shared: &LinkContext, peer: &Peer) {
    let up = Inbound::Up { peer: peer.node, name: peer.name.clone() };
    // A closed channel means that the node has stopped, and shutdown follows.
    let _ = shared.inbound.send(up).await;
}

/// Records a failed attempt or a lost link for the status, and logs the reason if it is new.
pub(super) fn record_failure(shared: &LinkContext, peer: &Peer, error: PeerError) {
    peer.failed(error);
    if !shared.refusals.record(error, &peer.name, Instant::now()) {
        return;
    }
    let address = peer.address();
    if error.is_ordinary() {
        log::info!(peer = %peer.name, address, reason = %error, "no link to peer; retrying");
    } else {
        log::warn!(peer = %peer.name, address, reason = %error, "no link to peer; retrying");
    }
}
