//! `quorumd check`: reports whether a node could start with a configuration, and starts nothing.
//!
//! It reads the same files as a start: configuration, certificates and token. It opens neither the
//! data directory, which a running daemon may have locked, nor any port.

use std::path::Path;
use std::time::SystemTime;

use anyhow::anyhow;

use crate::config::{self, Config, Finding, MemberRole, Seed};
use crate::enroll::{EnrollOptions, MemberFile};
use crate::node::free_bytes;
use crate::pki::{Authority, Credentials, ExpiryKind, PkiError, exposed_key, replace_obstacle};
use crate::replica;

use super::exit::{ExitCode, Failure, print_line, report_result};
use super::sockets;

/// Prints every mistake that can be found without starting the node.
pub fn check(path: &Path) -> ExitCode {
    report_result(print_findings(path))
}

/// The contents of all files that a running daemon can reload, after successful checks.
pub(super) struct CheckedFiles {
    pub config: Config,
    pub warnings: Vec<Finding>,
    pub credentials: Credentials,
    /// The token of the loopback port. `None` if the port is off.
    pub token: Option<String>,
}

fn print_findings(path: &Path) -> Result<(), Failure> {
    let (config, warnings) = read(path)?;
    let authority = config.authority.as_ref().map(|it| Authority::load(&it.directory));
    let authority = authority.and_then(Result::err).map(|error| error.to_string());
    let mistakes = authority.into_iter().chain(config::empty_access(&warnings)).collect();
    let checked_files = read_named_files(config, warnings, mistakes)?;
    let CheckedFiles { config, warnings, credentials, .. } = checked_files;
    for warning in &warnings {
        print_line(&format!("{warning} (warning)"));
    }
    if let Some(warning) = exposed_key(&config.tls.key) {
        print_line(&format!("{warning} (warning)"));
    }
    // Before the first start there is no data directory.
    let free = free_bytes(&config.data_dir).unwrap_or(u64::MAX);
    if free < config.disk_reserve_bytes {
        let (directory, reserve) = (config.data_dir.display(), config.disk_reserve_bytes);
        print_line(&format!(
            "{free} bytes are free on the disk of {directory}, but writes need {reserve}: free \
             some space (warning)"
        ));
    }
    let now = SystemTime::now();
    // The daemon renews this certificate itself, so its expiry matters only if renewal is
    // impossible.
    let obstacle = config.tls.renew.then(|| replace_obstacle(&config.tls.cert)).flatten();
    if let Some(obstacle) = &obstacle {
        print_line(&format!(
            "the certificate cannot be renewed (`tls.renew: auto`): {obstacle} (warning)"
        ));
    }
    let is_renewed = |kind| kind == ExpiryKind::Own && config.tls.renew;
    for expiry in credentials.expiries().iter().filter(|expiry| expiry.urgency(now) > 0) {
        if !is_renewed(expiry.kind) {
            print_line(&format!("{expiry} (warning)"));
        }
    }
    print_line(&format!(
        "{}: node {} of cluster {} can start",
        path.display(),
        config.name,
        config.cluster
    ));
    Ok(())
}

/// Reads and checks all files that a running daemon can reload. The error lists every mistake.
pub(super) fn check_files(path: &Path) -> Result<CheckedFiles, Failure> {
    let (config, warnings) = read(path)?;
    read_named_files(config, warnings, Vec::new())
}

/// Reads the files that the configuration names. The error also lists `mistakes`, which the caller
/// found elsewhere.
fn read_named_files(
    config: Config,
    warnings: Vec<Finding>,
    mistakes: Vec<String>,
) -> Result<CheckedFiles, Failure> {
    // Read both before returning an error, so that one mistake does not hide the other.
    let credentials = credentials(&config);
    let token = config.http.as_ref().map(|http| sockets::read_token(&http.token_file)).transpose();
    match (credentials, token) {
        (Ok(credentials), Ok(token)) if mistakes.is_empty() => {
            Ok(CheckedFiles { config, warnings, credentials, token })
        }
        (credentials, token) => {
            let credentials = credentials.err().map(|failure| failure.error.to_string());
            let token = token.err().map(|error| format!("{error:#}"));
            let mistakes: Vec<String> =
                credentials.into_iter().chain(token).chain(mistakes).collect();
            Err(Failure::new(ExitCode::Usage, anyhow!(mistakes.join("\n"))))
        }
    }
}

/// Returns the configuration at `path` and its warnings.
pub(super) fn read(path: &Path) -> Result<(Config, Vec<Finding>), Failure> {
    config::load(path).map_err(|error| Failure::new(ExitCode::Usage, anyhow!("{error}")))
}

/// Returns the options for issuing and renewing certificates. `file` is the path of the
/// configuration.
pub(super) fn enroll_options(config: &Config, file: &Path) -> EnrollOptions {
    let seed = |(name, seed): (&String, &Seed)| {
        let (address, voter) = (seed.address.clone(), seed.role == MemberRole::Voter);
        (name.clone(), replica::Seed { address, voter })
    };
    EnrollOptions {
        authority: config.authority.clone(),
        roots: config.tls.ca.clone(),
        key: config.tls.key.clone(),
        renewed: config.tls.renew.then(|| config.tls.cert.clone()),
        listed: config.members.iter().map(seed).collect(),
        member_file: MemberFile::new(&config.cluster, &config.name, &config.tls.cert, file),
    }
}

/// Loads the node's certificates, and checks that they are for the node in the configuration.
pub(super) fn credentials(config: &Config) -> Result<Credentials, Failure> {
    let usage = |error: anyhow::Error| Failure::new(ExitCode::Usage, error);
    let credentials = Credentials::load(&config.tls.cert, &config.tls.key, &config.tls.ca)
        .map_err(|error| usage(anyhow!("{error}{}", rejoin_instructions(config, &error))))?;
    let identity = credentials.identity();
    if identity.cluster() != config.cluster || identity.name() != config.name {
        return Err(usage(anyhow!(
            "the certificate {} is for {identity}, but the configuration is for node {} of cluster \
             {}: use this node's certificate, or correct `name` and `cluster`",
            config.tls.cert.display(),
            config.name,
            config.cluster
        )));
    }
    Ok(credentials)
}

/// Returns instructions for a host whose certificate expired before it could be renewed. Empty for
/// all other errors.
fn rejoin_instructions(config: &Config, error: &PkiError) -> String {
    if !config.tls.renew || !matches!(error, PkiError::Expired { .. }) {
        return String::new();
    }
    format!(
        "\nThe certificate was not renewed in time: this host was off for too long, or could not \
         reach a member that has the authority's key. Join the cluster again: run `quorumctl token \
         create --replace {}` on a voter. Then move {}, the directory of {} and the data \
         directory {} away, and run `quorumd join` on this host",
        config.name,
        "quorumd.yaml",
        config.tls.cert.display(),
        config.data_dir.display()
    )
}
