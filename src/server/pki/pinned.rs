//! TLS settings for a host that has no certificate yet, and knows only the pin of the CA.
//!
//! The member that it dials sends the CA's certificate together with its own chain. That
//! certificate is accepted as a root only if its key has the pin. An attacker in between has no
//! certificate of that CA, so the handshake fails before the host sends anything. The caller
//! compares the cluster and node in the member's certificate.

use std::sync::Arc;

use quorumd_base::limits;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::ring::default_provider;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, PeerIncompatible, RootCertStore,
    SignatureScheme,
};

use super::tls::tls13_signatures;
use super::{ALPN_JOIN, Pin, PkiError, peer_identity};

/// Returns the TLS settings for dialing a member without a certificate. The member's CA must have
/// `pin`.
pub fn pinned_client(pin: Pin) -> Result<Arc<ClientConfig>, PkiError> {
    config(vec![pin], None).map(Arc::new)
}

/// The same for any of several CAs. With `cluster`, the certificate must also name a node of that
/// cluster.
pub(super) fn config(pins: Vec<Pin>, cluster: Option<String>) -> Result<ClientConfig, PkiError> {
    let provider = Arc::new(default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(PinnedVerifier { pins, cluster, algorithms });
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])
        .map_err(|source| PkiError::Usage { path: "(pinned)".into(), source })?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    client.alpn_protocols = vec![ALPN_JOIN.to_vec()];
    client.resumption = Resumption::disabled();
    client.enable_early_data = false;
    client.enable_sni = false;
    Ok(client)
}

/// Verifies a chain against the certificate in it whose key has one of the pins.
#[derive(Debug)]
struct PinnedVerifier {
    pins: Vec<Pin>,
    cluster: Option<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let bytes_max = limits::CERTIFICATE_BYTES_MAX;
        let mut all = intermediates.iter().chain([end_entity]);
        if intermediates.len() > limits::JOIN_CHAIN_MAX || all.any(|one| one.len() > bytes_max) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        let mut roots = RootCertStore::empty();
        for certificate in intermediates {
            if Pin::of(certificate).is_some_and(|pin| self.pins.contains(&pin)) {
                roots.add(certificate.clone().into_owned())?;
            }
        }
        if roots.is_empty() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms)?;
        if let Some(cluster) = &self.cluster
            && !peer_identity(std::slice::from_ref(end_entity))
                .is_ok_and(|identity| identity.cluster() == cluster)
        {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures!(algorithms);
}
