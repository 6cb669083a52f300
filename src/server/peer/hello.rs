//! The handshake of a connection, on both sides: TLS, then one hello and its response.
//!
//! This file compares the certificate with the names, the names with the configuration, and the
//! protocol versions. [`PeerAuth`] decides whether a node with a proven name is a member. A
//! connection that fails leaves no state behind.
//!
//! A profile can be delayed for any time, for example while one side is paused. Meanwhile, its
//! sender may acknowledge entries on another connection, enter a new term or restart, and the
//! profile then looks rolled back. So each side notes its marks before the other one can have made
//! its profile: a dialer before it sends the hello, and a listener before its part of the TLS
//! handshake. Only a profile that is older than those marks shows a rollback. Any other is
//! *overtaken*, and gets no link either, but the next attempt decides.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorumd_base::{NodeId, limits, lock};
use quorumd_engine::wire::{
    Hello, HelloAnswer, HelloRefusal, LinkClass, WireError, encode_hello, encode_hello_answer,
    read_hello, read_hello_answer,
};
use rustls::AlertDescription::{BadCertificate, DecryptError, UnknownCA};
use rustls::pki_types::{CertificateDer, DnsName, ServerName};
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};

use super::connection::Connection;
use super::dialer::{Origin, Route};
use super::handshakes::Slot;
use super::incumbent::{Conflict, Remote};
use super::ips::with_ip;
use super::links::{LinkContext, Peer};
use super::transport::monitor::{Monitor, Stall};
use super::transport::shared_stream::SharedStream;
use super::transport::socket;
use super::{Marks, Options, PeerAuth, PeerError, PeerFault, Search, join};
use crate::pki::{
    ALPN, ALPN_JOIN, Identity, Pin, TlsConfigs, TlsFollower, first_key, peer_identity,
};

/// Timeout of the handshake with hello and response, on both sides.
pub(super) const HANDSHAKE_TIMEOUT: Duration = limits::HANDSHAKE_TIMEOUT.as_duration();
/// Timeout for closing the connection of an introduction.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that are read at once before the peer is authenticated.
const HELLO_READ_BYTES: usize = 4 * 1024;

/// The certificates and TLS settings with which a connection was made.
pub(super) struct VerifiedChain {
    /// The verified certificate chain of the other side.
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// Reports when the TLS settings differ from those that verified the chain.
    pub(super) tls: TlsFollower,
}

/// A connection on which both sides have accepted each other.
pub(super) struct Accepted {
    pub(super) connection: Connection,
    pub(super) verified: VerifiedChain,
    pub(super) remote: Remote,
    pub(super) dialed_by: End,
}

/// One of the two nodes of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    ThisNode,
    Peer,
}

/// The purpose of a connection that another host has dialed.
pub(super) enum Received {
    /// A second connection, for the parts of snapshots.
    Bulk { node: NodeId, name: String, accepted: Accepted },
    /// A link with a member.
    Link { node: NodeId, name: String, accepted: Accepted },
    /// A request for a certificate.
    Request(Box<join::ReceivedJoinRequest>),
}

/// An outgoing TLS connection to a node that has proved its name. The hello has not been sent yet.
pub(super) struct OpenedConnection {
    route: Route,
    verified: VerifiedChain,
    stream: SharedStream,
}

impl OpenedConnection {
    pub(super) fn monitor(&self) -> Monitor {
        Monitor::new(self.stream.clone())
    }
}

/// A connection that was not accepted.
pub(super) struct Rejected {
    /// The node that the certificate names. `None` if the certificate was not verified.
    pub(super) identity: Option<Identity>,
    pub(super) error: PeerError,
}

impl<E: Into<PeerError>> From<E> for Rejected {
    fn from(error: E) -> Self {
        Rejected { identity: None, error: error.into() }
    }
}

/// Dials an address, sends one hello, returns the response, and closes the connection. Used to find
/// out the cluster's identity, or who a new node is.
///
/// `hello` contains the link class, this node, and the node to dial. The certificate of that node
/// must carry the hello's `cluster_name` and `to_name`. Takes at most some seconds.
pub async fn introduce(
    tls: &TlsConfigs,
    address: &str,
    hello: &Hello,
) -> Result<HelloAnswer, PeerError> {
    Ok(identify(tls, socket::connect(address).await?, Origin::Stated, hello).await?.0)
}

/// Like [`introduce`] on an open socket, but also returns the first key of the node's certificate.
pub(crate) async fn identify(
    tls: &TlsConfigs,
    socket: TcpStream,
    origin: Origin,
    hello: &Hello,
) -> Result<(HelloAnswer, Option<Pin>), PeerError> {
    let handshake = async {
        let Hello { cluster_name, to_name, .. } = hello;
        let mut stream = tls_handshake(tls, socket, origin, cluster_name, to_name).await?;
        let (response, _) = send_hello(&mut stream, hello).await?;
        Ok::<_, PeerError>((response, stream))
    };
    let (response, mut stream) =
        timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| PeerError::TimedOut)??;
    // The response has been received, so an error while closing does not matter.
    let _ = timeout(CLOSE_TIMEOUT, stream.shutdown()).await;
    Ok((response, chain(&stream).first().and_then(first_key)))
}

/// Opens a further connection to a peer with which there is a link. `ip` is dialed after the
/// peer's addresses.
pub(super) async fn open_connection(
    shared: &LinkContext,
    peer: &Peer,
    ip: Option<IpAddr>,
    stall: Option<Stall>,
) -> Result<OpenedConnection, PeerError> {
    let recorded = peer.address().ok_or(PeerError::Unreachable(io::ErrorKind::AddrNotAvailable))?;
    let stated =
        shared.options.hints.candidates(peer.node, &peer.name, recorded, Search::Announced);
    let seen = stated.last().and_then(|address| with_ip(address, ip?));
    let seen = seen.filter(|address| !stated.contains(address));

    let route = |origin| move |address| Route { address, origin };
    let mut routes = Vec::from_iter(stated.into_iter().map(route(Origin::Stated)));
    routes.extend(seen.map(route(Origin::Seen)));
    let stale = lock(&peer.stale_address).clone();
    routes.sort_by_key(|route| Some(&route.address) == stale.as_ref());

    let open = |route: Route| {
        let (connecting, stall) = (connect(shared, peer, &route), stall.clone());
        let opener = opener(shared, peer, route);
        async move {
            let socket = match stall {
                Some(stall) => stall.if_confirmed(connecting).await?,
                None => connecting.await?,
            };
            opener.open(socket).await
        }
    };
    let opened = socket::dial_member(routes, open).await;
    opened.inspect_err(|_| *lock(&peer.stale_address) = None)
}

/// Opens a TCP connection to one address of a peer.
pub(super) fn connect(
    shared: &LinkContext,
    peer: &Peer,
    route: &Route,
) -> impl Future<Output = Result<TcpStream, PeerError>> + use<> {
    let hints = Arc::clone(&shared.options.hints);
    let (name, address) = (peer.name.clone(), route.address.clone());
    async move { hints.originals.connect(&name, &address).await }
}

/// What the TLS handshake at one address needs, in a task of its own.
pub(super) struct Opener {
    route: Route,
    tls: TlsFollower,
    cluster_name: String,
    name: String,
}

pub(super) fn opener(shared: &LinkContext, peer: &Peer, route: Route) -> Opener {
    let (cluster_name, name) = (shared.options.cluster_name.clone(), peer.name.clone());
    Opener { route, tls: shared.tls.follow(), cluster_name, name }
}

impl Opener {
    /// The first half of dialing: opens a TLS connection to a node that proves the peer's name.
    /// Sends no hello yet.
    pub(super) async fn open(self, socket: TcpStream) -> Result<OpenedConnection, PeerError> {
        let Self { route, mut tls, cluster_name, name } = self;
        let current = tls.current();
        let securing = tls_handshake(&current, socket, route.origin, &cluster_name, &name);
        let stream =
            timeout(HANDSHAKE_TIMEOUT, securing).await.map_err(|_| PeerError::TimedOut)??;
        let verified = VerifiedChain { chain: chain(&stream), tls };
        Ok(OpenedConnection { route, verified, stream: SharedStream::new(stream) })
    }
}

/// The second half of dialing: exchanges hello and response. Fails if one side refuses the other.
/// The caller limits the wait.
pub(super) async fn exchange_hello(
    shared: &LinkContext,
    peer: &Peer,
    opened: OpenedConnection,
    class: LinkClass,
) -> Result<Accepted, PeerError> {
    let OpenedConnection { route, verified, mut stream } = opened;
    let ip = stream.with_socket(TcpStream::peer_addr)?.ip().to_canonical();
    let hello = Hello {
        class,
        cluster_name: shared.options.cluster_name.clone(),
        name: shared.options.name.clone(),
        to_name: peer.name.clone(),
        to_node: Some(peer.node),
        profile: shared.peer_auth.profile(),
        overlap: None,
    };
    let marks = shared.peer_auth.marks();
    let (response, received) = send_hello(&mut stream, &hello).await?;

    if may_be_other_incarnation(&response, peer.node) {
        *lock(&peer.stale_address) = Some(route.address);
    }
    if let HelloAnswer::Refused(refusal) = response
        && !route.origin.believes(refusal.general())
    {
        return Err(PeerError::Refused(refusal));
    }

    // The link is not read during a hello, so an incumbent that has resumed only fills the socket.
    let link = peer.monitor().filter(|link| class == LinkClass::Consensus && !link.has_unread());
    let silent_for = link.and_then(|link| link.silent_for());

    // The peer's address may lead to a copy, for example if the copy has registered the DNS name.
    if let HelloAnswer::Accepted { profile } = &response
        && peer.incumbent().is_some_and(|it| !it.yields_to(profile.boot, route.origin, silent_for))
    {
        peer.resolve(Conflict::OtherBoot);
        return Err(PeerFault::SecondDaemon.into());
    }

    let node = match &response {
        // The link has proved that the peer is a member. Its acknowledgements there may overtake
        // this response, so the profile in the response says nothing.
        HelloAnswer::Accepted { profile, .. } if class == LinkClass::Bulk => profile.node,
        response => check_response(&*shared.peer_auth, &peer.name, response, &marks)?,
    };
    if node != peer.node {
        // This is another incarnation with the same name. It must not receive messages for the
        // first one.
        return Err(PeerFault::HelloRefused(HelloRefusal::Incarnation).into());
    }
    let HelloAnswer::Accepted { profile } = &response else {
        return Err(PeerFault::HelloRefused(HelloRefusal::NotReady).into());
    };
    if route.origin != Origin::Seen {
        *lock(&peer.listens_at) = Some(ip);
    }
    let remote = Remote { boot: profile.boot, ip };
    let connection = Connection::new(profile, stream, received, BytesMut::new());
    Ok(Accepted { connection, verified, remote, dialed_by: End::ThisNode })
}

/// Returns the node that has accepted a hello, before which this node had these `marks`.
fn check_response(
    peer_auth: &dyn PeerAuth,
    name: &str,
    response: &HelloAnswer,
    marks: &Marks,
) -> Result<NodeId, PeerError> {
    let refusal = match (peer_auth.accept_answer(name, response), response) {
        (_, HelloAnswer::Refused(refusal)) => return Err(PeerError::Refused(refusal.general())),
        (Ok(node), _) => return Ok(node),
        (Err(HelloRefusal::RolledBack), HelloAnswer::Accepted { profile })
            if !marks.exceed(profile) =>
        {
            HelloRefusal::NotReady
        }
        (Err(refusal), _) => refusal,
    };
    if refusal == HelloRefusal::RolledBack {
        peer_auth.peer_rolled_back(name);
    }
    Err(PeerFault::HelloRefused(refusal).into())
}

/// Returns true if a response may come from a daemon that shares only its name with `node`.
fn may_be_other_incarnation(response: &HelloAnswer, node: NodeId) -> bool {
    match response {
        HelloAnswer::Accepted { profile } => profile.node != node,
        // After these refusals, another address could only lead to a copy that knows less.
        HelloAnswer::Refused(
            HelloRefusal::NotReady | HelloRefusal::RolledBack | HelloRefusal::NewerElsewhere,
        ) => false,
        HelloAnswer::Blank { .. }
        | HelloAnswer::Genesis(_)
        | HelloAnswer::Refused(_)
        | HelloAnswer::Rival { .. } => true,
    }
}

/// Returns the name that a dialer sends in the clear, so that a node whose certificate it then
/// refuses still learns that it was meant. A node's own name need not be valid in DNS.
fn server_name(node_name: &str) -> String {
    format!("n{:08x}.quorumd.invalid", crc32fast::hash(node_name.as_bytes()))
}

/// The dialer's side: performs the TLS handshake and checks the server's identity.
async fn tls_handshake(
    tls: &TlsConfigs,
    socket: TcpStream,
    origin: Origin,
    cluster_name: &str,
    to_name: &str,
) -> Result<TlsStream<TcpStream>, PeerError> {
    // The name is not compared with the certificate (see `pki/tls.rs`). The new owner of an IP
    // address is not meant, even if it has the same name.
    let meant = if origin == Origin::Seen { "" } else { to_name };
    let name = DnsName::try_from(server_name(meant)).expect("hexadecimal digits are a label");
    let connector = TlsConnector::from(Arc::clone(&tls.client));
    let stream = connector.connect(ServerName::DnsName(name), socket).await?;
    let stream = TlsStream::from(stream);
    let identity = proven_identity(&stream)?;
    if identity.cluster() != cluster_name {
        return Err(PeerFault::HelloRefused(HelloRefusal::CertificateCluster).into());
    }
    if identity.name() != to_name {
        return Err(PeerFault::HelloRefused(HelloRefusal::CertificateName).into());
    }
    Ok(stream)
}

/// The dialer's side: sends the hello and returns the response, and the bytes after it.
async fn send_hello(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &Hello,
) -> Result<(HelloAnswer, BytesMut), PeerError> {
    stream.write_all(&encode_hello(hello)).await?;
    stream.flush().await?;
    let mut buffer = BytesMut::new();
    let response = first_frame(stream, &mut buffer, read_hello_answer).await?;
    Ok((response, buffer))
}

/// The listener's side: performs the TLS handshake, and checks the dialer's identity and hello.
///
/// The response to an accepted link is the first frame in its write buffer. Returns `None` if the
/// connection ended with the response: the dialer requested nothing more, or is not a member yet.
pub(super) async fn receive(
    shared: &LinkContext,
    socket: TcpStream,
    slot: &Slot,
) -> Result<Option<Received>, Rejected> {
    let from = slot.ip();
    socket::prepare(&socket)?;
    let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    slot.set_spoken();

    // A dialer that offers both protocols wants a link, and must present a certificate.
    let joins = {
        let hello = start.client_hello();
        let mut offered = hello.alpn().into_iter().flatten();
        offered.next() == Some(ALPN_JOIN) && offered.next().is_none()
    };
    let mut tls = shared.tls.follow();
    if joins {
        let config = Arc::clone(&tls.current().join_server);
        let stream = TlsStream::from(start.into_stream(config).await?);
        return Ok(Some(Received::Request(Box::new(join::receive(shared, stream).await?))));
    }

    // Other programs, such as probes, do not offer our protocol.
    let own = server_name(&shared.options.name);
    let is_meant = start.client_hello().server_name() == Some(&own);
    let is_by_ip = start.client_hello().server_name().is_some_and(|name| name == server_name(""));
    let is_peer =
        start.client_hello().alpn().into_iter().flatten().any(|it| it == crate::pki::ALPN);

    let marks = shared.peer_auth.marks();
    let config = Arc::clone(&tls.current().server);
    let stream = start.into_stream(config).await.map_err(PeerError::from);
    if let (true, Err(PeerError::Alert(UnknownCA | BadCertificate | DecryptError))) =
        (is_peer, &stream)
    {
        if is_meant {
            *lock(&shared.foreign_dialer) = Some((from, Instant::now()));
        } else if is_by_ip {
            *lock(&shared.has_foreign_ip) = true;
        }
    }

    let stream = TlsStream::from(stream?);
    let identity = proven_identity(&stream)?;
    let verified = VerifiedChain { chain: chain(&stream), tls };
    let received = receive_hello(shared, &identity, from, verified, &marks, stream).await;
    received.map_err(|error| Rejected { identity: Some(identity), error })
}

async fn receive_hello(
    shared: &LinkContext,
    identity: &Identity,
    from: IpAddr,
    verified: VerifiedChain,
    marks: &Marks,
    mut stream: TlsStream<TcpStream>,
) -> Result<Option<Received>, PeerError> {
    let mut buffer = BytesMut::new();
    let hello = first_frame(&mut stream, &mut buffer, read_hello).await?;

    let remote = Remote { boot: hello.profile.boot, ip: from };
    let names = check_names(&shared.options, identity, &hello);
    let conflict = names.ok().and_then(|()| check_incumbent(shared, &hello, remote));
    let mut response = match names {
        Ok(()) if conflict.is_some() => refuse_second_daemon(&*shared.peer_auth, &hello),
        Ok(()) => authorize(&*shared.peer_auth, &hello),
        Err(refusal) => HelloAnswer::Refused(refusal),
    };

    let looks_rolled_back = response == HelloAnswer::Refused(HelloRefusal::RolledBack);
    let is_overtaken = looks_rolled_back && !marks.exceed(&hello.profile);
    if looks_rolled_back && hello.class == LinkClass::Bootstrap {
        // An introduction gets no link, and its profile is made before the TLS handshake.
        response =
            check_addressee(&hello, HelloAnswer::Accepted { profile: shared.peer_auth.profile() });
    } else if is_overtaken {
        response = HelloAnswer::Refused(HelloRefusal::NotReady);
    } else if looks_rolled_back && conflict.is_none() {
        shared.peer_auth.peer_rolled_back(&hello.name);
    }
    let encoded = encode_hello_answer(&locate_newer_data(shared, &hello, from, &response));

    if matches!(response, HelloAnswer::Accepted { .. }) && hello.class != LinkClass::Bootstrap {
        let node = hello.profile.node;
        let name = hello.name;
        let stream = SharedStream::new(stream);
        let connection = Connection::new(&hello.profile, stream, buffer, encoded.into());
        let accepted = Accepted { connection, verified, remote, dialed_by: End::Peer };
        return Ok(Some(match hello.class {
            LinkClass::Bulk => Received::Bulk { node, name, accepted },
            _ => Received::Link { node, name, accepted },
        }));
    }

    let may_be_copy = conflict.is_some() || looks_rolled_back || is_probe(&hello);
    if names.is_ok() && !may_be_copy && may_be_member(&response) {
        shared.options.hints.originals.met(&hello.name, from);
        shared.options.hints.ips.set_caller(&hello.name, from);
    }
    stream.write_all(&encoded).await?;
    stream.shutdown().await?;
    match response {
        _ if is_overtaken => Ok(None),
        _ if conflict == Some(Conflict::OtherBoot) => Err(PeerFault::SecondDaemon.into()),
        // Every joining host dials before the leader has added it.
        HelloAnswer::Refused(HelloRefusal::Unknown) if shared.peer_auth.is_joining(&hello.name) => {
            Ok(None)
        }
        // The members dial this node's predecessor until they have replaced it.
        HelloAnswer::Refused(HelloRefusal::WrongNode) if names.is_ok() => Ok(None),
        HelloAnswer::Refused(refusal) => Err(PeerFault::HelloRefused(refusal).into()),
        HelloAnswer::Rival { .. } => {
            Err(PeerFault::HelloRefused(HelloRefusal::ClusterIdentity).into())
        }
        _ => Ok(None),
    }
}

/// Tells a dialer that looks rolled back if this node has its marks from another host.
fn locate_newer_data(
    shared: &LinkContext,
    hello: &Hello,
    from: IpAddr,
    response: &HelloAnswer,
) -> HelloAnswer {
    let listens_at = || *lock(&shared.peer(hello.profile.node, &hello.name)?.listens_at);
    let is_other_host = |ip| ip != from && Some(ip) != listens_at();
    let is_elsewhere = *response == HelloAnswer::Refused(HelloRefusal::RolledBack)
        && hello.class == LinkClass::Consensus
        && shared.options.hints.ips.linked(&hello.name).is_some_and(is_other_host);
    if is_elsewhere { HelloAnswer::Refused(HelloRefusal::NewerElsewhere) } else { response.clone() }
}

/// Returns true if the dialer only wants to know whether a certain incarnation runs here. It may be
/// a copy, so nothing about it must be remembered.
pub(crate) fn is_probe(hello: &Hello) -> bool {
    hello.class == LinkClass::Bootstrap && hello.to_node.is_some()
}

/// Returns true if a dialer that got no link is worth dialing back: it may be a member that knows
/// only this node's predecessor, or a node that waits to be added.
fn may_be_member(response: &HelloAnswer) -> bool {
    use HelloRefusal::{ClusterIdentity, Format};

    !matches!(response, HelloAnswer::Refused(ClusterIdentity | Format) | HelloAnswer::Rival { .. })
}

/// Compares the names, before the membership is looked at.
fn check_names(options: &Options, identity: &Identity, hello: &Hello) -> Result<(), HelloRefusal> {
    if identity.cluster() != options.cluster_name {
        return Err(HelloRefusal::CertificateCluster);
    }
    if identity.name() != hello.name {
        return Err(HelloRefusal::CertificateName);
    }
    if hello.cluster_name != options.cluster_name {
        return Err(HelloRefusal::ClusterName);
    }
    if hello.to_name != options.name {
        return Err(HelloRefusal::WrongNode);
    }
    Ok(())
}

/// Returns why the dialer must not replace an existing link, and starts to resolve the conflict.
fn check_incumbent(shared: &LinkContext, hello: &Hello, dialer: Remote) -> Option<Conflict> {
    if hello.class != LinkClass::Consensus {
        return None;
    }
    let peer = shared.peer(hello.profile.node, &hello.name)?;
    let conflict = peer.incumbent()?.conflict(dialer, Instant::now())?;
    peer.resolve(conflict);
    Some(conflict)
}

/// Returns a refusal after which every release dials again, unless there is a more serious one.
fn refuse_second_daemon(peer_auth: &dyn PeerAuth, hello: &Hello) -> HelloAnswer {
    // The profile of an introduction is checked but not remembered. The higher boot of a copy would
    // make the original look rolled back.
    let introduction = Hello { class: LinkClass::Bootstrap, to_node: None, ..hello.clone() };
    match check_addressee(hello, peer_auth.answer_hello(&introduction)) {
        refused @ HelloAnswer::Refused(_) => refused,
        _ => HelloAnswer::Refused(HelloRefusal::NotReady),
    }
}

fn authorize(peer_auth: &dyn PeerAuth, hello: &Hello) -> HelloAnswer {
    let response = match hello.class {
        // Used only while there is a link, which has proved that the dialer is a member.
        LinkClass::Bulk => HelloAnswer::Accepted { profile: peer_auth.profile() },
        LinkClass::Bootstrap | LinkClass::Consensus => peer_auth.answer_hello(hello),
    };
    check_addressee(hello, response)
}

fn check_addressee(hello: &Hello, response: HelloAnswer) -> HelloAnswer {
    match response {
        // The hello is for another incarnation of this node. If this link were accepted, it would
        // replace the dialer's link to this incarnation.
        HelloAnswer::Accepted { profile, .. }
            if hello.to_node.is_some_and(|node| node != profile.node) =>
        {
            HelloAnswer::Refused(HelloRefusal::WrongNode)
        }
        response => response,
    }
}

/// Returns the identity in the verified certificate of the other side. Fails if the other side did
/// not agree on the protocol of links.
fn proven_identity(stream: &TlsStream<TcpStream>) -> Result<Identity, PeerError> {
    let (_, connection) = stream.get_ref();
    if connection.alpn_protocol() != Some(ALPN) {
        return Err(PeerFault::Alpn.into());
    }
    let certificates: &[CertificateDer<'_>] = connection.peer_certificates().unwrap_or_default();
    peer_identity(certificates).map_err(|fault| PeerFault::Identity(fault).into())
}

/// Returns the certificate chain of the other side.
fn chain(stream: &TlsStream<TcpStream>) -> Vec<CertificateDer<'static>> {
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    certificates.iter().map(|certificate| certificate.clone().into_owned()).collect()
}

/// Reads until one whole frame has arrived. Bytes after the frame stay in `buffer`. `read` enforces
/// the limit: it refuses a frame by its announced length, so that the buffer never outgrows one
/// frame and one read.
pub(super) async fn first_frame<T>(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    read: fn(&mut BytesMut) -> Result<Option<T>, WireError>,
) -> Result<T, PeerError> {
    loop {
        if let Some(frame) = read(buffer).map_err(PeerFault::Hello)? {
            return Ok(frame);
        }
        buffer.reserve(HELLO_READ_BYTES);
        if stream.read_buf(buffer).await? == 0 {
            return Err(PeerError::Closed);
        }
    }
}
