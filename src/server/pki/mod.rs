//! Certificates, private keys, and the TLS settings made from them. Start at `tls.rs`.
//!
//! The certificate of a node carries one URI name, `spiffe://<cluster>/node/<name>`. TLS proves
//! that the peer holds a certificate signed by the cluster's CA. TLS does *not* prove which node
//! the peer is, because the same CA signs the certificates of all nodes. So there are two separate
//! checks:
//!
//! - The **chain** (signatures, dates, purpose) is checked here, by rustls and webpki, on both
//!   sides.
//! - The **identity** is read from the certificate by [`peer_identity`]. `peer/` compares it byte
//!   for byte, on both sides of a connection and with the sender of every frame.
//!
//! The types:
//!
//! - [`Identity`]: the cluster and node name in a certificate. Wildcards, escapes and several names
//!   are not allowed.
//! - [`Credentials`]: a node's own certificate chain, key and trusted roots. Unusable credentials
//!   are refused with an error message at the start, not at the first connection.
//! - [`TlsConfigs`]: the TLS settings made from credentials: TLS 1.3 only, both sides
//!   authenticated, no session resumption.
//! - [`LiveTls`]: the current TLS settings of a running node. They are replaced as a whole or not
//!   at all.
//! - [`Expiry`]: when a certificate expires, and how urgent the warning is.
//! - [`Authority`]: a small private CA, which signs the certificates that `enroll/` has approved.
//! - [`JoinToken`], [`Pin`], [`KeyRequest`]: used by a host without a certificate to request one.
//!
//! There are no revocation lists. To exclude a node, remove it from the membership; its certificate
//! expires soon. Revocation lists have caused several denials of service in webpki
//! (RUSTSEC-2026-0049, -0104). Name constraints of a CA are not relied on either
//! (RUSTSEC-2026-0098): `peer/` compares the name itself.

mod agent_token;
mod authority;
mod credentials;
mod error;
mod expiry;
mod exposure;
mod files;
mod first_key;
#[cfg(test)]
mod hostile_test;
mod identity;
mod join_token;
mod pem;
mod pin;
mod pinned;
mod pipes;
mod previous;
mod reload;
#[cfg(test)]
mod reload_test;
mod request;
mod tls;

#[cfg(test)]
mod pki_test;

pub use agent_token::AgentToken;
pub(crate) use agent_token::{Urgency, agent_key};
pub use authority::{Authority, Issued, Validity, is_signed_successor};
pub use credentials::Credentials;
pub use error::{IdentityFault, PkiError, TokenFault};
pub use expiry::{EXPIRY_WARNING, Expiry, ExpiryKind, Renewal, not_after};
pub use exposure::{GuardedFiles, loose_secret, public_secret};
pub(crate) use files::drain_pipe;
pub use files::{read_pem, replace_file, replace_obstacle};
pub(crate) use first_key::first_key;
pub use identity::{Identity, peer_identity};
pub use join_token::{JoinToken, is_token_id, is_valid_proof};
pub use pin::Pin;
pub use pinned::pinned_client;
pub(crate) use pipes::is_pipe;
pub(crate) use previous::{Pair, PreviousCertificates};
pub use reload::{LiveTls, TlsFollower};
pub use request::{CheckedRequest, KeyRequest};
pub use tls::{ALPN, ALPN_JOIN, TlsConfigs};
