//! Reads the CA key on this host, and during a rotation the next CA's key.
//!
//! ```text
//! DIR/ca.pem  ca.key         the CA
//! DIR/next/ca.pem  ca.key    the next CA
//! DIR/next/active            exists if the next CA signs already
//! ```
//!
//! `rotation.rs` decides when the next CA takes over.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use quorumd_base::lock;
use quorumd_support::os::{create_directories, sync_name};

use super::clock_jumps::ClockJumps;
use super::rotation::is_former_ca;
use crate::enroll::state::options::{AuthorityOptions, LiveOptions};
use crate::node::{Node, NodeStatus};
use crate::pki::{Authority, CheckedRequest, Credentials, Pin, PkiError, Validity, replace_file};

/// The key of a CA, loaded into memory.
pub(crate) struct Signer {
    authority: Authority,
    life: Duration,
}

impl Signer {
    /// Signs a certificate for the node `name`.
    pub(super) fn sign(&self, request: &CheckedRequest, name: &str) -> Result<String, PkiError> {
        self.authority.sign(request, name, Validity::for_node_certificate(self.life))
    }

    /// Signs the certificate of the CA that will replace this one.
    pub(super) fn sign_successor(&self, successor_pem: &str) -> Result<String, PkiError> {
        self.authority.sign_successor(successor_pem)
    }

    /// Returns the pin of the CA key.
    pub(crate) fn pin(&self) -> Pin {
        self.authority.pin()
    }

    /// Returns true if this is the key of a former CA.
    pub(crate) fn is_outdated(&self, node: &Node) -> bool {
        is_former_ca(node, self.pin())
    }
}

/// The key with which this daemon signs, if it has one. It is read for each use, so that a key that
/// an operator adds, replaces or loses counts at once.
pub(crate) struct Keyring {
    options: LiveOptions,
    /// Keeps others out while `next` is created or removed, or the key replaced.
    files: Mutex<()>,
    /// The steps of the clock by which certificates are dated.
    pub(super) clock_jumps: ClockJumps,
}

impl Keyring {
    pub(crate) fn new(options: LiveOptions) -> Self {
        Self { options, files: Mutex::default(), clock_jumps: ClockJumps::new() }
    }

    /// Reads the key that the configuration names, if it names one.
    pub(crate) fn load(&self) -> Result<Option<Signer>, PkiError> {
        let Ok((options, next)) = self.directories() else { return Ok(None) };

        // The other tasks of this thread must renew leases even while the disk stalls.
        tokio::task::block_in_place(|| {
            let _reading = lock(&self.files);
            let is_active = next.join("active").exists();
            signer(&options, if is_active { &next } else { &options.directory }).map(Some)
        })
    }

    /// Takes the key from the secret file, if that has the current one and this host does not.
    pub(crate) fn adopt_secret(&self, own: &Credentials) -> Result<(), PkiError> {
        let options = self.options.borrow().clone();
        let (Some(file), Some(authority)) = (&options.secret_file, &options.authority) else {
            return Ok(());
        };
        tokio::task::block_in_place(|| {
            let _writing = lock(&self.files);
            super::secret::adopt(file, &authority.directory, &options.roots, own)
        })
    }

    /// Returns true if this host has a key.
    pub(crate) fn has_key(&self) -> bool {
        matches!(self.load(), Ok(Some(_)))
    }

    /// Returns the key if this node may sign now. Only voters may sign, because learners run on
    /// many hosts, which are less protected. The key must be the one of the current CA.
    pub(crate) fn signer(&self, node: &Node, status: &NodeStatus) -> Option<Signer> {
        let signer = self.load().ok()??;
        let own = status.replica.node;
        let votes = status.replica.members.iter().any(|member| member.node == own && member.voter);
        let is_ours = signer.authority.cluster() == status.cluster_name;
        (votes && is_ours && !signer.is_outdated(node)).then_some(signer)
    }

    /// Creates the next CA in its directory, or finds the one that an earlier attempt created.
    /// Returns its pin and certificate.
    pub(super) fn prepare(&self, cluster: &str) -> Result<(Pin, String), String> {
        let (options, next) = self.directories()?;
        // A concurrent request must not remove the key that this one is about to announce.
        let _writing = lock(&self.files);
        let current = Authority::load(&options.directory).map_err(|error| error.to_string())?;
        if let Ok(found) = Authority::load(&next)
            && found.pin() != current.pin()
        {
            return Ok((found.pin(), found.certificate_pem().to_owned()));
        }
        let failed = |error: std::io::Error| format!("cannot use {}: {error}", next.display());
        if next.exists() {
            fs::remove_dir_all(&next).map_err(failed)?;
        }
        create_directories(&next, 0o777).map_err(failed)?;
        let made = Authority::create(cluster).map_err(|error| error.to_string())?;
        made.save(&next).map_err(|error| error.to_string())?;
        Ok((made.pin(), made.certificate_pem().to_owned()))
    }

    /// Returns true if this host has the key of the next CA with this pin.
    pub(super) fn has_next(&self, pin: &str) -> bool {
        let Ok((_, next)) = self.directories() else { return false };
        let found = tokio::task::block_in_place(|| Authority::load(&next));
        found.is_ok_and(|authority| authority.pin().to_string() == pin)
    }

    /// Signs with the next CA from now on.
    pub(super) fn activate(&self) -> Result<(), String> {
        let (options, next) = self.directories()?;
        signer(&options, &next).map_err(|error| error.to_string())?;
        replace_file(&next.join("active"), 0o600, "").map_err(|error| error.to_string())
    }

    /// Replaces the former CA's files with those of the next one. After a crash this can be
    /// repeated: while the file `active` exists, the files in `next` are used.
    pub(super) fn promote(&self) -> Result<(), String> {
        let (options, next) = self.directories()?;
        if !next.join("active").exists() {
            return Ok(());
        }
        let failed = |error: std::io::Error| format!("cannot use {}: {error}", next.display());
        for (file, mode) in [("ca.key", 0o600), ("ca.pem", 0o644)] {
            let content = fs::read_to_string(next.join(file)).map_err(failed)?;
            let replaced = replace_file(&options.directory.join(file), mode, &content);
            replaced.map_err(|error| error.to_string())?;
        }
        let active = next.join("active");
        fs::remove_file(&active).and_then(|()| sync_name(&active)).map_err(failed)?;
        let _removing = lock(&self.files);
        fs::remove_dir_all(&next).map_err(failed)
    }

    fn directories(&self) -> Result<(AuthorityOptions, PathBuf), String> {
        let options = self.options.borrow().authority.clone();
        let options = options.ok_or("this node has no CA (`ca`)")?;
        let next = options.directory.join("next");
        Ok((options, next))
    }
}

fn signer(options: &AuthorityOptions, directory: &Path) -> Result<Signer, PkiError> {
    let authority = Authority::load(directory)?;
    Ok(Signer { authority, life: options.life.as_duration() })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorumd_base::Span;

    use super::{AuthorityOptions, Keyring};
    use crate::enroll::state::options::{EnrollOptions, MemberFile};
    use crate::pki::Authority;

    #[test]
    fn a_crash_between_any_two_steps_leaves_one_whole_authority() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let options = AuthorityOptions { directory: path.clone(), life: Span::from_secs(60) };
        let old = Authority::create("blue").unwrap();
        old.save(&path).unwrap();
        let (_, options) = tokio::sync::watch::channel(std::sync::Arc::new(EnrollOptions {
            authority: Some(options),
            roots: path.join("ca.pem"),
            guarded: Default::default(),
            renewed: None,
            listed: [].into(),
            secret_file: None,
            declared_start_mode: crate::node::StartMode::Auto,
            member_file: MemberFile::new("blue", "n1", &path, &path),
        }));
        let load = || Keyring::new(options.clone());
        let pin = || load().load().unwrap().unwrap().pin();
        let (new, _) = load().prepare("blue").unwrap();
        assert_eq!(load().prepare("blue").unwrap().0, new, "found again after a crash");
        assert_eq!(pin(), old.pin(), "the next authority must not sign yet");
        load().activate().unwrap();
        assert_eq!(pin(), new);
        // A crash after the key was replaced, but not the certificate.
        fs::copy(path.join("next/ca.key"), path.join("ca.key")).unwrap();
        assert_eq!(pin(), new);
        load().promote().unwrap();
        assert!(!path.join("next").exists());
        assert_eq!(pin(), new);
        assert_eq!(Authority::load(&path).unwrap().pin(), new);
        // Files that an earlier rotation left behind must not be used as the next CA.
        fs::create_dir(path.join("next")).unwrap();
        for file in ["ca.pem", "ca.key"] {
            fs::copy(path.join(file), path.join("next").join(file)).unwrap();
        }
        assert_ne!(load().prepare("blue").unwrap().0, new);
    }
}
