//! `quorumd check`: reports whether a node could start with a configuration, and starts nothing.
//!
//! It reads the same files as a start: configuration, certificates and token. It opens neither the
//! data directory, which a running daemon may have locked, nor any port.

use std::io::Write as _;
use std::path::Path;
use std::time::SystemTime;

use anyhow::anyhow;
use quorumd_engine::bootstrap;

use super::run_options::or_generated;
use super::{access, daemon_user, volume};
use crate::config::{self, Bootstrap, Config, Declared, Finding, MemberRole, Seed, has_data};
use crate::daemon::process::exit::{ExitCode, Failure, print_line, report_result};
use crate::daemon::process::sockets;
use crate::enroll::{EnrollOptions, MemberFile, secret_warning};
use crate::node::{StartMode, free_bytes};
use crate::pki::{
    Authority, Credentials, ExpiryKind, GuardedFiles, PkiError, is_pipe, loose_secret,
    public_secret, replace_obstacle,
};

/// Prints every error that can be found without starting the node. Root reads the files as `user`,
/// or else as the user that runs the daemon.
pub fn check(path: &Path, user: Option<&str>) -> ExitCode {
    report_result(print_findings(&or_generated(path), user))
}

/// The contents of all files that a running daemon can reload, after successful checks.
pub(crate) struct CheckedFiles {
    pub config: Config,
    pub warnings: Vec<Finding>,
    pub credentials: Credentials,
    /// The token of the loopback port. `None` if the port is off.
    pub token: Option<String>,
}

fn print_findings(path: &Path, user: Option<&str>) -> Result<(), Failure> {
    let (config, warnings) = read(path)?;

    // First, because the daemon's user may not even look into a directory of the wrong owner.
    let obstacle = config.tls.renew.then(|| replace_obstacle(&config.tls.cert)).flatten();
    if let Some(obstacle) = &obstacle {
        print_line(&format!(
            "the certificate cannot be renewed (`tls.renew: auto`): {obstacle} (warning)"
        ));
    }

    let user = daemon_user::assume(&config, path, user)?;
    if config.declared.is_some() && !has_data(&config.data_dir) {
        // Reading again shows whether the new user can read the secret or the join token.
        let (config, warnings) = if user.is_some() { read(path)? } else { (config, warnings) };
        return check_before_first_start(path, &config, &warnings);
    }

    let authority = config.authority.as_ref().map(|it| Authority::load(&it.directory));
    let authority = authority.and_then(Result::err).map(|error| error.to_string());
    let errors = authority.into_iter().collect();
    let checked_files = read_named_files(config, warnings, errors);
    let checked_files = checked_files.map_err(|Failure { code, error }| match user {
        Some(user) => Failure::new(code, anyhow!("{error} (checked as user {user}; see --user)")),
        None => Failure { code, error },
    })?;

    let CheckedFiles { config, warnings, credentials, .. } = checked_files;
    for warning in &warnings {
        print_line(&format!("{warning} (warning)"));
    }
    for warning in file_warnings(&config, path, &credentials) {
        print_line(&format!("{warning} (warning)"));
    }

    // Before the first start there is no data directory.
    let free = free_bytes(&config.data_dir).unwrap_or(u64::MAX);
    if free < config.disk_reserve_bytes {
        let directory = config.data_dir.display();
        let reserve = config.disk_reserve_bytes;
        print_line(&format!(
            "{free} bytes are free on the disk of {directory}, but writes need {reserve}: free \
             some space (warning)"
        ));
    }

    let now = SystemTime::now();
    // The daemon renews this certificate itself, so its expiry matters only if renewal is
    // impossible.
    let is_renewed = |kind| kind == ExpiryKind::Own && config.tls.renew;
    for expiry in credentials.expiries().iter().filter(|expiry| expiry.urgency(now) > 0) {
        if !is_renewed(expiry.kind) {
            print_line(&format!("{expiry} (warning)"));
        }
    }

    print_success(path, &config);
    Ok(())
}

/// Checks a node that has yet to set itself up.
fn check_before_first_start(
    path: &Path,
    config: &Config,
    warnings: &[Finding],
) -> Result<(), Failure> {
    let usage = |error| Failure::new(ExitCode::Usage, error);
    config.token_file().map(sockets::read_token).transpose().map_err(usage)?;
    volume::refuse_public_secret(config)?;

    let public_token = guarded_files(config, path).secret.as_deref().and_then(public_secret);
    let exposure = public_token.or_else(|| config.secret_file().and_then(loose_secret));
    for warning in warnings.iter().map(Finding::to_string).chain(exposure) {
        print_line(&format!("{warning} (warning)"));
    }
    print_success(path, config);
    Ok(())
}

fn print_success(path: &Path, config: &Config) {
    // This may be intended, and `doctor` takes each warning on standard output for a problem.
    for warning in access::options(config).lost_rights() {
        let _ = writeln!(std::io::stderr(), "quorumd: {warning} (warning)");
    }
    let Config { name, cluster, .. } = config;
    print_line(&format!("{}: node {name} of cluster {cluster} can start", path.display()));
}

/// Reads and checks all files that a running daemon can reload. The error lists every problem.
pub(crate) fn check_files(path: &Path) -> Result<CheckedFiles, Failure> {
    let (config, warnings) = read(path)?;
    read_named_files(config, warnings, Vec::new())
}

/// Reads the files that the configuration names. The error also lists `errors`, which the caller
/// found elsewhere.
fn read_named_files(
    config: Config,
    warnings: Vec<Finding>,
    errors: Vec<String>,
) -> Result<CheckedFiles, Failure> {
    // Read both before returning an error, so that one problem does not hide the other.
    let credentials = credentials(&config);
    let token = config.token_file().map(sockets::read_token).transpose();
    match (credentials, token) {
        (Ok(credentials), Ok(token)) if errors.is_empty() => {
            Ok(CheckedFiles { config, warnings, credentials, token })
        }
        (credentials, token) => {
            let credentials = credentials.err().map(|failure| failure.error.to_string());
            let token = token.err().map(|error| format!("{error:#}"));
            let errors: Vec<String> = credentials.into_iter().chain(token).chain(errors).collect();
            Err(Failure::new(ExitCode::Usage, anyhow!(errors.join("\n"))))
        }
    }
}

/// Returns the configuration at `path` and its warnings.
pub(crate) fn read(path: &Path) -> Result<(Config, Vec<Finding>), Failure> {
    config::load(&or_generated(path))
        .map_err(|error| Failure::new(ExitCode::Usage, anyhow!("{error}")))
}

/// Returns the options for issuing and renewing certificates. `file` is the path of the
/// configuration.
pub(crate) fn enroll_options(config: &Config, file: &Path) -> EnrollOptions {
    let seed = |(name, seed): (&String, &Seed)| {
        let address = seed.address.clone();
        let voter = seed.role == MemberRole::Voter;
        (name.clone(), bootstrap::Seed { address, voter })
    };
    EnrollOptions {
        authority: config.authority.clone(),
        roots: config.tls.ca.clone(),
        guarded: guarded_files(config, file),
        renewed: config.tls.renew.then(|| config.tls.cert.clone()),
        listed: config.members.iter().map(seed).collect(),
        member_file: MemberFile::new(&config.cluster, &config.name, &config.tls.cert, file),
        secret_file: config.secret_file().map(Path::to_owned),
        declared_start_mode: match config.bootstrap {
            Bootstrap::Auto => StartMode::Auto,
            Bootstrap::Never => StartMode::Never,
            Bootstrap::Restore => StartMode::Restore,
        },
    }
}

fn guarded_files(config: &Config, file: &Path) -> GuardedFiles {
    let tls = &config.tls;
    let mut keys = vec![tls.key.clone()];
    let mut others = vec![file.to_owned(), tls.cert.clone(), tls.ca.clone()];
    others.extend(["raft.log", "state.redb"].map(|name| config.data_dir.join(name)));
    others.extend(config.token_file().map(Path::to_owned));
    if let Some(authority) = &config.authority {
        keys.extend(["ca.key", "next/ca.key"].map(|name| authority.directory.join(name)));
        others.push(authority.directory.join("ca.pem"));
    }
    // The mode of a volume is up to the container engine. The daemon closes its own files in it.
    if config.declared.is_some() {
        others.retain(|file| file.parent() != Some(&config.data_dir));
    }
    let secret = config.declared.as_ref().map(Declared::file).map(Path::to_owned);
    GuardedFiles { keys, others, secret }
}

/// Returns what is wrong with the files of a node, but does not prevent its start.
pub(crate) fn file_warnings(config: &Config, file: &Path, own: &Credentials) -> Vec<String> {
    let mut warnings = guarded_files(config, file).exposures();
    warnings.extend(own.check_dates(&config.tls.cert).err().map(|it| with_advice(config, &it)));
    if let Some(secret) = config.secret_file() {
        warnings.extend(loose_secret(secret));
        // Only the daemon may read its pipe, and reports the result as a problem.
        if !is_pipe(secret) {
            warnings.extend(secret_warning(secret, own));
        }
    }
    warnings
}

/// Loads the node's certificates, and checks that they are for the node in the configuration.
///
/// A node runs with a certificate that time or a renewal will make valid, because nobody would
/// start it again then. Its peers refuse it meanwhile.
pub(crate) fn credentials(config: &Config) -> Result<Credentials, Failure> {
    let usage = |error: anyhow::Error| Failure::new(ExitCode::Usage, error);
    let unusable = |error| usage(anyhow!(with_advice(config, &error)));
    let tls = &config.tls;
    let credentials = Credentials::load_undated(&tls.cert, &tls.key, &tls.ca).map_err(unusable)?;
    if let Err(error @ PkiError::Expired { .. }) = credentials.check_dates(&tls.cert)
        && !can_renew(config)
    {
        return Err(unusable(error));
    }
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

/// Returns true if the daemon can request its next certificate, which only members get.
fn can_renew(config: &Config) -> bool {
    config.tls.renew && has_data(&config.data_dir)
}

/// Describes an error, with the next step where that depends on the configuration.
fn with_advice(config: &Config, error: &PkiError) -> String {
    let join_again = format!(
        "join again: run `quorumctl token create --replace {}` on a voter, move quorumd.yaml, the \
         directory of the certificate and {} away, and run `quorumd join` on this host",
        config.name,
        config.data_dir.display()
    );
    match error {
        PkiError::Expired { .. } if can_renew(config) => format!(
            "{error}; the daemon renews it when the daemon with the CA key is started or \
             restarted; if that fails, {join_again}"
        ),
        PkiError::Expired { .. } if config.tls.renew => format!("{error}; {join_again}"),
        PkiError::Expired { .. } => format!("{error}; issue a new one for this node"),
        PkiError::KeyMismatch { key, .. } if key.starts_with("/run/credentials") => format!(
            "{error}; systemd copies a credential only at the start: run \
             `systemctl restart quorumd`"
        ),
        _ => error.to_string(),
    }
}
