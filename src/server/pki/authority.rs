//! A small private certificate authority (CA) for nodes. Used by `quorumd dev`, by tests, and by
//! clusters without a PKI of their own.
//!
//! The CA keeps no list of issued certificates, and cannot revoke them. The cluster's membership
//! decides who is a member.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorumd_support::os::since_1970;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SigningKey, date_time_ymd,
};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::identity::single_uri;
use super::{CheckedRequest, Identity, Pin, PkiError, files, pem};

/// File name of the CA's certificate, which is public and copied to every node.
const CERTIFICATE_FILE: &str = "ca.pem";
/// File name of the CA's private key. With this key one can impersonate any node.
const KEY_FILE: &str = "ca.key";
/// Prefix of each text in which a CA signs its successor, so that the signature cannot be used for
/// anything else.
const SUCCESSOR: &str = "quorumd next authority 1\n";
/// How long a CA's own certificate is valid: ten years.
const AUTHORITY_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// How far in the past a certificate's validity begins, so that hosts whose clocks are behind
/// accept it too.
const CLOCK_SKEW: Duration = Duration::from_secs(60 * 60);

/// A private CA of one cluster: its root certificate and key.
pub struct Authority {
    cluster: String,
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// The period in which a certificate is valid, to the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first moment at which the certificate is valid.
    pub not_before: SystemTime,
    /// The last moment at which the certificate is valid.
    pub not_after: SystemTime,
}

/// A certificate with its private key, both as PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate: public.
    pub certificate_pem: String,
    /// The private key: secret.
    pub key_pem: String,
}

impl Validity {
    /// Returns a validity that ends `length` from now. It begins an hour ago, for hosts whose
    /// clocks are behind.
    pub fn from_now(length: Duration) -> Validity {
        let now = SystemTime::now();
        Validity { not_before: now - CLOCK_SKEW, not_after: now + length }
    }

    /// Returns the validity of a node's certificate, which ends `length` from now.
    ///
    /// The validity begins an hour ago, or `length` ago if that is shorter. Renewal is timed from
    /// the first moment of the validity, so a short-lived certificate must not begin long before
    /// now.
    pub fn for_node_certificate(length: Duration) -> Validity {
        let now = SystemTime::now();
        Validity { not_before: now - CLOCK_SKEW.min(length), not_after: now + length }
    }
}

impl Authority {
    /// Creates a CA for `cluster`, valid for ten years, with a new P-256 key.
    pub fn create(cluster: &str) -> Result<Authority, PkiError> {
        let creation_error = |source| PkiError::Creation { subject: cluster.to_owned(), source };
        let params = authority_params(cluster, Validity::from_now(AUTHORITY_VALIDITY))?;
        let key = KeyPair::generate().map_err(creation_error)?;
        let certificate = params.self_signed(&key).map_err(creation_error)?;
        Ok(Authority {
            cluster: cluster.to_owned(),
            certificate_pem: certificate.pem(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Reads a CA that [`Authority::save`] wrote.
    pub fn load(directory: &Path) -> Result<Authority, PkiError> {
        Self::read(directory.join(CERTIFICATE_FILE), directory.join(KEY_FILE))
    }

    /// Reads a CA from a cluster secret: see [`Authority::secret`].
    pub(crate) fn load_secret(path: &Path) -> Result<Authority, PkiError> {
        let mut authority = Self::read(path.to_owned(), path.to_owned())?;
        // The certificate is given to all members, so the key must not stay in its text.
        authority.certificate_pem =
            pem::block(&authority.certificate_pem, "CERTIFICATE").to_owned();
        Ok(authority)
    }

    /// Returns the text of a cluster secret: the key and the certificate.
    pub(crate) fn secret(&self) -> String {
        self.issuer.key().serialize_pem() + &self.certificate_pem
    }

    fn read(certificate_path: PathBuf, key_path: PathBuf) -> Result<Authority, PkiError> {
        let unusable = |path: &Path, expected| PkiError::Pem { path: path.to_owned(), expected };
        let certificate_pem = files::read_pem(&certificate_path)?;
        let key_pem = files::read_pem(&key_path)?;
        let key = KeyPair::from_pem(pem::block(&key_pem, "PRIVATE KEY"))
            .map_err(|_| unusable(&key_path, "private key"))?;
        let certificate = CertificateDer::from_pem_slice(certificate_pem.as_bytes())
            .map_err(|_| unusable(&certificate_path, "certificate"))?;
        let cluster = single_uri(&certificate)
            .ok()
            .and_then(|uri| uri.strip_prefix("spiffe://").map(str::to_owned))
            .filter(|cluster| quorumd_base::is_node_name(cluster))
            .ok_or_else(|| unusable(&certificate_path, "authority made by quorumd"))?;
        if !matches_key(&certificate, &key) {
            return Err(PkiError::KeyMismatch { path: certificate_path, key: key_path });
        }
        // Certificates that are issued depend only on the name, the key usages and the key of these
        // parameters.
        let params = authority_params(&cluster, Validity::from_now(AUTHORITY_VALIDITY))?;
        Ok(Authority { cluster, certificate_pem, issuer: Issuer::new(params, key) })
    }

    /// Writes `ca.pem` and `ca.key` (mode 0600) into an existing directory. Existing files are
    /// never overwritten, because a lost CA key cannot be recreated.
    pub fn save(&self, directory: &Path) -> Result<(), PkiError> {
        let key_pem = self.issuer.key().serialize_pem();
        files::write_new(&directory.join(KEY_FILE), 0o600, &key_pem)?;
        files::write_new(&directory.join(CERTIFICATE_FILE), 0o644, &self.certificate_pem)
    }

    /// Like [`save`](Self::save), but overwrites the files. After a crash, they may not match.
    pub(crate) fn replace(&self, directory: &Path) -> Result<(), PkiError> {
        files::replace_file(&directory.join(KEY_FILE), 0o600, &self.issuer.key().serialize_pem())?;
        files::replace_file(&directory.join(CERTIFICATE_FILE), 0o644, &self.certificate_pem)
    }

    /// Writes a cluster secret with mode 0600. An existing file is never overwritten.
    pub(crate) fn save_secret(&self, path: &Path) -> Result<(), PkiError> {
        files::write_new(path, 0o600, &self.secret())
    }

    /// The cluster for whose nodes this CA signs certificates.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The root certificate that every node trusts, as PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Issues a certificate with a new key for the node `name`.
    pub fn issue(&self, name: &str, validity: Validity) -> Result<Issued, PkiError> {
        let key = KeyPair::generate()
            .map_err(|source| PkiError::Creation { subject: name.to_owned(), source })?;
        let certificate_pem = self.certify(name, &key, None, validity)?;
        Ok(Issued { certificate_pem, key_pem: key.serialize_pem() })
    }

    /// Issues a certificate for the node `name` and the public key in `request`. The rest of the
    /// request is ignored.
    pub fn sign(
        &self,
        request: &CheckedRequest,
        name: &str,
        validity: Validity,
    ) -> Result<String, PkiError> {
        self.certify(name, &request.parsed.public_key, request.first_key, validity)
    }

    /// Returns the pin of the CA key.
    pub fn pin(&self) -> Pin {
        Pin::of_key(&self.issuer.key().subject_public_key_info())
    }

    /// Signs the certificate of the CA that will replace this one.
    pub fn sign_successor(&self, successor_pem: &str) -> Result<String, PkiError> {
        let signed = self.issuer.key().sign(format!("{SUCCESSOR}{successor_pem}").as_bytes());
        let signature = signed
            .map_err(|source| PkiError::Creation { subject: self.cluster.clone(), source })?;
        Ok(URL_SAFE_NO_PAD.encode(signature))
    }

    fn certify(
        &self,
        name: &str,
        key: &impl PublicKeyData,
        first_key: Option<Pin>,
        validity: Validity,
    ) -> Result<String, PkiError> {
        let identity = Identity::new(&self.cluster, name)?;
        let creation_error = |source| PkiError::Creation { subject: identity.to_string(), source };
        let mut params =
            params_with(&identity.to_string(), name, validity).map_err(creation_error)?;
        super::first_key::inherit(&mut params.distinguished_name, first_key);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(key, &self.issuer).map_err(creation_error)?;
        Ok(certificate.pem())
    }
}

impl Issued {
    /// Replaces the file of a node's certificate and key, and that of the CAs that it trusts.
    pub(crate) fn install(
        &self,
        pair: &Path,
        roots: &Path,
        trusted_pem: &str,
    ) -> Result<(), PkiError> {
        files::replace_file(roots, 0o644, trusted_pem)?;
        files::replace_file(pair, 0o600, &(self.certificate_pem.clone() + &self.key_pem))
    }

    /// Writes the certificate and the key (mode 0600) to two files. Existing files are never
    /// overwritten.
    pub fn save(&self, certificate: &Path, key: &Path) -> Result<(), PkiError> {
        files::write_new(key, 0o600, &self.key_pem)?;
        files::write_new(certificate, 0o644, &self.certificate_pem)
    }
}

/// Returns true if one of the CAs in `trusted_pem` has signed this certificate of its successor
/// with [`Authority::sign_successor`].
pub fn is_signed_successor(trusted_pem: &str, successor_pem: &str, signature: &str) -> bool {
    let Ok(signature) = URL_SAFE_NO_PAD.decode(signature) else { return false };
    let signed = format!("{SUCCESSOR}{successor_pem}");
    let mut trusted = CertificateDer::pem_slice_iter(trusted_pem.as_bytes()).filter_map(Result::ok);
    trusted.any(|certificate| {
        X509Certificate::from_der(&certificate).is_ok_and(|(_, parsed)| {
            let key = parsed.public_key().subject_public_key.data.as_ref();
            let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key);
            key.verify(signed.as_bytes(), &signature).is_ok()
        })
    })
}

fn authority_params(cluster: &str, validity: Validity) -> Result<CertificateParams, PkiError> {
    if !quorumd_base::is_node_name(cluster) {
        return Err(PkiError::Name { name: cluster.to_owned() });
    }
    let common_name = format!("quorumd authority of {cluster}");
    let mut params = params_with(&format!("spiffe://{cluster}"), &common_name, validity)
        .map_err(|source| PkiError::Creation { subject: cluster.to_owned(), source })?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    Ok(params)
}

fn params_with(
    uri: &str,
    common_name: &str,
    validity: Validity,
) -> Result<CertificateParams, rcgen::Error> {
    let epoch = date_time_ymd(1970, 1, 1);
    let mut params = CertificateParams::default();
    params.not_before = epoch + since_1970(validity.not_before);
    params.not_after = epoch + since_1970(validity.not_after);
    params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

/// Returns true if `certificate` is for this key.
fn matches_key(certificate: &CertificateDer<'_>, key: &KeyPair) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        parsed.public_key().subject_public_key.data.as_ref() == key.public_key_raw()
    })
}
