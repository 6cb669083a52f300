//! The *first key* of a certificate, which tells apart hosts that have had the same name.
//!
//! Each renewal replaces the key. The new certificate therefore names, in its subject, the pin of
//! the key with which the host began. Any other certificate begins with its own key.

use rcgen::{DistinguishedName, DnType};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::{Credentials, Pin};

/// Precedes the pin in the organizational unit, which another CA may use for anything.
const LABEL: &str = "quorumd first key ";

/// Returns the pin of the first key, or `None` if the certificate cannot be read.
pub(crate) fn first_key(certificate: &CertificateDer<'_>) -> Option<Pin> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let mut units = parsed.subject().iter_organizational_unit();
    let inherited = units.find_map(|unit| Pin::parse(unit.as_str().ok()?.strip_prefix(LABEL)?));
    inherited.or_else(|| Pin::of(certificate))
}

/// Names the first key in the subject of a certificate, if that renews another one.
pub(super) fn inherit(subject: &mut DistinguishedName, first_key: Option<Pin>) {
    if let Some(pin) = first_key {
        subject.push(DnType::OrganizationalUnitName, format!("{LABEL}{pin}"));
    }
}

impl Credentials {
    /// Returns the pin of this host's first key.
    pub(crate) fn first_key(&self) -> Option<Pin> {
        self.certified.cert.first().and_then(first_key)
    }
}
