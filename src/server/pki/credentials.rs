//! Checks this node's own certificate, key and trusted roots before they are used.
//!
//! `tls.rs` makes the TLS settings from them.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorumd_support::os::since_1970;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::identity::peer_identity;
use super::tls::ChainVerifier;
use super::{Expiry, Identity, Pin, PkiError, files};

/// A node's own certificate chain and key, and the roots that the node trusts.
///
/// - When the credentials were checked, the certificate was signed by one of the roots, usable in
///   both directions, and for this key. It was valid, unless it is from
///   [`load_undated`](Self::load_undated).
/// - The certificate names exactly one node.
#[derive(Clone)]
pub struct Credentials {
    identity: Identity,
    not_before: SystemTime,
    not_after: SystemTime,
    pub(super) certified: Arc<CertifiedKey>,
    /// The certificates of the trusted roots, which are sent to hosts that join.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) roots: Arc<RootCertStore>,
    /// Kept, because finding it verifies signatures, and an idle daemon looks it up regularly.
    issuer: OnceLock<Option<Pin>>,
}

/// The files from which certificate, key and roots were read, for error messages.
struct Sources {
    certificate: PathBuf,
    key: PathBuf,
    authority: PathBuf,
}

impl Sources {
    fn in_memory() -> Self {
        Self {
            certificate: PathBuf::from("(certificate in memory)"),
            key: PathBuf::from("(key in memory)"),
            authority: PathBuf::from("(CA in memory)"),
        }
    }
}

impl Credentials {
    /// Reads three PEM files: the chain (own certificate first), its key, and one or more trusted
    /// roots.
    ///
    /// Fails if the credentials could not be used now.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Self, PkiError> {
        let credentials = Self::load_undated(certificate, key, authority)?;
        credentials.check_dates(certificate)?;
        Ok(credentials)
    }

    /// Like [`load`](Self::load), but the certificate may have expired, or not be valid yet.
    pub fn load_undated(
        certificate: &Path,
        key: &Path,
        authority: &Path,
    ) -> Result<Self, PkiError> {
        let sources = Sources {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            authority: authority.to_owned(),
        };

        // A renewal between two reads of one file would give the key of another certificate.
        let certificate_pem = files::read_pem(certificate)?;
        let key_pem =
            if key == certificate { certificate_pem.clone() } else { files::read_pem(key)? };
        let authority_pem = files::read_pem(authority)?;
        let texts = [&certificate_pem, &key_pem, &authority_pem].map(String::as_bytes);
        check_undated(&sources, texts)
    }

    /// Like [`load_undated`](Self::load_undated), for a certificate and its key in one text.
    pub(super) fn from_undated_pair(pair: &str, authority: &str) -> Result<Self, PkiError> {
        check_undated(&Sources::in_memory(), [pair, pair, authority].map(str::as_bytes))
    }

    /// Fails if the certificate, which was read from `path`, is not valid now.
    pub fn check_dates(&self, path: &Path) -> Result<(), PkiError> {
        match SystemTime::now() {
            now if now < self.not_before => Err(PkiError::NotYetValid { path: path.to_owned() }),
            now if now > self.not_after => Err(PkiError::Expired { path: path.to_owned() }),
            _ => Ok(()),
        }
    }

    /// Reads strict PEM from memory, and checks the validity at `now`.
    pub fn from_pem(
        certificate: &str,
        key: &str,
        authority: &str,
        now: SystemTime,
    ) -> Result<Self, PkiError> {
        let texts = [certificate, key, authority].map(str::as_bytes);
        check_credentials(&Sources::in_memory(), texts, now)
    }

    /// The node that the certificate names.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns when the certificate and the trusted roots expire. The own certificate comes first.
    pub fn expiries(&self) -> Vec<Expiry> {
        Expiry::of(self)
    }

    /// Returns true if `other` has the same certificates, and so the same key. Files that were
    /// written again without a change need not be loaded again.
    pub fn same_as(&self, other: &Credentials) -> bool {
        self.certified.cert == other.certified.cert && self.authorities == other.authorities
    }

    /// The last moment at which the certificate is valid.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }

    /// The first moment at which the certificate is valid.
    pub fn not_before(&self) -> SystemTime {
        self.not_before
    }

    /// Returns the pins of the trusted roots.
    pub fn trusted(&self) -> BTreeSet<Pin> {
        self.authorities.iter().filter_map(Pin::of).collect()
    }

    /// Returns true if both roots are trusted, and `later` follows `earlier` in their file.
    pub fn trusts_after(&self, later: Pin, earlier: Pin) -> bool {
        let pins = self.authorities.iter().filter_map(Pin::of);
        pins.skip_while(|pin| *pin != earlier).skip(1).any(|pin| pin == later)
    }

    /// Returns the pin of the root that signed the certificate, directly or through its chain.
    /// Returns `None` if no root verifies the chain.
    pub fn issuer(&self) -> Option<Pin> {
        let now = self.not_before + Duration::from_secs(1);
        let signs = |root: &&CertificateDer<'static>| {
            let mut store = RootCertStore::empty();
            store.add((*root).clone()).is_ok() && self.chains_to(store, now)
        };
        *self.issuer.get_or_init(|| self.authorities.iter().find(signs).and_then(Pin::of))
    }

    fn chains_to(&self, roots: RootCertStore, at: SystemTime) -> bool {
        let at = UnixTime::since_unix_epoch(since_1970(at));
        let chain = &self.certified.cert;
        ChainVerifier::new(Arc::new(roots))
            .is_ok_and(|verifier| verifier.verify_both_ways(&chain[0], &chain[1..], at).is_ok())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// Checks credentials at the moment of their validity that is nearest to now.
fn check_undated(sources: &Sources, texts: [&[u8]; 3]) -> Result<Credentials, PkiError> {
    let now = SystemTime::now();
    let dates = validity(&certificates(texts[0], &sources.certificate)?[0]);
    let nearest = dates.map_or(now, |(first, last)| now.max(first).min(last));
    check_credentials(sources, texts, nearest)
}

/// Checks certificate chain, key and roots, each as PEM.
fn check_credentials(
    sources: &Sources,
    [certificate, key, authority]: [&[u8]; 3],
    now: SystemTime,
) -> Result<Credentials, PkiError> {
    let chain = certificates(certificate, &sources.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| PkiError::Pem {
        path: sources.key.clone(),
        expected: "private key (unencrypted PKCS#8, SEC1 or PKCS#1)",
    })?;
    let authorities = certificates(authority, &sources.authority)?;
    let roots = Arc::new(roots(&authorities, &sources.authority)?);

    let identity = peer_identity(&chain)
        .map_err(|fault| PkiError::Identity { path: sources.certificate.clone(), fault })?;
    check_chain(sources, &chain, &roots, now)?;
    let (not_before, not_after) = validity(&chain[0]).ok_or_else(|| PkiError::Pem {
        path: sources.certificate.clone(),
        expected: "certificate",
    })?;

    let certified =
        CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| match error {
            Error::InconsistentKeys(_) => PkiError::KeyMismatch {
                path: sources.certificate.clone(),
                key: sources.key.clone(),
            },
            _ => PkiError::Pem {
                path: sources.key.clone(),
                expected: "private key of a kind that TLS 1.3 can use (ECDSA, Ed25519 or RSA)",
            },
        })?;

    let certified = Arc::new(certified);
    let issuer = OnceLock::new();
    Ok(Credentials { identity, not_before, not_after, certified, authorities, roots, issuer })
}

/// Returns all certificates in a PEM text. Fails if there is none.
fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let unusable = || PkiError::Pem { path: path.to_owned(), expected: "certificate" };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|_| unusable())?;
    if found.is_empty() { Err(unusable()) } else { Ok(found) }
}

fn roots(certificates: &[CertificateDer<'static>], path: &Path) -> Result<RootCertStore, PkiError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates {
        store
            .add(certificate.clone())
            .map_err(|_| PkiError::Pem { path: path.to_owned(), expected: "CA certificate" })?;
    }
    Ok(store)
}

/// Verifies the node's own chain in the way every peer will, so that an error is reported here,
/// with a file name.
fn check_chain(
    sources: &Sources,
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    now: SystemTime,
) -> Result<(), PkiError> {
    let verifier = ChainVerifier::new(Arc::clone(roots))
        .map_err(|source| PkiError::Usage { path: sources.authority.clone(), source })?;
    let now = UnixTime::since_unix_epoch(since_1970(now));
    let path = sources.certificate.clone();

    verifier.verify_both_ways(&chain[0], &chain[1..], now).map_err(|error| match error {
        Error::InvalidCertificate(CertificateError::Expired)
        | Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
            PkiError::Expired { path }
        }
        Error::InvalidCertificate(CertificateError::NotValidYet)
        | Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            PkiError::NotYetValid { path }
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer)
        | Error::InvalidCertificate(CertificateError::BadSignature) => {
            PkiError::Issuer { path, authority: sources.authority.clone() }
        }
        source => PkiError::Usage { path, source },
    })
}

/// Returns the first and the last moment at which a certificate is valid, or `None` if the
/// certificate is unreadable or one of them is before 1970.
fn validity(certificate: &CertificateDer<'_>) -> Option<(SystemTime, SystemTime)> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let moment =
        |seconds: i64| UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(seconds).ok()?));
    let validity = parsed.validity();
    Some((moment(validity.not_before.timestamp())?, moment(validity.not_after.timestamp())?))
}
