//! Prepares the data directory of a node with `voters` or `token_file`, before each start.
//!
//! ```text
//! DATA_DIR/tls/, ca/            as `quorumd init` writes them beside the configuration
//! DATA_DIR/tls/join.key         the key with which an ephemeral learner joins, each time
//! DATA_DIR/command-line.yaml    the options, if the node has no configuration file
//! ```

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use anyhow::anyhow;
use quorumd_base::log;

use super::dev_files::make_directory;
use super::exit::{ExitCode, Failure};
use super::run_options::Source;
use crate::config::{Config, has_data};
use crate::pki::{Authority, Validity, replace_file};

/// The caller has locked the data directory.
pub(super) fn prepare(config: &Config, source: &Source) -> Result<(), Failure> {
    let data_dir = &config.data_dir;
    if has_data(data_dir) && !config.tls.cert.exists() {
        let error = anyhow!(
            "{} has the data of a node, but not its certificate: if `quorumd init` or `join` has \
             made the node, start it with its own configuration; otherwise empty the directory",
            data_dir.display()
        );
        return Err(Failure::new(ExitCode::DataDirectory, error));
    }

    make_directory(&data_dir.join("tls"))?;
    for name in ["tls", "ca", "raft.log", "state.redb"] {
        make_private(&data_dir.join(name));
    }

    // The files of a node without data may come from a wrong secret, so they are made again.
    if let (Some(file), Some(ca)) = (config.secret_file(), &config.authority)
        && !has_data(data_dir)
    {
        let authority = Authority::load_secret(file)?;
        make_directory(&ca.directory)?;
        authority.replace(&ca.directory)?;

        let validity = Validity::for_node_certificate(ca.life.as_duration());
        let issued = authority.issue(&config.name, validity)?;
        issued.install(&config.tls.cert, &config.tls.ca, authority.certificate_pem())?;
    }

    // An unchanged file is not written, so that a node starts on a full disk.
    if let Some(text) = &source.generated
        && fs::read_to_string(&source.path).ok().as_ref() != Some(text)
    {
        replace_file(&source.path, 0o600, text)?;
    }
    Ok(())
}

/// Closes a file or a tree to other users. Kubernetes opens volumes to `fsGroup` at each mount.
fn make_private(path: &Path) {
    let Some(found) = path.symlink_metadata().ok().filter(|it| !it.is_symlink()) else { return };
    if found.mode() & 0o077 != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o700))
    {
        log::warn!(path = %path.display(), %error, "cannot close a file to other users");
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        make_private(&entry.path());
    }
}

/// Returns a warning if others can read a secret. Container engines mount secrets that way, where
/// there are no others.
pub(super) fn exposure(secret_file: &Path) -> Option<String> {
    let is_mounted = ["/run/secrets", "/var/run/secrets", "/run/credentials"]
        .iter()
        .any(|place| secret_file.starts_with(place));
    let mode = secret_file.metadata().ok()?.mode();
    (mode & 0o044 != 0 && !is_mounted).then(|| {
        format!(
            "other users may be able to read the secret: run `chmod 600 {}`",
            secret_file.display()
        )
    })
}
