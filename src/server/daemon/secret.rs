//! `quorumd secret`: writes the secret with which voters form a cluster. It is the cluster's CA.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use clap::Args;
use quorumd_support::os::make_stdout_private;

use super::files::check;
use super::files::run_options::CONFIG;
use super::process::exit::{ExitCode, Failure, print_line, report_result};
use crate::config::has_data;
use crate::pki::{Authority, Pin, read_pem};

/// The command line options of `quorumd secret`.
#[derive(Args, Debug)]
pub struct SecretOptions {
    /// File to create, with mode 0600; "-" prints the secret
    file: PathBuf,
    /// Name of the new cluster
    #[arg(long, conflicts_with = "current", default_value = "main")]
    cluster: String,
    /// Write the secret that this voter's cluster has now, as after `quorumctl ca rotate`
    #[arg(long)]
    current: bool,
    /// Configuration file of that voter
    #[arg(long, requires = "current", default_value = CONFIG)]
    config: PathBuf,
}

/// Writes a new secret, or the current one.
pub fn secret(options: &SecretOptions) -> ExitCode {
    report_result(write(options))
}

fn write(options: &SecretOptions) -> Result<(), Failure> {
    let authority = if options.current {
        current(&options.config)?
    } else {
        Authority::create(&options.cluster)?
    };
    if options.file == Path::new("-") {
        let written = make_stdout_private()
            .and_then(|()| std::io::stdout().write_all(authority.secret().as_bytes()));
        return Ok(written.context("cannot print the secret")?);
    }

    authority.save_secret(&options.file)?;
    let file = options.file.display();
    print_line(&format!("Wrote {file}. Give it to each voter, and to nobody else."));
    if !options.current {
        print_line(&format!(
            "\nTo start a voter without a configuration file:\n  \
             quorumd run --voters HOST1,HOST2,HOST3 --secret-file {file}\n\
             Then start the cluster, once, on one voter:\n  \
             quorumctl bootstrap"
        ));
    }
    Ok(())
}

fn current(path: &Path) -> Result<Authority, Failure> {
    let (config, _) = check::read(path)?;
    let own = check::credentials(&config)?;
    let newest = Pin::of_pem(&read_pem(&config.tls.ca)?).pop();

    // A node without data has only made a certificate from the secret that it was given.
    let directory = config.authority.filter(|_| has_data(&config.data_dir)).map(|it| it.directory);
    // The next CA counts as soon as it signs, because the rotation may wait for an empty voter.
    let directory = directory.map(|it| if it.join("next").exists() { it.join("next") } else { it });
    let authority = directory.map(|directory| Authority::load(&directory)).transpose()?;

    let is_current = |it: &Authority| [own.issuer(), newest] == [Some(it.pin()); 2];
    authority.filter(is_current).ok_or_else(|| {
        let message = "this node does not have the current secret: run the command on a voter that \
                       `quorumctl ca status` lists as holding the key, and not while it shows the \
                       first phase of a rotation";
        anyhow!(message).into()
    })
}
