//! Reads which node a certificate names: `spiffe://<cluster>/node/<name>`, in exactly this form.
//!
//! `tls.rs` decides whether the certificate can be trusted. `peer/` decides whether the name is the
//! expected one.

use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use super::{IdentityFault, PkiError};

/// A node as its certificate names it. Two identities are equal only if all bytes are equal: there
/// is no case folding, escaping or wildcard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    cluster: String,
    name: String,
}

impl Identity {
    /// Returns the identity of the node `name` of `cluster`.
    ///
    /// Refuses names that `is_node_name` refuses. The
    /// allowed names need no escaping in a URI, so equal names have equal bytes.
    pub fn new(cluster: &str, name: &str) -> Result<Identity, PkiError> {
        for part in [cluster, name] {
            if !quorumd_base::is_node_name(part) {
                return Err(PkiError::Name { name: part.to_owned() });
            }
        }
        Ok(Identity { cluster: cluster.to_owned(), name: name.to_owned() })
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The node's name within the cluster.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads an identity from a URI.
    fn from_uri(uri: &str) -> Result<Identity, IdentityFault> {
        let rest = uri.strip_prefix("spiffe://").ok_or(IdentityFault::NameForm)?;
        let (cluster, path) = rest.split_once('/').ok_or(IdentityFault::NameForm)?;
        let name = path.strip_prefix("node/").ok_or(IdentityFault::NameForm)?;
        Identity::new(cluster, name).map_err(|_| IdentityFault::NameForm)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spiffe://{}/node/{}", self.cluster, self.name)
    }
}

/// Returns the identity in a peer's certificate chain. The first certificate of the chain is the
/// peer's own.
///
/// The chain must have been verified before, because this function only reads the name. Exactly one
/// URI name is accepted (as SPIFFE requires for an X.509 identity), so that two readers cannot pick
/// two different names.
pub fn peer_identity(certificates: &[CertificateDer<'_>]) -> Result<Identity, IdentityFault> {
    let first = certificates.first().ok_or(IdentityFault::NoCertificate)?;
    Identity::from_uri(&single_uri(first)?)
}

/// Returns the URI name of a certificate. Fails unless there is exactly one.
pub(super) fn single_uri(certificate: &CertificateDer<'_>) -> Result<String, IdentityFault> {
    let (rest, parsed) =
        X509Certificate::from_der(certificate).map_err(|_| IdentityFault::Malformed)?;
    if !rest.is_empty() {
        return Err(IdentityFault::Malformed);
    }
    let names = parsed.subject_alternative_name().map_err(|_| IdentityFault::Malformed)?;
    let names = names.ok_or(IdentityFault::NoName)?;
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    let uri = uris.next().ok_or(IdentityFault::NoName)?;
    if uris.next().is_some() {
        return Err(IdentityFault::ManyNames);
    }
    Ok(uri.to_owned())
}

#[cfg(test)]
mod tests {
    use super::Identity;
    use crate::pki::IdentityFault;

    #[test]
    fn only_the_exact_form_names_a_node() {
        let identity = Identity::from_uri("spiffe://blue/node/alpha-1").unwrap();
        assert_eq!((identity.cluster(), identity.name()), ("blue", "alpha-1"));
        assert_eq!(identity.to_string(), "spiffe://blue/node/alpha-1");
        let long = format!("spiffe://blue/node/{}", "a".repeat(254));
        for uri in [
            "",
            "spiffe://",
            "spiffe://blue",
            "spiffe://blue/node/",
            "spiffe:///node/alpha",
            "spiffe://blue/alpha",
            "spiffe://blue/node/alpha/beta",
            "spiffe://blue/node/al%70ha",
            "spiffe://blue/node/*",
            "spiffe://blue/node/alpha?x",
            "spiffe://blue/Node/alpha",
            "SPIFFE://blue/node/alpha",
            "https://blue/node/alpha",
            "spiffe://bl\u{fc}e/node/alpha",
            long.as_str(),
        ] {
            assert_eq!(Identity::from_uri(uri), Err(IdentityFault::NameForm), "{uri:?}");
        }
    }
}
