//! Agent tokens, and the TLS settings of both ends of an agent's connection.
//!
//! A token has the form of a join token, with another prefix. The agent presents the public half of
//! its secret as a raw key (RFC 7250), and the members' files list the fingerprint of that key. The
//! CA signs nothing, so no agent can pass as a node, and nothing expires.

use std::path::Path;
use std::sync::Arc;

use quorumd_support::os::decode_text;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ClientHello;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    SignatureScheme,
};

use super::files::{read_bounded, write_new};
use super::{JoinToken, Pin, PkiError, TokenFault, pinned};

/// The application protocol between agents and members.
pub(super) const ALPN_AGENT: &[u8] = b"quorumd-agent/1";
/// An agent offers this second protocol to state [`Urgency::Holder`]. No member selects it.
const ALPN_HOLDER: &[u8] = b"quorumd-holder";
const PREFIX: &str = "qa1.";
/// Keeps the key apart from that of a join token.
const PURPOSE: &[u8] = b"quorumd agent token 1";
/// What precedes the seed of an Ed25519 key in PKCS #8 (RFC 8410, section 7).
const PKCS8_HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// How soon an agent needs its connection. It says so before it has proved anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// A caller loses a lock, an election or a lease if the agent has to wait.
    Holder,
    Ordinary,
}

impl Urgency {
    pub(crate) fn of(hello: &ClientHello<'_>) -> Self {
        let mut offered = hello.alpn().into_iter().flatten();
        if offered.any(|it| it == ALPN_HOLDER) { Self::Holder } else { Self::Ordinary }
    }
}

/// The credentials of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentToken {
    /// Where members serve agents.
    pub addresses: Vec<String>,
    parts: JoinToken,
}

impl AgentToken {
    /// Creates a token with a new secret, for the cluster whose CA has this pin.
    pub fn create(cluster: &str, pin: Pin, addresses: Vec<String>) -> Self {
        Self { parts: JoinToken::create(cluster, pin, addresses.clone()), addresses }
    }

    /// Returns the token with the same key for another CA, or `None` if it is of another cluster.
    pub(crate) fn renewed(mut self, cluster: &str, pin: Pin) -> Option<Self> {
        self.parts.pin = pin;
        (self.parts.cluster == cluster).then_some(self)
    }

    /// Reads a token from a file.
    pub fn load(path: &Path) -> Result<Self, PkiError> {
        let invalid = |why: &str| PkiError::Form { path: path.to_owned(), why: why.to_owned() };
        let bytes = read_bounded(path)
            .map_err(|source| PkiError::File { path: path.to_owned(), source })?;
        let text = decode_text(&bytes).map_err(|error| invalid(&error.to_string()))?;
        let parts = JoinToken::parse_after(PREFIX, &text).map_err(|fault| match fault {
            TokenFault::Checksum | TokenFault::Form => {
                invalid("the agent token is incomplete or mistyped; copy it again")
            }
            TokenFault::Prefix => {
                invalid("this is not an agent token: create one with `quorumd agent-token`")
            }
        })?;
        Ok(Self { addresses: parts.addresses.clone(), parts })
    }

    /// Writes the token with mode 0600. An existing file is never overwritten.
    pub fn save(&self, path: &Path) -> Result<(), PkiError> {
        write_new(path, 0o600, &(self.parts.reveal_after(PREFIX) + "\n"))
    }

    /// Returns the text by which a rule lists this token. It is not secret.
    pub fn key(&self) -> String {
        agent_key(&self.key_pair().cert[0])
    }

    /// Returns the pin of the CA that the token names.
    pub(crate) fn ca(&self) -> Pin {
        self.parts.pin
    }

    /// Returns the TLS settings for dialing a member, which must be a node of the token's cluster
    /// with a certificate from the pinned CA.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, PkiError> {
        self.client_config_with(&[], Urgency::Ordinary)
    }

    /// The same, but the certificate may also be from one of `other_cas`.
    pub(crate) fn client_config_with(
        &self,
        other_cas: &[Pin],
        urgency: Urgency,
    ) -> Result<Arc<ClientConfig>, PkiError> {
        let pins = [&[self.parts.pin], other_cas].concat();
        let mut client = pinned::config(pins, Some(self.parts.cluster.clone()))?;
        client.alpn_protocols = vec![ALPN_AGENT.to_vec()];
        if urgency == Urgency::Holder {
            client.alpn_protocols.push(ALPN_HOLDER.to_vec());
        }
        client.client_auth_cert_resolver =
            Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::new(self.key_pair())));
        Ok(Arc::new(client))
    }

    fn key_pair(&self) -> CertifiedKey {
        let pkcs8 = [PKCS8_HEAD, self.parts.seed(PURPOSE).as_ref()].concat();
        let key = any_eddsa_type(&pkcs8.into()).expect("any 32 bytes are a valid Ed25519 seed");
        let public = key.public_key().expect("an Ed25519 key has a public half").to_vec();
        CertifiedKey::new(vec![public.into()], key)
    }
}

/// Returns the text by which a rule lists the raw key that an agent has presented.
pub(crate) fn agent_key(presented: &CertificateDer<'_>) -> String {
    Pin::of_key(presented).to_string()
}

/// Checks only that the client owns its key. The port looks the key up, so that it can tell an
/// agent why it is refused.
#[derive(Debug)]
pub(super) struct KeyOwner(pub WebPkiSupportedAlgorithms);

impl ClientCertVerifier for KeyOwner {
    fn requires_raw_public_keys(&self) -> bool {
        true
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Other schemes would let a stranger choose a key that is slow to check.
        if signature.scheme != SignatureScheme::ED25519 {
            return Err(PeerIncompatible::NoSignatureSchemesInCommon.into());
        }
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
