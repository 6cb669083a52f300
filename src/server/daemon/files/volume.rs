//! Prepares the data directory of a node with `voters` or `token_file`, before each start.
//!
//! ```text
//! DATA_DIR/tls/, ca/            as `quorumd init` writes them beside the configuration
//! DATA_DIR/tls/join.key         the key with which an ephemeral learner joins, each time
//! DATA_DIR/command-line.yaml    the options, if the node has no configuration file
//! DATA_DIR/command-line.old     the last such file that had more settings than the options
//! ```

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use quorumd_base::log;
use tokio::task::block_in_place;

use super::check;
use super::dev_files::make_directory;
use super::run_options::Source;
use crate::config::{Config, has_data};
use crate::daemon::process::exit::{ExitCode, Failure};
use crate::enroll::AuthorityOptions;
use crate::node::sleep_at_most;
use crate::pki::{Authority, LiveTls, PkiError, Validity, drain_pipe, public_secret, replace_file};

/// Wait between two comparisons of an empty voter's certificate with the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The caller has locked the data directory.
pub(crate) fn prepare(config: &Config, source: &Source) -> Result<(), Failure> {
    refuse_public_secret(config)?;
    let data_dir = &config.data_dir;
    if has_data(data_dir) && !config.tls.cert.exists() {
        let error = anyhow!(
            "{} has the data of a node, but not its certificate: if `quorumd init` or `join` has \
             made the node, start it with its own configuration; otherwise empty the directory",
            data_dir.display()
        );
        return Err(Failure::new(ExitCode::DataDirectory, error));
    }

    if let Some(declared) = &config.declared {
        drain_pipe(declared.file());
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
        issue_certificate(config, ca)?;
    }

    source.generated.as_ref().map_or(Ok(()), |text| save_options(&source.path, text))
}

/// Writes the file that stands for the options, and keeps what an operator may have added to it.
fn save_options(path: &Path, text: &str) -> Result<(), Failure> {
    let previous = fs::read_to_string(path).unwrap_or_default();
    // An unchanged file is not written, so that a node starts on a full disk.
    if previous == text {
        return Ok(());
    }

    let is_dropped = |old: &&str| settings(text).all(|new| new != *old);
    let dropped = Vec::from_iter(settings(&previous).filter(is_dropped));
    if !dropped.is_empty() {
        let copy = path.with_extension("old");
        fs::rename(path, &copy).with_context(|| format!("cannot create {}", copy.display()))?;
        log::warn!(
            settings = dropped.join(", "),
            "{} had settings that the options lack, and that no longer apply: to keep them, start \
             the daemon with only `--config` and a copy of {}",
            path.display(),
            copy.display()
        );
    }
    Ok(replace_file(path, 0o600, text)?)
}

/// Returns the top-level keys of a configuration, even of an invalid one.
fn settings(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| line.starts_with(char::is_alphabetic));
    lines.filter_map(|line| Some(line.split_once(':')?.0))
}

fn issue_certificate(config: &Config, ca: &AuthorityOptions) -> Result<(), PkiError> {
    let authority = Authority::load(&ca.directory)?;
    let validity = Validity::for_node_certificate(ca.life.as_duration());
    let issued = authority.issue(&config.name, validity)?;
    issued.install(&config.tls.cert, &config.tls.ca, authority.certificate_pem())
}

/// Issues the certificate of an empty voter again whenever it is not valid: the clock has been set
/// since, or the voter has waited for months. Runs until the node has started, which then renews
/// its certificate like any member.
pub(crate) async fn keep_certificate_valid(config: &Config, tls: &LiveTls) -> Infallible {
    let is_empty_voter = config.secret_file().is_some() && !has_data(&config.data_dir);
    let Some(ca) = config.authority.as_ref().filter(|_| is_empty_voter) else {
        return std::future::pending().await;
    };
    let reissue = || -> Result<(), Failure> {
        issue_certificate(config, ca)?;
        Ok(tls.replace(&check::credentials(config)?)?)
    };

    let mut has_failed = false;
    loop {
        sleep_at_most(CHECK_INTERVAL).await;
        if tls.credentials().check_dates(&config.tls.cert).is_ok() {
            continue;
        }

        let result = block_in_place(reissue);
        match &result {
            Ok(()) => log::info!("the certificate did not fit the clock, and was issued again"),
            Err(_) if has_failed => {}
            Err(Failure { error, .. }) => {
                log::warn!(%error, "cannot issue a certificate; retrying")
            }
        }
        has_failed = result.is_err();
    }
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

/// Fails if a voter without data has a secret that all users can read. With data, a refusal would
/// add an outage, so the node only reports it.
pub(super) fn refuse_public_secret(config: &Config) -> Result<(), Failure> {
    let secret = config.secret_file().filter(|_| !has_data(&config.data_dir));
    match secret.and_then(public_secret) {
        Some(advice) => Err(Failure::new(ExitCode::Usage, anyhow!(advice))),
        None => Ok(()),
    }
}
