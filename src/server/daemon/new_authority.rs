//! `quorumd new-authority`: creates a CA to replace one whose key is lost.
//!
//! Members accept a new CA from the cluster only with a signature from the old CA, so root has to
//! add the new CA on each host. An ordinary rotation then ends the trust in the lost CA.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use anyhow::{Context as _, bail};
use quorumd_support::os::create_directories;

use super::files::check;
use super::process::exit::{ExitCode, print_line, report_result};
use crate::config::{self, Config};
use crate::pki::{Authority, Pin, is_pipe, read_pem, replace_file};

/// What is added to a configuration that names no CA.
const SECTION: &str = "\nca: {dir: ca}\n";

/// Creates the CA on this host, lets the host trust it, and prints the next steps.
pub fn new_authority(path: &Path) -> ExitCode {
    report_result(check::read(path).and_then(|(config, _)| Ok(create(&config, path)?)))
}

fn create(config: &Config, path: &Path) -> anyhow::Result<()> {
    if !config.tls.renew {
        bail!("the certificate of this node is issued manually (`tls.renew`): nothing was changed");
    }

    let configured = config.authority.as_ref().map(|it| it.directory.clone());
    let directory = configured.unwrap_or_else(|| path.with_file_name("ca"));
    let key = directory.join("ca.key");
    let certificate = directory.join("ca.pem");
    let roots = read_pem(&config.tls.ca)?;
    if (key.exists() && !is_spare_copy(config, &directory, &roots))
        || directory.join("next").exists()
    {
        bail!(
            "{} has a key, and nothing was changed: `quorumctl ca rotate` replaces a CA whose key \
             works; otherwise move the directory away",
            directory.display()
        );
    }

    let owner = fs::metadata(&config.tls.cert).context("cannot read the owner of `tls.cert`")?;
    if config.authority.is_none() {
        add_section(path).with_context(|| {
            format!("add `{}` to {}, and run this again", SECTION.trim(), path.display())
        })?;
    }

    let failed = || format!("cannot write in {}", directory.display());
    create_directories(&directory, 0o700).with_context(failed)?;

    let authority = Authority::create(&config.cluster)?;
    replace_file(&config.tls.ca, 0o644, &(roots + authority.certificate_pem()))?;
    authority.replace(&directory)?;
    for made in [&key, &certificate, &directory] {
        lchown(made, Some(owner.uid()), Some(owner.gid())).with_context(failed)?;
        File::open(made).and_then(|made| made.sync_all()).with_context(failed)?;
    }

    print_line(&format!(
        "Created a new CA in {directory}. So far only this host trusts it.\n\
         \n\
         Next, for each other HOST:\n  \
         ssh HOST 'cat >> {roots}' < {certificate}\n\
         Then, on this host, which must be a voter:\n  \
         quorumctl reload\n  \
         quorumctl ca rotate\n\
         When `quorumctl ca status` shows that the rotation has finished, copy {directory} to a \
         safe place. With `voters`, give them the output of `quorumd secret --current -` instead.",
        directory = directory.display(),
        roots = config.tls.ca.display(),
        certificate = certificate.display(),
    ));
    Ok(())
}

/// Returns true if the key in `directory` is that of the secret file, and a rotation has brought a
/// newer CA.
fn is_spare_copy(config: &Config, directory: &Path, roots: &str) -> bool {
    let file = config.secret_file().filter(|file| !is_pipe(file));
    let secret = file.and_then(|file| Authority::load_secret(file).ok());
    let (Some(secret), Ok(own)) = (secret, Authority::load(directory)) else { return false };
    own.pin() == secret.pin() && Pin::of_pem(roots).last() != Some(&own.pin())
}

/// Appends [`SECTION`] to the configuration, if it stays valid with that.
fn add_section(path: &Path) -> anyhow::Result<()> {
    let text = fs::read_to_string(path)? + SECTION;
    if config::parse(text.as_bytes(), path, Path::new("/")).is_err() {
        bail!("no line can be appended to this form of YAML");
    }
    let mut file = File::options().append(true).open(path)?;
    file.write_all(SECTION.as_bytes())?;
    Ok(file.sync_all()?)
}
