//! The reasons why a link is refused or lost.
//!
//! The enums are closed and contain no text from the peer, so that each log line can be traced to
//! one line of code. Each message is written for an operator who sees only the log. `refusals.rs`
//! decides which of them are logged.

use std::io;

use quorumd_engine::wire::{HelloRefusal, JoinRefusal, WireError};
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use crate::pki::IdentityFault;

/// The reason why there is no link with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The peer ended the TLS handshake with an alert.
    #[error(
        "the peer ended the handshake with the alert {0:?}: it does not accept this node's \
         certificate or settings; see the peer's log for the reason"
    )]
    Alert(AlertDescription),
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// This node refuses the peer.
    #[error("{0}")]
    Fault(PeerFault),
    /// The peer refuses this node.
    #[error("the peer refuses this node: {0}")]
    Refused(HelloRefusal),
    /// The peer did not respond before the timeout.
    #[error("the peer did not respond in time; check the address, the network and the peer's load")]
    TimedOut,
    /// The TCP connection could not be opened.
    #[error(
        "the peer cannot be reached ({0}); check that it is running and that its address is \
         correct"
    )]
    Unreachable(io::ErrorKind),
    /// The host name in the peer's address has no IP address.
    #[error("the peer's host name cannot be resolved; check its spelling and its DNS record")]
    Unresolved,
}

/// The fault for which this node refuses a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerFault {
    /// The peer does not offer the application protocol of links.
    #[error(
        "the peer does not offer the protocol quorumd/1: another program uses the peer port; find \
        it by its address"
    )]
    Alpn,
    /// The peer's certificate has expired.
    #[error("the peer's certificate has expired: issue a new one for that node")]
    CertificateExpired,
    /// The peer's certificate is unusable for a reason that has no variant of its own.
    #[error(
        "the peer's certificate cannot be used for both directions of the peer port: issue a new \
        one for that node"
    )]
    CertificateInvalid,
    /// The peer's certificate is signed by a CA that this node does not trust.
    #[error(
        "the peer's certificate is not signed by a trusted authority: issue one with this \
         cluster's CA, or let the host join again if it has missed a CA rotation; if that host was \
         reinstalled and ran `quorumd init`, it is a second cluster now, and must join with \
         `quorumctl token create --replace`; a node with `voters` needs the current secret instead"
    )]
    CertificateIssuer,
    /// The peer presented no certificate.
    #[error(
        "the peer presented no certificate: another program uses the peer port; find it by its \
        address"
    )]
    CertificateMissing,
    /// The peer's certificate is not valid yet.
    #[error("the peer's certificate is not valid yet: compare the clocks of both hosts")]
    CertificateNotYetValid,
    /// The peer sent a frame that cannot be decoded.
    #[error("the peer sent an unreadable frame ({0}): compare the versions of both nodes")]
    Frame(WireError),
    /// The peer's hello, or its response to this node's hello, cannot be decoded.
    #[error("the peer's hello is unreadable ({0}): compare the versions of both nodes")]
    Hello(WireError),
    /// The peer's certificate does not name a node.
    #[error("the peer's certificate does not name a node: {0}; issue one that does")]
    Identity(IdentityFault),
    /// The peer supports no TLS version or cipher suite that this node supports.
    #[error(
        "the peer does not support TLS 1.3: another program uses the peer port; find it by its \
        address"
    )]
    Incompatible,
    /// The peer requested a certificate or this node's status, and the request was refused.
    #[error("the peer's request for a certificate or a status is refused: {0}")]
    JoinRefused(JoinRefusal),
    /// The peer sent bytes that are not TLS.
    #[error(
        "the peer does not use TLS: another program uses the peer port; find it by its address"
    )]
    NotTls,
    /// This node runs on a copy of a volume, and the address is that of a real member.
    #[error(
        "this data directory is a copy, and does not dial the cluster that it came from; if that \
         cluster is gone for good, delete the file `originals` in it, and restart the daemon"
    )]
    Original,
    /// Another daemon with the peer's identity still has a link with this node.
    #[error(
        "another daemon is still connected as this member: unless the member has just restarted, \
         one of the two runs on a copy of the member's disk; stop the copy"
    )]
    SecondDaemon,
    /// The sender named in a consensus message is not the node of the link.
    #[error(
        "the peer sent a message in another node's name: check that host, its program is not \
        quorumd"
    )]
    SenderForged,
    /// Any other failure of the TLS protocol.
    #[error("the TLS handshake failed: check that host, its program is not quorumd")]
    Tls,
    /// One address has too many connections in their handshake.
    #[error(
        "too many unfinished connections from this address: find the program there that opens them"
    )]
    TooManyConnections,
    /// The peer's hello is well-formed, but this node refuses it.
    #[error("this node refuses the peer: {0}")]
    HelloRefused(HelloRefusal),
}

impl PeerError {
    /// Returns true if the error is expected in normal operation: the peer is down or not ready
    /// yet, or the members have changed. The status reports a link that stays down.
    pub(crate) fn is_ordinary(self) -> bool {
        use HelloRefusal::{NotReady, Removed, Unknown, WrongNode};

        matches!(
            self,
            PeerError::Closed
                | PeerError::Fault(PeerFault::HelloRefused(NotReady | Removed))
                | PeerError::Refused(NotReady | Removed | Unknown | WrongNode)
                | PeerError::TimedOut
                | PeerError::Unreachable(_)
                | PeerError::Unresolved
        )
    }
}

impl From<io::Error> for PeerError {
    fn from(error: io::Error) -> Self {
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        match (tls, error.kind()) {
            (Some(tls), _) => PeerError::from(tls),
            (
                None,
                io::ErrorKind::BrokenPipe
                | io::ErrorKind::ConnectionAborted
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::UnexpectedEof,
            ) => PeerError::Closed,
            (None, io::ErrorKind::TimedOut) => PeerError::TimedOut,
            (None, kind) => PeerError::Unreachable(kind),
        }
    }
}

impl From<PeerFault> for PeerError {
    fn from(fault: PeerFault) -> Self {
        PeerError::Fault(fault)
    }
}

impl From<&Error> for PeerError {
    fn from(error: &Error) -> Self {
        PeerError::Fault(match error {
            Error::AlertReceived(alert) => return PeerError::Alert(*alert),
            Error::InvalidCertificate(reason) => certificate_fault(reason),
            Error::InvalidMessage(_) => PeerFault::NotTls,
            Error::NoApplicationProtocol => PeerFault::Alpn,
            Error::NoCertificatesPresented => PeerFault::CertificateMissing,
            Error::PeerIncompatible(
                PeerIncompatible::NoCertificateRequestSignatureSchemesInCommon,
            ) => PeerFault::CertificateInvalid,
            Error::PeerIncompatible(_) => PeerFault::Incompatible,
            _ => PeerFault::Tls,
        })
    }
}

fn certificate_fault(reason: &CertificateError) -> PeerFault {
    match reason {
        CertificateError::BadSignature | CertificateError::UnknownIssuer => {
            PeerFault::CertificateIssuer
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            PeerFault::CertificateExpired
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            PeerFault::CertificateNotYetValid
        }
        _ => PeerFault::CertificateInvalid,
    }
}
