//! Links between daemons: mutually authenticated TLS connections that carry frames.
//!
//! Two nodes have one connection, which both use in both directions. This folder authenticates
//! peers and moves frames. It does not know what the messages mean, nor which node leads.
//! Start at `links.rs`, and at `link.rs` for the life of one link.
//!
//! # Which nodes are connected
//!
//! - Voters keep a link with every member, and learners with the voters only (`Replica::contacts`).
//!   So 100 hosts with 3 voters have about 300 connections.
//! - A node dials each of these peers while it has no link with the peer. So a node that starts is
//!   connected at once, and it is enough if one of the two nodes can reach the other.
//! - If the peer is not at its recorded address, the node also dials hints (`addresses.rs`), and
//!   the IP addresses at which the peer was seen (`ips.rs`). None delays another (`dialer.rs`).
//! - After a partition, the node that dialed the last link goes first, which saves a handshake.
//! - A daemon on a copy of a volume does not dial the real members (`originals.rs`).
//! - If both nodes dial at the same time, the connection of the node with the smaller id is used.
//! - A node also accepts links with members that it does not know yet: they may have been added
//!   while it was away.
//!
//! # Authentication
//!
//! 1. rustls verifies the certificate chains of both sides (`pki/`).
//! 2. The listener compares the identity in the certificate with its own cluster and with the name
//!    in the hello. The dialer compares it with the name of the node that it dialed. Both compare
//!    byte for byte.
//! 3. [`PeerAuth`] compares the hello with the membership, and with what the peer has acknowledged
//!    before. `replica/` decides.
//! 4. While a link exists, no other daemon may use the peer's identity. Only the daemon at the
//!    member's address may take over a link that has been silent for seconds (`incumbent.rs`).
//! 5. The sender named in each consensus message must be the node that the hello named.
//!
//! A peer that fails a check is refused, without effect on other links. A peer with a valid
//! certificate receives the reason. Each refusal is recorded once per reason and address
//! ([`LinksStatus::refusals`]), and the connection is closed.
//!
//! # Requests for certificates
//!
//! A host that has no certificate yet may only request one, with the application protocol
//! `quorumd-join/1` (`join.rs`). The listener reads the protocol from the first bytes of TLS,
//! before it demands a certificate. The limits of a handshake apply to such a connection until the
//! request has been received. The daemon takes it from [`JoinRequests`].
//!
//! A member requests the status of any other member in the same way, even if they have no link.
//!
//! # Delivery
//!
//! A frame is delivered at most once: it is written on one connection only, and it is lost when
//! that connection breaks. `replica/` relies on this for forwarded requests. If a request arrived
//! twice, the leader could append the first copy and refuse the second, and a refusal means "not
//! applied".
//!
//! # Urgent and bulky messages
//!
//! Leases and leadership must not depend on how much clients write. So heartbeats, votes,
//! keepalives and all other messages overtake the *bulky* ones (`PeerMessage::is_bulky`):
//!
//! - The outbox has a queue for each kind (`transport/outbox.rs`).
//! - A large message is sent in fragments, and urgent messages pass between them
//!   (`transport/framer.rs`).
//! - The peer sends receipts, and only a window of bulky bytes is without one. The window shrinks
//!   when receipts are late, which keeps the queues of the kernel and of routers short
//!   (`transport/window.rs`).
//!
//! # Detecting the loss of a peer
//!
//! When a process ends, its connections close. The peers dial it again at once. If that fails, they
//! report [`Inbound::Down`], and a voter may campaign without waiting for its election timeout.
//!
//! A peer that vanishes without closing its connections (power, cable) is detected by TCP keepalive
//! and user timeout within about five seconds. Behind a proxy, its link only becomes silent.
//! Consensus has its own heartbeats, which are faster.
//!
//! # Renewing a link
//!
//! A connection keeps the certificates of its handshake for as long as it lives. So both nodes
//! replace it when it reaches a certain age (`connection_age_max`), and when their TLS settings
//! change (`renewal.rs`):
//!
//! 1. One of them dials a second connection, while both still use the first one.
//! 2. After the hello, both write to the second connection, and read the first one to its end.
//!
//! Nothing is reported, since nothing was lost. If the new connection cannot be made, the old one
//! stays in use. But if its certificate is no longer trusted, it ends after `distrusted_age_max`.
//! This limit makes the removal of a CA effective, and leaves the peer time to get its new
//! certificate.
//!
//! # Replacing a connection that delivers nothing
//!
//! A firewall or NAT that has forgotten a connection drops its packets, but admits a new one. When
//! the kernel's retransmissions fail (`stall.rs`), the node renews the link in the same way, with
//! the same checks. Both nodes then report [`Inbound::Up`], because frames were lost. If the new
//! connection cannot be made, the old one stays in use until the kernel ends it. If each new
//! connection stalls too, they are made ever more rarely (`replacement.rs`).
//!
//! A proxy acknowledges what it cannot deliver, and gVisor reports no retransmissions. So a node
//! also sends a probe when nothing arrives, and dials if that gets no response (`silence.rs`).
//! The new connection is used only if the old one is still silent after the handshake, which a
//! paused peer does not complete. A peer that reads only format 8 gets no probes.
//!
//! The dialer limits the size of the segments in both directions, so that no path with a small MTU
//! drops them (`socket.rs`). The listener does so only once a peer has dialed without that limit
//! (`listener.rs`), because `quorumctl doctor` needs large segments to test the path.
//!
//! # Tasks
//!
//! All tasks belong to [`Links`], and end with it.
//!
//! - **Listener**, one: accepts connections, and owns the tasks of those that are in their
//!   handshake (at most `HANDSHAKES_MAX`), that request a certificate (at most
//!   `JOINS_AT_ONCE_MAX`), or that carry a snapshot.
//! - **Link**, one for each peer (`link.rs`): dials, reads and writes. When its outbox is closed,
//!   it writes the queued messages, and ends. It also ends when a peer that is no target
//!   disconnects.
//! - **Bulk**, in the task of each link: dials a second connection when there are parts of a
//!   snapshot to send, so that they never delay an append.
//! - **Replaced connection**: is written and read to its end, for two seconds at most.
//!
//! # Channels
//!
//! - **Outbox**, from [`Links::send`] to a link. Bound: `PEER_QUEUE_FRAMES_MAX` of each kind. Full,
//!   or without a connection: `send` returns false, and consensus sends again. Closed: the target
//!   was removed.
//! - **Bulk outbox**, the same for the second connection. Bound: `PEER_BULK_QUEUE_FRAMES_MAX`.
//! - **Inbound**, from links to `node/`. Bound: the caller's. Full: the connection is not read
//!   until there is space, and TCP slows that peer down. Closed: the node has stopped, and links
//!   end.
//! - **Accepted connections**, from the listener to a link. Bound: 4. Full: the connection is
//!   closed, and the peer dials again. Closed: the link has ended, with the same effect.
//!
//! No lock is held over an await. A thread that needs several locks takes the one of the map of
//! peers first.

mod addresses;
mod bulk;
mod connection;
mod dialer;
mod handshakes;
mod hello;
mod incumbent;
mod ips;
mod join;
pub(crate) mod join_queue;
mod link;
mod links;
mod listener;
mod originals;
mod peer_auth;
mod refusals;
mod renewal;
#[cfg(test)]
mod renewal_test;
pub(crate) mod transport;

#[cfg(test)]
mod dialer_test;
#[cfg(test)]
mod harness;
#[cfg(test)]
mod links_test;
#[cfg(test)]
mod overtaken_test;
#[cfg(test)]
mod refused_test;
#[cfg(test)]
mod silence_test;

pub use addresses::AddressHints;
pub(crate) use addresses::{Search, is_member_address};
pub(crate) use dialer::Origin;
pub use hello::introduce;
pub(crate) use hello::{identify, is_probe};
pub(crate) use ips::with_ip;
pub use join::JoinCall;
pub use join_queue::{JoinRequester, JoinRequests, JoinSender, join_queue};
pub use links::{Inbound, Links, LinksStatus, Options, PeerStatus, Target};
pub(crate) use originals::Locations;
pub use peer_auth::{LinkChange, Marks, PeerAuth};
pub use refusals::Refusal;
pub use transport::error::{PeerError, PeerFault};
pub(crate) use transport::resolver::resolve;
pub use transport::socket::listen;
pub(crate) use transport::socket::{
    DEAD_WITHIN, NEXT_ADDRESS_AFTER, connect, dial_member, first_success,
    listen_with_small_segments,
};
