//! Certificate errors: configuration errors on this host and, separately, the faults of a peer.
//!
//! Each message of [`PkiError`] says what is wrong, in which file, and what to do next.

use std::io;
use std::path::PathBuf;

use super::Identity;

/// The reason why this node's own certificates cannot be used or created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PkiError {
    /// A new file was to be written, but a file with this name exists.
    #[error(
        "{} exists and was not overwritten; move the file away if it is not needed",
        path.display()
    )]
    Exists {
        /// The existing file.
        path: PathBuf,
    },
    /// The certificate has expired.
    #[error(
        "the certificate in {} has expired, and every peer refuses it",
        path.display()
    )]
    Expired {
        /// The certificate file.
        path: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("cannot use {}: {source}; check the file and its directory", path.display())]
    File {
        /// The file that cannot be used.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A file is not PEM, or has a damaged block.
    #[error("{}: {why}", path.display())]
    Form {
        /// The file with the error.
        path: PathBuf,
        /// The cause and its line.
        why: String,
    },
    /// The certificate does not name a node.
    #[error(
        "the certificate in {} does not name a node: {fault}; issue one whose only URI name is \
         spiffe://<cluster>/node/<name>",
        path.display()
    )]
    Identity {
        /// The certificate file.
        path: PathBuf,
        /// What is wrong with the name in the certificate.
        fault: IdentityFault,
    },
    /// The certificate is not signed by a trusted root.
    #[error(
        "the certificate in {} is not signed by the authority in {}; use the CA that signed the \
         certificate, or issue a new certificate",
        path.display(),
        authority.display()
    )]
    Issuer {
        /// The certificate file.
        path: PathBuf,
        /// The file of trusted roots.
        authority: PathBuf,
    },
    /// The private key belongs to another certificate.
    #[error(
        "the key in {} does not belong to the certificate in {}; use a key and a certificate that \
         were issued together",
        key.display(),
        path.display()
    )]
    KeyMismatch {
        /// The certificate file.
        path: PathBuf,
        /// The key file.
        key: PathBuf,
    },
    /// A key or certificate could not be created.
    #[error("cannot create a certificate for {subject}: {source}")]
    Creation {
        /// The cluster or node that the certificate is for.
        subject: String,
        /// The error of the library.
        source: rcgen::Error,
    },
    /// A cluster or node name contains characters that are not allowed in certificates, or has a
    /// wrong length.
    #[error(
        "{name:?} cannot be the name of a cluster or node; use {}",
        quorumd_base::NODE_NAME_RULE
    )]
    Name {
        /// The refused name.
        name: String,
    },
    /// The certificate is not valid yet.
    #[error(
        "the certificate in {} is not valid yet; check this host's clock, or issue a certificate \
         that is valid now",
        path.display()
    )]
    NotYetValid {
        /// The certificate file.
        path: PathBuf,
    },
    /// The new certificate is for another node than the certificate in use.
    #[error(
        "the new certificate is for {other}, but this node is {own}; use a certificate for this \
         node (the name of a node cannot change)"
    )]
    OtherNode {
        /// The identity of this node.
        own: Identity,
        /// The identity in the new certificate.
        other: Identity,
    },
    /// The file does not contain the expected certificate or key.
    #[error(
        "{} does not contain a usable {expected}; use a PEM file that contains one",
        path.display()
    )]
    Pem {
        /// The file without the expected content.
        path: PathBuf,
        /// The kind of certificate or key that was expected.
        expected: &'static str,
    },
    /// The certificate cannot be used both as a server's and as a client's certificate.
    #[error(
        "the certificate in {} cannot be used on the peer port ({source}); issue one for server \
         and client authentication",
        path.display()
    )]
    Usage {
        /// The certificate file.
        path: PathBuf,
        /// The error of the verification.
        source: rustls::Error,
    },
}

/// The reason why a certificate does not name a node. The enum is closed and contains no text from
/// the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityFault {
    /// The bytes are not one X.509 certificate.
    #[error("it is not a readable certificate")]
    Malformed,
    /// The certificate carries more than one URI name.
    #[error("it carries more than one URI name")]
    ManyNames,
    /// The URI name is not `spiffe://<cluster>/node/<name>`.
    #[error("its URI name is not of the form spiffe://<cluster>/node/<name>")]
    NameForm,
    /// No certificate was presented.
    #[error("there is no certificate")]
    NoCertificate,
    /// The certificate carries no URI name.
    #[error("it carries no URI name")]
    NoName,
}

/// The reason why a text is not a valid join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenFault {
    /// The checksum at the end of the token is wrong.
    #[error("the join token is incomplete or mistyped (its checksum is wrong); copy it again")]
    Checksum,
    /// The token does not have the right parts.
    #[error("the join token cannot be read; create a new one with `quorumctl token create`")]
    Form,
    /// The text does not begin with `qd1.`.
    #[error(
        "this is not a join token: tokens begin with `qd1.` and are created with `quorumctl token \
         create`"
    )]
    Prefix,
}
