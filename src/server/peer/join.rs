//! The connection on which a host requests a certificate, or a member requests the status of this
//! node: one request, one response.
//!
//! `join_queue.rs` fetches the response from the daemon.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use quorumd_base::limits;
use quorumd_engine::wire::{
    HelloRefusal, JoinAnswer, JoinRefusal, JoinRequest, encode_join_answer, encode_join_request,
    read_join_answer, read_join_request,
};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, DnsName, ServerName};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, TlsStream};

use super::hello::{HANDSHAKE_TIMEOUT, first_frame};
use super::links::LinkContext;
use super::transport::socket;
use super::{JoinRequester, PeerError, PeerFault};
use crate::pki::{ALPN_JOIN, Identity, first_key, not_after, peer_identity};

/// How long a member may take to respond. It may have to ask the leader first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for closing a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The label for exported keying material (RFC 8446, section 7.5).
const EXPORTER_LABEL: &[u8] = b"EXPORTER-quorumd-join";

/// A connection to a member, ready to send a request for a certificate.
pub struct JoinCall {
    stream: TlsStream<TcpStream>,
    identity: Identity,
    exporter: [u8; 32],
}

impl JoinCall {
    /// Dials a member. `client` determines which CA must have signed the member's certificate. The
    /// caller checks which node the certificate names. Takes at most some seconds.
    pub async fn dial(client: Arc<ClientConfig>, address: &str) -> Result<Self, PeerError> {
        let socket = socket::connect(address).await?;
        let unused = DnsName::try_from("quorumd.invalid").expect("a constant that is a DNS name");
        let connecting = TlsConnector::from(client).connect(ServerName::DnsName(unused), socket);
        let stream =
            timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| PeerError::TimedOut)??;
        let stream = TlsStream::from(stream);
        let identity = identity(&stream)?.ok_or(PeerFault::CertificateMissing)?;
        let exporter = exporter(&stream)?;
        Ok(Self { stream, identity, exporter })
    }

    /// The node that the member's certificate names.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the IP address from which this host reaches the member.
    pub(crate) fn local_ip(&self) -> std::io::Result<std::net::IpAddr> {
        Ok(self.stream.get_ref().0.local_addr()?.ip().to_canonical())
    }

    /// A value that only the two ends of this connection can derive.
    pub fn exporter(&self) -> &[u8; 32] {
        &self.exporter
    }

    /// Sends the request and returns the response. After an error it is unknown whether the member
    /// processed the request; a retry is safe.
    pub async fn ask(mut self, request: &JoinRequest) -> Result<JoinAnswer, PeerError> {
        let conversation = async {
            self.stream.write_all(&encode_join_request(request)).await?;
            self.stream.flush().await?;
            first_frame(&mut self.stream, &mut BytesMut::new(), read_join_answer).await
        };
        let limit = HANDSHAKE_TIMEOUT + RESPONSE_TIMEOUT;
        let response = timeout(limit, conversation).await.map_err(|_| PeerError::TimedOut)??;
        // The response has been received, so an error while closing does not matter.
        let _ = timeout(CLOSE_TIMEOUT, self.stream.shutdown()).await;
        Ok(response)
    }
}

/// A request for a certificate that was received completely.
pub(super) struct ReceivedJoinRequest {
    stream: TlsStream<TcpStream>,
    requester: JoinRequester,
    request: JoinRequest,
}

/// The listener's side up to the request. This is part of the handshake, so the limits of a
/// handshake apply.
pub(super) async fn receive(
    shared: &LinkContext,
    mut stream: TlsStream<TcpStream>,
) -> Result<ReceivedJoinRequest, PeerError> {
    let identity = identity(&stream)?;
    if identity.as_ref().is_some_and(|it| it.cluster() != shared.options.cluster_name) {
        return Err(PeerFault::HelloRefused(HelloRefusal::CertificateCluster).into());
    }
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let expired = certificate.and_then(not_after).filter(|end| *end < SystemTime::now());
    let requester = JoinRequester {
        identity,
        expired,
        not_after: certificate.and_then(not_after),
        first_key: certificate.and_then(first_key),
        exporter: exporter(&stream)?,
    };
    let request = first_frame(&mut stream, &mut BytesMut::new(), read_join_request).await?;
    Ok(ReceivedJoinRequest { stream, requester, request })
}

/// Passes the request to the daemon and sends the response. The handshake has ended, so its slot is
/// free for other connections. At most [`AT_ONCE_MAX`] requests are handled at once.
pub(super) async fn respond(
    shared: &LinkContext,
    received_request: ReceivedJoinRequest,
) -> Result<(), PeerError> {
    let ReceivedJoinRequest { mut stream, requester, request } = received_request;
    let place = shared.joins.try_acquire();
    let response = if place.is_ok() {
        let response =
            timeout(RESPONSE_TIMEOUT, shared.join_queue.request(requester, request)).await;
        response.ok().flatten().unwrap_or(JoinAnswer::Refused(JoinRefusal::NotReady))
    } else {
        JoinAnswer::Refused(JoinRefusal::Busy)
    };
    let sending = async {
        stream.write_all(&encode_join_answer(&response)).await?;
        stream.flush().await?;
        stream.shutdown().await
    };
    timeout(HANDSHAKE_TIMEOUT, sending).await.map_err(|_| PeerError::TimedOut)??;
    match response {
        JoinAnswer::Refused(refusal) => Err(PeerFault::JoinRefused(refusal).into()),
        JoinAnswer::Ask { .. } | JoinAnswer::Issued(_) | JoinAnswer::Status { .. } => Ok(()),
    }
}

/// Returns the node that the other side's certificate names, or `None` if the other side presented
/// no certificate.
fn identity(stream: &TlsStream<TcpStream>) -> Result<Option<Identity>, PeerError> {
    let (_, connection) = stream.get_ref();
    if connection.alpn_protocol() != Some(ALPN_JOIN) {
        return Err(PeerFault::Alpn.into());
    }
    let certificates: &[CertificateDer<'_>] = connection.peer_certificates().unwrap_or_default();
    if certificates.is_empty() {
        return Ok(None);
    }
    peer_identity(certificates).map(Some).map_err(|fault| PeerFault::Identity(fault).into())
}

fn exporter(stream: &TlsStream<TcpStream>) -> Result<[u8; 32], PeerError> {
    let exported = match stream {
        TlsStream::Client(stream) => {
            stream.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, None)
        }
        TlsStream::Server(stream) => {
            stream.get_ref().1.export_keying_material([0; 32], EXPORTER_LABEL, None)
        }
    };
    exported.map_err(|error| PeerError::from(&error))
}

/// Requests for certificates that are handled at once.
pub(super) const AT_ONCE_MAX: usize = limits::JOINS_AT_ONCE_MAX;
