//! `quorumd init`: creates the first node of a new cluster, with a new CA.
//!
//! `quorumd join` (`join.rs`) creates all other nodes.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;

use super::files::check;
use super::files::node_files::{NodeFiles, NodeOptions};
use super::process::exit::{ExitCode, Failure, print_line, report_result};
use crate::node::Member;
use crate::pki::{Authority, Validity, replace_file};

/// A rebuilt host cannot know that its cluster exists, and at a new IP address no member dials it.
const SECOND_CLUSTER: &str = "nothing was changed, because --if-missing found no node of this name \
    here, and never creates a cluster: if this host was rebuilt, a second cluster would grant the \
    same locks. To return the host to its cluster, run `quorumd join` with a token from `quorumctl \
    token create --replace NAME`. To create a new cluster, run this once without --if-missing";

/// The command line options of `quorumd init`.
#[derive(Args, Debug)]
pub struct InitOptions {
    #[command(flatten)]
    place: NodeOptions,
    /// Name of the new cluster
    #[arg(long, default_value = "main")]
    cluster: String,
    /// Lifetime of the nodes' certificates, such as 720h or 90d; nodes renew them after two thirds
    /// of their lifetime
    #[arg(long, value_name = "DURATION", default_value = "2160h")]
    certificate_life: String,
}

/// Creates the files of a cluster of one node, and starts nothing.
pub fn init(options: &InitOptions) -> ExitCode {
    report_result(create_node(options))
}

fn create_node(options: &InitOptions) -> Result<(), Failure> {
    if let Some(config) = options.place.existing() {
        return options.place.keep_existing(&config);
    }
    if options.place.if_missing {
        return Err(Failure::new(ExitCode::Usage, anyhow!(SECOND_CLUSTER)));
    }

    let files = NodeFiles::plan(&options.place)?;
    if files.authority.symlink_metadata().is_ok() {
        return Err(Failure::new(
            ExitCode::DataDirectory,
            anyhow!(
                "{} exists and is not overwritten, because a lost CA key cannot be recreated; if \
                 no node needs it, move it away",
                files.authority.display()
            ),
        ));
    }

    let own = Member { name: files.name.clone(), address: files.advertise.clone() };
    let life = serde_json::Value::from(options.certificate_life.as_str());
    let section = format!("ca: {{dir: ca, certificate_life: {life}}}\n");
    let text = files.config_text(&options.cluster, &[own], Some(&section))?;
    let life = config_life(&files, &text)?;

    let authority = Authority::create(&options.cluster)?;
    let issued = authority.issue(&files.name, Validity::for_node_certificate(life))?;

    files.make_directory(&files.authority)?;
    authority.save(&files.authority)?;
    for file in ["ca.key", "ca.pem"] {
        files.change_owner(&files.authority.join(file))?;
    }

    files.make_directory(&files.tls)?;
    files.write_certificates(&issued, authority.certificate_pem())?;

    let member_file = check::enroll_options(&files.parse_config(&text)?, &files.config).member_file;
    files.change_owner(member_file.write_as_new()?)?;

    // The configuration is written last, because `--if-missing` takes it for a complete node.
    replace_file(&files.config, 0o644, &text)?;
    let (config, _) = check::read(&files.config)?;
    check::credentials(&config)?;

    print_line(&format!(
        "Created the first node, {name}, of cluster {cluster}. Keep a copy of the certificate \
         authority in a safe place: {ca}\n\
         \n\
         Next:\n  \
         systemctl enable --now quorumd          (or: quorumd run --config {config})\n  \
         quorumctl token create --role voter     prints a token for one more host\n  \
         quorumd join --token-file - --name NAME --listen ADDRESS:PORT --voter     on that host",
        cluster = options.cluster,
        name = files.name,
        ca = files.authority.display(),
        config = files.config.display(),
    ));
    Ok(())
}

/// Returns the lifetime of certificates, as the configuration has it.
fn config_life(files: &NodeFiles, text: &str) -> Result<Duration, Failure> {
    let authority = files.parse_config(text)?.authority;
    let authority = authority.ok_or_else(|| anyhow!("the configuration has no section `ca`"))?;
    Ok(authority.life.as_duration())
}
