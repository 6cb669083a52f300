//! Creates a key with a request for a certificate, and checks received requests.
//!
//! A CA uses only the public key of a request.

use rcgen::{CertificateParams, CertificateSigningRequestParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::CertificateSigningRequestDer;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use super::{Pin, PkiError};

/// A private key, and a request for a certificate for this key.
pub struct KeyRequest {
    key: KeyPair,
    der: Vec<u8>,
}

impl KeyRequest {
    /// Creates a new P-256 key with its request.
    pub fn create() -> Result<Self, PkiError> {
        let key = KeyPair::generate().map_err(creation_error)?;
        Self::of_key(key)
    }

    /// Creates the request for an existing key, as returned by [`key_pem`](Self::key_pem).
    pub fn of_pem(key_pem: &str) -> Result<Self, PkiError> {
        Self::of_key(KeyPair::from_pem(key_pem).map_err(creation_error)?)
    }

    fn of_key(key: KeyPair) -> Result<Self, PkiError> {
        // The request contains only the key: the CA decides everything else, and would ignore it
        // here.
        let request =
            CertificateParams::default().serialize_request(&key).map_err(creation_error)?;
        let der = request.der().to_vec();
        Ok(Self { key, der })
    }

    /// Returns the private key as PEM. It is secret.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// Returns the request (PKCS#10) as DER.
    pub fn der(&self) -> &[u8] {
        &self.der
    }
}

fn creation_error(source: rcgen::Error) -> PkiError {
    PkiError::Creation { subject: "a request".to_owned(), source }
}

/// A request whose signature was made with its own key, a P-256 key.
pub struct CheckedRequest {
    pub(super) parsed: CertificateSigningRequestParams,
    pin: Pin,
    pub(super) first_key: Option<Pin>,
}

impl CheckedRequest {
    /// Reads and checks a received request. Returns `None` if the request is invalid.
    pub fn read(der: &[u8]) -> Option<CheckedRequest> {
        let (rest, raw) = X509CertificationRequest::from_der(der).ok()?;
        if !rest.is_empty() {
            return None;
        }
        let pin = Pin::of_key(raw.certification_request_info.subject_pki.raw);
        let der = CertificateSigningRequestDer::from(der);
        let parsed = CertificateSigningRequestParams::from_der(&der).ok()?;
        let is_p256 = *parsed.public_key.algorithm() == PKCS_ECDSA_P256_SHA256;
        is_p256.then_some(CheckedRequest { parsed, pin, first_key: None })
    }

    /// Makes this a request to renew a certificate that has this first key.
    pub(crate) fn renewing(self, first_key: Option<Pin>) -> Self {
        Self { first_key, ..self }
    }

    /// Returns the pin of the key, which is the same in every request for this key.
    pub fn pin(&self) -> Pin {
        self.pin
    }
}
