//! [`Links`]: starts and stops the links of one node, and holds the state that their tasks share.
//!
//! The tasks themselves are in `link.rs` and `listener.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use quorumd_base::{NodeId, limits, lock};
use quorumd_engine::wire::{ForwardRefusal, PeerMessage};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::addresses::AddressHints;
use super::hello::Accepted;
use super::incumbent::{Conflict, Incumbent, SILENT_FOR_MAX};
use super::refusals::RefusalLog;
use super::transport::monitor::Monitor;
use super::transport::outbox::Outbox;
use super::transport::silence::Pace;
use super::transport::window;
use super::{JoinSender, PeerAuth, PeerError, Refusal, bulk, join, link, listener};
use crate::pki::LiveTls;

/// Timeout for writing the queued messages of a link after its outbox was closed.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between the first dials of two new targets. Hundreds of handshakes at once would all end
/// late, including the one with the leader, and most would cross with a dial of the peer.
const DIAL_GAP: Duration = Duration::from_millis(5);
/// Capacity of the channel of accepted connections to one peer's task; see `mod.rs`.
const ACCEPTED_MAX: usize = 4;
/// Maximum number of peers: as many nodes as can be members, and as many that this node does not
/// know yet.
pub(super) const PEERS_MAX: usize = 2 * limits::MEMBERS_MAX;

/// The settings of all links of a node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's name, as in the certificates.
    pub cluster_name: String,
    /// This node's name, as in its certificate.
    pub name: String,
    /// Age at which a connection is replaced by a new one. Default
    /// [`limits::PEER_CONNECTION_AGE_MAX`].
    pub connection_age_max: Duration,
    /// How long a connection may continue after its certificate is no longer trusted. Default
    /// [`limits::PEER_DISTRUSTED_AGE_MAX`].
    pub distrusted_age_max: Duration,
    /// Seed of the random waits. Must differ from node to node.
    pub seed: u64,
    /// Further addresses at which targets are dialed.
    pub hints: Arc<AddressHints>,
}

impl Options {
    /// Returns the default settings for the node `name` of `cluster_name`.
    pub fn new(cluster_name: &str, name: &str, seed: u64) -> Options {
        Options {
            cluster_name: cluster_name.to_owned(),
            name: name.to_owned(),
            connection_age_max: limits::PEER_CONNECTION_AGE_MAX.as_duration(),
            distrusted_age_max: limits::PEER_DISTRUSTED_AGE_MAX.as_duration(),
            seed,
            hints: Arc::default(),
        }
    }
}

/// A peer that this node keeps a link to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The peer's incarnation. While a member is replaced, two incarnations have the same name, and
    /// messages must reach the right one.
    pub node: NodeId,
    /// The peer's name. The peer's certificate must carry this name.
    pub name: String,
    /// The peer's address, "host:port". It is resolved at each attempt to dial.
    pub address: String,
}

/// An event that links report to the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inbound {
    /// The link with a peer has ended, and dialing the peer failed: its process or host is down, or
    /// refuses this node.
    Down {
        /// The peer's incarnation.
        peer: NodeId,
        /// The peer's name.
        name: String,
    },
    /// A message from a peer. The sender named in a consensus message is always `from`.
    Message {
        /// The node at the other end of the connection, as proved by certificate and hello.
        from: NodeId,
        /// The received message.
        message: PeerMessage,
    },
    /// There is a new link with a peer. Messages that were sent to this peer before may be lost.
    Up {
        /// The peer's incarnation.
        peer: NodeId,
        /// The peer's name.
        name: String,
    },
}

/// The state of all links at one moment.
#[derive(Clone, Debug)]
pub struct LinksStatus {
    /// One entry for each target and each other node with a link, ordered by node.
    pub peers: Vec<PeerStatus>,
    /// Failed connections in both directions, counted by reason and source. The oldest comes first.
    pub refusals: Vec<Refusal>,
}

/// The state of the link with one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's incarnation.
    pub node: NodeId,
    /// The peer's name.
    pub name: String,
    /// The age of the link. `None` if there is no link.
    pub connected: Option<Duration>,
    /// True if there is a link, but nothing has arrived on it for about five seconds. The peer is
    /// paused, or a proxy keeps a dead connection open.
    pub is_silent: bool,
    /// The IP address at the other end of the link. `None` if there is no link.
    pub ip: Option<IpAddr>,
    /// The reason why the last attempt to dial failed, or why the last link ended.
    pub last_error: Option<PeerError>,
    /// Failed attempts and lost links since the target was added.
    pub failures: u64,
    /// Messages in the queue, which have not been written yet.
    pub queued: usize,
    /// Messages that found the queue full, or were in it when the link ended.
    pub dropped: u64,
}

impl PeerStatus {
    /// Returns true if there is a link, and it is not silent.
    pub(crate) fn is_working(&self) -> bool {
        self.connected.is_some() && !self.is_silent
    }
}

/// All links of one node. Dropping it aborts all tasks at once; [`Links::shutdown`] writes the
/// queued messages first.
pub struct Links {
    shared: Arc<LinkContext>,
    local_addr: SocketAddr,
    listener: AbortHandle,
}

/// The state that the tasks of all links share.
pub(super) struct LinkContext {
    pub(super) options: Options,
    pub(super) tls: LiveTls,
    pub(super) peer_auth: Arc<dyn PeerAuth>,
    pub(super) inbound: mpsc::Sender<Inbound>,
    pub(super) refusals: RefusalLog,
    /// The last host that has dialed this node as its peer, but has another CA, and when.
    pub(super) foreign_dialer: Mutex<Option<(IpAddr, std::time::Instant)>>,
    /// True if a cluster with another CA has looked for a member at this node's IP address.
    pub(super) has_foreign_ip: Mutex<bool>,
    /// The voters, if this node is one of them.
    pub(super) fellow_voters: Mutex<BTreeSet<NodeId>>,
    pub(super) join_queue: JoinSender,
    /// Limits how many requests for certificates are handled at once.
    pub(super) joins: Semaphore,
    /// The targets, and other nodes that have dialed this node.
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    tasks: Mutex<JoinSet<()>>,
}

/// The state of one peer, which its task, its senders and the status share.
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) name: String,
    pub(super) outbox: Outbox,
    /// The queue of the second connection; see `bulk.rs`.
    pub(super) bulk: Outbox,
    /// Notifies the tasks that receive on second connections.
    pub(super) link_ended: Notify,
    /// Holds a permit if this node should renew the link, after refusing the peer's attempt.
    pub(super) callback_due: Notify,
    /// The address that is dialed last for a further connection, because another daemon with the
    /// peer's name may run there. Its certificate is valid, so it would otherwise win every dial.
    pub(super) stale_address: Mutex<Option<String>>,
    /// Where the peer's own address has last led. Its dials may come from another IP address.
    pub(super) listens_at: Mutex<Option<IpAddr>>,
    accepted: mpsc::Sender<Accepted>,
    state: Mutex<PeerState>,
}

struct PeerState {
    /// The address to dial, "host:port". `None` if the peer is no target.
    address: Option<String>,
    connected: Option<Instant>,
    incumbent: Option<Incumbent>,
    /// Watches the link's connection, without keeping it open.
    monitor: Weak<Monitor>,
    last_error: Option<(PeerError, Instant)>,
    failures: u64,
}

impl Links {
    /// Starts listening on a bound socket, on the current tokio runtime. There are no targets yet.
    ///
    /// `inbound` is the bounded channel for messages and link events. While the channel is full,
    /// nothing more is read from peers. Fails if the socket cannot be used, or if the options name
    /// another node than the certificate.
    pub fn start(
        socket: TcpListener,
        options: Options,
        tls: LiveTls,
        peer_auth: Arc<dyn PeerAuth>,
        inbound: mpsc::Sender<Inbound>,
        join_queue: JoinSender,
    ) -> io::Result<Links> {
        let identity = tls.identity();
        if identity.cluster() != options.cluster_name || identity.name() != options.name {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "this is node {} of cluster {}, but its certificate names {identity}; use the \
                    certificate that was issued for this node, or correct the names",
                    options.name, options.cluster_name
                ),
            ));
        }

        socket.set_nonblocking(true)?;
        let socket = tokio::net::TcpListener::from_std(socket)?;
        let local_addr = socket.local_addr()?;

        let shared = Arc::new(LinkContext {
            options,
            tls,
            peer_auth,
            inbound,
            refusals: RefusalLog::default(),
            foreign_dialer: Mutex::default(),
            has_foreign_ip: Mutex::default(),
            fellow_voters: Mutex::default(),
            join_queue,
            joins: Semaphore::new(join::AT_ONCE_MAX),
            peers: Mutex::default(),
            tasks: Mutex::default(),
        });

        let listener = shared.spawn(listener::run(Arc::clone(&shared), socket));
        Ok(Links { shared, local_addr, listener })
    }

    /// Returns a host of another cluster that has lately dialed this node as one of its members.
    /// Nothing of that can be verified.
    pub fn foreign_dialer(&self) -> Option<IpAddr> {
        self.foreign_dialer_within(Duration::from_secs(60))
    }

    /// Like [`foreign_dialer`](Self::foreign_dialer), for this much of the past.
    pub(crate) fn foreign_dialer_within(&self, lately: Duration) -> Option<IpAddr> {
        lock(&self.shared.foreign_dialer).filter(|(_, at)| at.elapsed() < lately).map(|(ip, _)| ip)
    }

    /// Returns true if a cluster with another CA has looked for a member at this node's IP address.
    pub(crate) fn has_foreign_ip(&self) -> bool {
        *lock(&self.shared.has_foreign_ip)
    }

    /// The address on which this node listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Replaces the set of peers that this node dials while it has no link with them. `targets`
    /// must not contain this node itself. Must be called on the runtime of the links.
    ///
    /// For a removed target, the queued messages are still written, and then the link is closed. If
    /// an address has changed, it is dialed when the current link ends. Links with nodes that were
    /// never a target stay. New targets are dialed in their order.
    pub fn set_targets(&self, targets: Vec<Target>) {
        let names: BTreeMap<NodeId, &str> = targets.iter().map(|it| (it.node, &*it.name)).collect();
        let mut peers = lock(&self.shared.peers);
        peers.retain(|node, peer| {
            let is_kept = match names.get(node) {
                Some(name) => *name == peer.name,
                None => peer.address().is_none(),
            };
            if !is_kept {
                peer.outbox.close();
            }
            is_kept
        });
        let mut delay = Duration::ZERO;
        for Target { node, name, address } in targets {
            if let Some(peer) = peers.get(&node) {
                lock(&peer.state).address = Some(address);
            } else {
                self.shared.start_peer(&mut peers, node, name, Some(address), delay);
                delay += DIAL_GAP;
            }
        }
    }

    /// Names the peers with which this node forms the quorum. Their links are few and urgent, so
    /// both ends dial at once after a partition.
    pub(crate) fn set_fellow_voters(&self, voters: BTreeSet<NodeId>) {
        *lock(&self.shared.fellow_voters) = voters;
    }

    /// Queues a message for `to`. Never blocks; may be called from any thread.
    ///
    /// Returns false if the message was dropped, because there is no link with `to`, or
    /// because the queue is full. True does not mean that the message will arrive: queued messages
    /// are lost with the link, and consensus sends again.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        lock(&self.shared.peers).get(&to).is_some_and(|peer| {
            let outbox = if bulk::is_bulk(&message) { &peer.bulk } else { &peer.outbox };
            // The lock keeps a message from entering the queue just after its link has ended.
            let state = lock(&peer.state);
            state.connected.is_some() && outbox.push(message)
        })
    }

    /// Returns the IP address at the other end of the link with `node`, if there is a link.
    pub(crate) fn ip_of(&self, node: NodeId) -> Option<IpAddr> {
        lock(&self.shared.peers).get(&node)?.ip()
    }

    /// Returns the state of all links.
    pub fn status(&self) -> LinksStatus {
        let now = Instant::now();
        let peers = lock(&self.shared.peers).values().map(|peer| peer.status(now)).collect();
        LinksStatus { peers, refusals: self.shared.refusals.list() }
    }

    /// Stops accepting, writes what is queued for at most a second, and closes all links.
    ///
    /// If the future is dropped, the links still close. This must be the last call: targets that
    /// are set later are dialed again.
    pub async fn shutdown(&self) {
        self.listener.abort();
        for peer in lock(&self.shared.peers).values() {
            peer.outbox.close();
        }
        let mut tasks = std::mem::take(&mut *lock(&self.shared.tasks));
        // The port is free only after the listener's task has ended.
        let ended = async { while tasks.join_next().await.is_some() {} };
        if timeout(FLUSH_TIMEOUT, ended).await.is_err() {
            tasks.shutdown().await;
        }
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        lock(&self.shared.tasks).abort_all();
    }
}

impl LinkContext {
    /// Starts a task that ends with the links.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut tasks = lock(&self.tasks);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task)
    }

    /// Starts the task of a new peer, which dials after `delay` at the earliest.
    fn start_peer(
        self: &Arc<Self>,
        peers: &mut BTreeMap<NodeId, Arc<Peer>>,
        node: NodeId,
        name: String,
        address: Option<String>,
        delay: Duration,
    ) -> Arc<Peer> {
        let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
        let state = PeerState {
            address,
            connected: None,
            incumbent: None,
            monitor: Weak::new(),
            last_error: None,
            failures: 0,
        };
        let peer = Arc::new(Peer {
            node,
            name,
            outbox: Outbox::new(limits::PEER_QUEUE_FRAMES_MAX),
            bulk: Outbox::new(limits::PEER_BULK_QUEUE_FRAMES_MAX),
            link_ended: Notify::new(),
            callback_due: Notify::new(),
            stale_address: Mutex::default(),
            listens_at: Mutex::default(),
            accepted: sender,
            state: Mutex::new(state),
        });

        peers.insert(node, Arc::clone(&peer));
        self.spawn(link::run(Arc::clone(self), Arc::clone(&peer), accepted, delay));
        peer
    }

    /// Passes a connection that `node` has dialed to the task of this peer. The node may be unknown
    /// here: it may have been added, and even lead, while this node missed the change.
    pub(super) fn accept(self: &Arc<Self>, node: NodeId, name: String, connection: Accepted) {
        let mut peers = lock(&self.peers);
        let peer = match peers.get(&node) {
            Some(peer) if peer.name == name => Arc::clone(peer),
            None if peers.len() < PEERS_MAX => {
                self.start_peer(&mut peers, node, name, None, Duration::ZERO)
            }
            _ => return,
        };
        // If the channel is full, the connection is closed, and the peer dials again.
        let _ = peer.accepted.try_send(connection);
    }

    /// Returns the smallest window of each connection of this node.
    pub(super) fn window_share(&self) -> usize {
        window::share_among(lock(&self.peers).len())
    }

    /// Returns when the link with `node` needs probes.
    pub(super) fn pace(&self, node: NodeId) -> Pace {
        let voters = lock(&self.fellow_voters);
        if voters.is_empty() {
            Pace::OF_LEARNER
        } else if voters.contains(&node) {
            Pace::BETWEEN_VOTERS
        } else {
            Pace::TOWARDS_LEARNER
        }
    }

    /// Returns the peer with this id and name.
    pub(super) fn peer(&self, node: NodeId, name: &str) -> Option<Arc<Peer>> {
        lock(&self.peers).get(&node).filter(|peer| peer.name == name).cloned()
    }

    /// Forgets a peer without a link, if it is no target and no connection of it waits in
    /// `accepted`. Returns false if the peer is still needed.
    pub(super) fn forget_unneeded(
        &self,
        peer: &Arc<Peer>,
        accepted: &mpsc::Receiver<Accepted>,
    ) -> bool {
        let mut peers = lock(&self.peers);
        if peer.address().is_some() || !accepted.is_empty() {
            return false;
        }
        peers.retain(|_, other| !Arc::ptr_eq(other, peer));
        true
    }
}

impl Peer {
    /// The address to dial, "host:port". `None` if the peer is no target.
    pub(super) fn address(&self) -> Option<String> {
        lock(&self.state).address.clone()
    }

    /// Returns true if there is a link.
    pub(super) fn is_linked(&self) -> bool {
        lock(&self.state).connected.is_some()
    }

    /// Records that the link exists since `since`.
    pub(super) fn linked(&self, since: Instant) {
        lock(&self.state).connected = Some(since);
    }

    /// Returns the daemon at the other end of the link, if there is a link.
    pub(super) fn incumbent(&self) -> Option<Incumbent> {
        lock(&self.state).incumbent
    }

    /// Returns the IP address at the other end of the link, if there is a link.
    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.incumbent().map(|incumbent| incumbent.remote.ip)
    }

    /// Returns the monitor of the link's connection, if there is a link.
    pub(super) fn monitor(&self) -> Option<Arc<Monitor>> {
        lock(&self.state).monitor.upgrade()
    }

    /// Records the connection that the link uses from now on, and its other end.
    pub(super) fn set_incumbent(&self, accepted: &Accepted) {
        let mut state = lock(&self.state);
        state.incumbent = Some(Incumbent::new(accepted.remote));
        state.monitor = Arc::downgrade(&accepted.connection.monitor());
    }

    /// See [`Incumbent::expect_callback`].
    pub(super) fn expect_callback(&self) {
        if let Some(incumbent) = &mut lock(&self.state).incumbent {
            incumbent.expect_callback(Instant::now());
        }
    }

    /// Makes sure that a refused daemon soon gets a connection if it is the real member.
    pub(super) fn resolve(&self, conflict: Conflict) {
        match conflict {
            // This message has no effect in any release. A host that has rebooted responds with a
            // TCP reset, which ends the stale link without waiting for a keepalive. If no
            // response arrives, the link is silent, and the member's address is dialed.
            Conflict::OtherBoot => {
                let reason = ForwardRefusal::Quota;
                self.outbox.push(PeerMessage::ForwardRefused { requests: Vec::new(), reason });
            }
            // The real member is the one that listens at the member's address.
            Conflict::OtherAddress => self.callback_due.notify_one(),
        }
    }

    /// Records that the link has ended.
    pub(super) fn unlinked(&self) {
        let mut state = lock(&self.state);
        state.connected = None;
        state.incumbent = None;
        state.monitor = Weak::new();
        drop(state);

        self.outbox.clear();
        self.bulk.clear();
        self.link_ended.notify_waiters();
    }

    /// Records that an attempt to dial failed, or that a link was lost.
    pub(super) fn failed(&self, error: PeerError) {
        let mut state = lock(&self.state);
        state.last_error = Some((error, Instant::now()));
        state.failures += 1;
    }

    fn status(&self, now: Instant) -> PeerStatus {
        let (queued, dropped) = self.outbox.counts();
        let silent_since = self.monitor().and_then(|monitor| monitor.silent_since());
        let silent_since = silent_since.filter(|since| now >= *since + SILENT_FOR_MAX);

        let state = lock(&self.state);
        // An error from before the silence must not be taken for its reason.
        let last_error =
            state.last_error.filter(|(_, at)| silent_since.is_none_or(|since| *at >= since));
        PeerStatus {
            node: self.node,
            name: self.name.clone(),
            connected: state.connected.map(|since| now - since),
            is_silent: silent_since.is_some(),
            ip: state.incumbent.map(|incumbent| incumbent.remote.ip),
            last_error: last_error.map(|(error, _)| error),
            failures: state.failures,
            queued,
            dropped,
        }
    }
}
