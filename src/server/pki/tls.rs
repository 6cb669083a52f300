//! Makes the TLS settings of the peer port, and verifies the certificate chains of peers.
//!
//! `identity.rs` reads which node a verified certificate names, and `peer/` compares the name.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use quorumd_base::limits;
use quorumd_support::os::since_1970;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::ring::default_provider;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, RootCertStore, ServerConfig, SignatureScheme,
};

use super::agent_token::{ALPN_AGENT, KeyOwner};
use crate::pki::{Credentials, Identity, Pin, PkiError, not_after};

/// The application protocol of links between members. A connection that did not agree on it is
/// closed.
pub const ALPN: &[u8] = b"quorumd/1";
/// The application protocol with which a host requests a certificate, on the same port.
pub const ALPN_JOIN: &[u8] = b"quorumd-join/1";

/// A node's TLS settings for accepted and for dialed connections.
///
/// All of them allow only TLS 1.3 and one application protocol, and neither resumption nor early
/// data. Both sides are authenticated, except in `join_server`.
///
/// Resumption is off because a resumed session would keep the identity of the first handshake, even
/// after a root was removed. Handshakes are rare here, because links live for days.
#[derive(Clone, Debug)]
pub struct TlsConfigs {
    /// The identity of this node.
    pub identity: Identity,
    /// Settings for accepted links.
    pub server: Arc<ServerConfig>,
    /// Settings for dialed links.
    pub client: Arc<ClientConfig>,
    /// Settings for accepted connections of hosts that request a certificate. Only here the other
    /// side may have no certificate. The node's own chain is sent along with its root; see
    /// `pinned.rs`.
    pub join_server: Arc<ServerConfig>,
    /// Settings for dialing a member to request this node's next certificate.
    pub join_client: Arc<ClientConfig>,
    /// Settings for accepted connections of agents.
    pub agent_server: Arc<ServerConfig>,
    /// The pin of the CA that has signed this node's certificate, as text.
    pub(crate) issuer: Option<String>,
    /// The pins of all trusted CAs, as text.
    pub(crate) trusted: Vec<String>,
    verifier: Arc<ChainVerifier>,
}

impl TlsConfigs {
    /// Makes the settings from a node's credentials.
    ///
    /// Fails if the roots cannot verify clients. This cannot happen with checked credentials.
    pub fn new(credentials: &Credentials) -> Result<TlsConfigs, PkiError> {
        configs(credentials).map_err(|source| PkiError::Usage {
            path: credentials.identity().to_string().into(),
            source,
        })
    }

    /// Checks whether a peer with this chain would be accepted at `now`. Used for connections that
    /// were accepted with former settings.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: SystemTime) -> Result<(), Error> {
        let now = UnixTime::since_unix_epoch(since_1970(now));
        let (end_entity, intermediates) =
            chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verifier.verify_both_ways(end_entity, intermediates, now)
    }
}

fn configs(credentials: &Credentials) -> Result<TlsConfigs, Error> {
    let verifier = Arc::new(ChainVerifier::new(Arc::clone(&credentials.roots))?);
    let provider = Arc::new(default_provider());
    let own = Arc::new(SingleCertAndKey::from(Arc::clone(&credentials.certified)));

    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::clone(&verifier) as Arc<dyn ClientCertVerifier>)
        .with_cert_resolver(Arc::clone(&own) as Arc<_>);
    server.alpn_protocols = vec![ALPN.to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    server.max_early_data_size = 0;

    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&verifier) as Arc<dyn ServerCertVerifier>)
        .with_client_cert_resolver(own);
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = Resumption::disabled();
    client.enable_early_data = false;
    let mut join_client = client.clone();
    join_client.enable_sni = false;
    join_client.alpn_protocols = vec![ALPN_JOIN.to_vec()];
    let hosts = OptionalClientAuth(ChainVerifier::new(Arc::clone(&credentials.roots))?);
    let agents = KeyOwner(verifier.algorithms);
    Ok(TlsConfigs {
        identity: credentials.identity().clone(),
        server: Arc::new(server),
        client: Arc::new(client),
        join_server: Arc::new(pinned_server(credentials, Arc::new(hosts), ALPN_JOIN)?),
        agent_server: Arc::new(pinned_server(credentials, Arc::new(agents), ALPN_AGENT)?),
        join_client: Arc::new(join_client),
        issuer: credentials.issuer().as_ref().map(Pin::to_string),
        trusted: credentials.trusted().iter().map(Pin::to_string).collect(),
        verifier,
    })
}

/// Returns the settings for clients that know only the pin of the CA.
fn pinned_server(
    credentials: &Credentials,
    clients: Arc<dyn ClientCertVerifier>,
    protocol: &[u8],
) -> Result<ServerConfig, Error> {
    let CertifiedKey { cert, key, ocsp } = &*credentials.certified;
    // Only this root, because members that request a renewal refuse a long chain.
    let issuer = credentials.issuer();
    let root = credentials.authorities.iter().find(|root| Pin::of(root) == issuer);
    let chain = cert.iter().chain(root).cloned().collect();
    let own = CertifiedKey { cert: chain, key: Arc::clone(key), ocsp: ocsp.clone() };
    let mut server = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    server.alpn_protocols = vec![protocol.to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    server.max_early_data_size = 0;
    Ok(server)
}

/// Implements the methods of a verifier that check the signature of a handshake, with the
/// algorithms in a field.
macro_rules! tls13_signatures {
    ($($field:tt).+) => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.$($field).+)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$($field).+.supported_schemes()
        }
    };
}
pub(super) use tls13_signatures;

/// Like [`ChainVerifier`], but a client may have no certificate, or an expired one that it wants
/// to renew. `peer/` tells the issuer which it is.
#[derive(Debug)]
struct OptionalClientAuth(ChainVerifier);

impl ClientCertVerifier for OptionalClientAuth {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        ClientCertVerifier::root_hint_subjects(&self.0)
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let end = not_after(end_entity).and_then(|end| end.duration_since(UNIX_EPOCH).ok());
        let last_valid = end.map_or(now, |end| now.min(UnixTime::since_unix_epoch(end)));
        self.0.verify_client_cert(end_entity, intermediates, last_valid)
    }

    tls13_signatures!(0.algorithms);
}

/// Verifies a peer's chain against the trusted roots, for both directions, without comparing names.
///
/// rustls would compare the DNS names in the certificate with the dialed address. Nodes have URI
/// names, and their addresses change, so this comparison is omitted here. `peer/` compares the
/// identity directly after the handshake, before it sends data or uses received data.
///
/// - webpki always checks signatures, dates, key usage and path constraints.
/// - Chains that are too long, and certificates that are too large, are refused before that.
#[derive(Debug)]
pub(super) struct ChainVerifier {
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ChainVerifier {
    pub(super) fn new(roots: Arc<RootCertStore>) -> Result<Self, Error> {
        let provider: CryptoProvider = default_provider();
        let algorithms = provider.signature_verification_algorithms;
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::new(provider))
                .build()
                .map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { roots, clients, algorithms })
    }

    /// Verifies a chain both as a server's and as a client's, because a node is both.
    pub(super) fn verify_both_ways(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify_as_server(end_entity, intermediates, now)?;
        self.verify_client_cert(end_entity, intermediates, now).map(|_| ())
    }

    fn verify_as_server(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        check_size(end_entity, intermediates)?;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.algorithms.all;
        let roots = &self.roots;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
    }
}

/// Limits the work that a stranger's chain can cause (RUSTSEC-2023-0052, -0053).
fn check_size(
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), Error> {
    let bytes_max = limits::CERTIFICATE_BYTES_MAX;
    let too_large = end_entity.len() > bytes_max
        || intermediates.len() + 1 > limits::CERTIFICATE_CHAIN_MAX
        || intermediates.iter().any(|certificate| certificate.len() > bytes_max);
    if too_large {
        return Err(CertificateError::ApplicationVerificationFailure.into());
    }
    Ok(())
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_as_server(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures!(algorithms);
}

impl ClientCertVerifier for ChainVerifier {
    /// Returns no names, so that strangers do not learn which CAs this node trusts. A peer needs no
    /// hint, because it has only one certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_size(end_entity, intermediates)?;
        self.clients.verify_client_cert(end_entity, intermediates, now)
    }

    tls13_signatures!(algorithms);
}
