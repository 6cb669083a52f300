//! The settings for joining and for certificates.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quorumd_base::Span;
use quorumd_engine::bootstrap::Seed;
use tokio::sync::watch;

use crate::pki::GuardedFiles;

/// The part of the configuration about joining and certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrollOptions {
    /// The CA, if its key is on this host.
    pub authority: Option<AuthorityOptions>,
    /// The file with the trusted roots.
    pub roots: PathBuf,
    /// The files that other users must not get at.
    pub guarded: GuardedFiles,
    /// The file with this node's certificate and key, if the daemon renews them.
    pub renewed: Option<PathBuf>,
    /// The members that the configuration file lists.
    pub listed: BTreeMap<String, Seed>,
    /// The file in which this host remembers its cluster.
    pub member_file: MemberFile,
    /// The cluster secret, if the configuration has a list of `voters`.
    pub secret_file: Option<PathBuf>,
    /// What `bootstrap` says about the past of a voter with a secret.
    pub declared_start_mode: crate::node::StartMode,
}

/// The options in force, which a reload replaces.
pub(crate) type LiveOptions = watch::Receiver<Arc<EnrollOptions>>;

/// A CA whose key is on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorityOptions {
    /// The directory with `ca.pem` and `ca.key`.
    pub directory: PathBuf,
    /// How long the certificates that it signs are valid.
    pub life: Span,
}

/// The paths of the file `NAME.member`, in which a host remembers its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberFile {
    pub(crate) cluster: String,
    pub(crate) beside_certificate: PathBuf,
    /// In `tls` beside the configuration, where the packaged daemon can write even if its
    /// certificate is a credential or below `/etc/ssl`.
    pub(crate) fallback: PathBuf,
}
