//! `quorumd join`: creates a node on this host, with a certificate that it gets for a join token.

use std::collections::BTreeSet;
use std::fs;
use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use quorumd_client::messages::DurationText;
use quorumd_engine::wire::Admission;
use quorumd_support::os::{decode_text, read_small_file};

use super::files::admission::{Applicant, OwnAddress, Round, load_or_create_key};
use super::files::node_files::{NodeFiles, NodeOptions};
use super::process::exit::{ExitCode, Failure, print_line, report_result};
use super::process::prompt::ask_secret;
use crate::node::Member;
use crate::pki::{Issued, JoinToken, Pin, replace_file};

/// Maximum size of the token's file or of the standard input, in bytes.
const TOKEN_BYTES_MAX: u64 = 16 * 1024;
/// Time between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const OTHER_CA_ADVICE: &str =
    "if the CA was rotated, the token is void, so create a new one with `quorumctl token create`";

/// The command line options of `quorumd join`.
#[derive(Args, Debug)]
pub struct JoinOptions {
    /// File with the join token from `quorumctl token create`; "-" reads standard input, or prompts
    /// on a terminal
    #[arg(long, value_name = "FILE")]
    token_file: PathBuf,
    #[command(flatten)]
    place: NodeOptions,
    /// Become a voter after catching up, instead of a learner; the token must allow this
    #[arg(long)]
    voter: bool,
    /// How long to keep retrying while no member or no leader is reachable
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    patience: DurationText,
}

/// Requests a certificate and writes the files of the node, and starts nothing.
pub fn join(options: &JoinOptions) -> ExitCode {
    report_result(create_node(options))
}

fn create_node(options: &JoinOptions) -> Result<(), Failure> {
    if let Some(config) = options.place.existing() {
        // The token may be gone by now, and so may the CA that it names.
        let token = read_token(options).ok().and_then(|text| JoinToken::parse(&text).ok());
        if let (Some(token), Ok(roots)) = (token, read_small_file(&config.tls.ca))
            && !Pin::of_pem(&String::from_utf8_lossy(&roots)).contains(&token.pin)
        {
            let name = &config.name;
            let directory = options.place.config_dir.display();
            let error = anyhow!(
                "{name} already exists, but has another CA than the token: it belongs to another \
                 cluster, or the token is from before a rotation. To join again, remove \
                 quorumd.yaml, tls and ca in {directory}, and {}",
                config.data_dir.display()
            );
            return Err(Failure::new(ExitCode::DataDirectory, error));
        }

        return options.place.keep_existing(&config);
    }

    let usage = |error: anyhow::Error| Failure::new(ExitCode::Usage, error);
    let text = read_token(options).map_err(usage)?;
    let token = JoinToken::parse(&text).map_err(|fault| usage(anyhow!("{fault}")))?;
    let files = NodeFiles::plan(&options.place)?;

    // Check the command line before the token is used up.
    let sample_voter =
        Member { name: format!("{}-", files.name), address: "localhost:1".to_owned() };
    files.config_text(&token.cluster, &[sample_voter], None)?;

    files.make_directory(&files.tls)?;
    let key_path = files.tls.join("join.key");
    let key = load_or_create_key(&key_path)?;
    files.change_owner(&key_path)?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let applicant = Applicant {
        token: &token,
        key: &key,
        name: &files.name,
        address: OwnAddress::Given(&files.advertise),
        voter: options.voter,
    };
    let admission = runtime.block_on(apply(&applicant, options.patience.0))?;

    // The configuration is written last, because `--if-missing` takes it for a complete node.
    let text = files.config_text(&token.cluster, &admission.voters, None)?;
    let issued = Issued { certificate_pem: admission.certificate, key_pem: key.key_pem() };
    files.write_certificates(&issued, &admission.roots)?;
    replace_file(&files.config, 0o644, &text)?;
    // The key is in the certificate's file now.
    fs::remove_file(&key_path).with_context(|| format!("cannot remove {}", key_path.display()))?;

    let becomes = if admission.voter { "a voter, once it has caught up" } else { "a learner" };
    print_line(&format!(
        "{name} has a certificate for cluster {cluster}. It will be {becomes}.\n\
         \n\
         Next:\n  \
         systemctl enable --now quorumd     (or: quorumd run --config {config})\n\
         Start the node within a day. The cluster then adds it, and `quorumctl members` lists it.",
        name = files.name,
        cluster = token.cluster,
        config = files.config.display(),
    ));
    Ok(())
}

fn read_token(options: &JoinOptions) -> anyhow::Result<String> {
    let mut text = Vec::new();
    let path = &options.token_file;
    if path != Path::new("-") {
        let file =
            fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        file.take(TOKEN_BYTES_MAX).read_to_end(&mut text)?;
    } else if std::io::stdin().is_terminal() {
        let question = "Paste the join token (it is not shown), and press Enter: ";
        text = ask_secret(question, TOKEN_BYTES_MAX)?;
    } else {
        std::io::stdin().take(TOKEN_BYTES_MAX).read_to_end(&mut text)?;
    }
    Ok(decode_text(&text).context("cannot read the join token")?.into_owned())
}

/// Contacts members until one of them issues a certificate or refuses to.
async fn apply(applicant: &Applicant<'_>, patience: Duration) -> anyhow::Result<Admission> {
    let give_up = Instant::now() + patience;
    let mut shown = BTreeSet::new();
    let mut show_once = |line: String| {
        if shown.insert(line.clone()) {
            // If standard error is closed, nobody needs the progress.
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    };

    loop {
        let asking = |address: &str| show_once(format!("Asking {address} for a certificate"));
        let (reasons, advice) = match applicant.round(asking).await? {
            Round::Admitted(admission) => return Ok(admission),
            Round::Refused { by, refusal } => bail!("{by} refused the request: {refusal}"),
            Round::OtherCa { reasons } => (reasons, OTHER_CA_ADVICE.to_owned()),
            Round::Undecided { reasons, signers } => (reasons, retry_advice(signers)),
        };
        if Instant::now() >= give_up {
            bail!("no member could issue a certificate; {advice}:\n  {}", reasons.join("\n  "));
        }

        reasons.into_iter().for_each(&mut show_once);
        show_once(format!("Trying again for up to {}", DurationText(patience)));
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn retry_advice(signers: BTreeSet<String>) -> String {
    let next_step = match Vec::from_iter(signers).join(" and ") {
        signers if signers.is_empty() => "run the same command again".to_owned(),
        signers => format!(
            "repeat the command when {signers} is reachable: no other voter has the CA key. If \
             that host is lost, give a voter your copy of the key, or run `quorumd new-authority` \
             there (docs/operations/recovery.md)"
        ),
    };
    format!("the token may still be valid, so {next_step}")
}
