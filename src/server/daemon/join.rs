//! `quorumd join`: creates a node on this host, with a certificate that it gets for a join token.
//!
//! A member with the CA key decides on the request (`enroll/`). The secret of the token never
//! leaves this host. The request contains only a proof, which is valid for one connection, to a
//! member whose CA the token names.
//!
//! The node's key is written to disk before the request is sent. So a lost response does no harm:
//! the same command sends a request for the same key again.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::io::{ErrorKind, IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use quorumd_client::messages::DurationText;
use quorumd_engine::wire::{Admission, JoinAnswer, JoinRefusal, JoinRequest, JoinWithToken};
use quorumd_support::os::decode_text;

use super::exit::{ExitCode, Failure, print_line, report_result};
use super::node_files::{NodeFiles, NodeOptions};
use super::prompt::ask_secret;
use crate::node::Member;
use crate::peer::{JoinCall, PeerError, PeerFault};
use crate::pki::{Credentials, JoinToken, KeyRequest, Pin, pinned_client, replace_file};

/// Maximum size of the token's file or of the standard input, in bytes.
const TOKEN_BYTES_MAX: u64 = 16 * 1024;
/// Time between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of members to contact in one round, including those that other members named.
const MEMBERS_TRIED_MAX: usize = 32;

/// The command line options of `quorumd join`.
#[derive(Args, Debug)]
pub struct JoinOptions {
    /// Join token from `quorumctl token create`. Other users of this host can see it in the process
    /// list: use --token-file to hide it
    #[arg(required_unless_present = "token_file", conflicts_with = "token_file")]
    token: Option<String>,
    /// File that contains the join token; "-" reads standard input, or prompts on a terminal
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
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
        if let (Some(token), Ok(roots)) = (token, fs::read_to_string(&config.tls.ca))
            && !Pin::of_pem(&roots).contains(&token.pin)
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

        NodeOptions::report_existing(&config);
        return Ok(());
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
    let key = load_or_create_key(&files, &key_path)?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let attempt = JoinAttempt {
        token: &token,
        order: JoinWithToken {
            token: token.id.clone(),
            name: files.name.clone(),
            address: files.advertise.clone(),
            voter: options.voter,
            request: Bytes::copy_from_slice(key.der()),
            proof: Bytes::new(),
        },
        patience: options.patience.0,
    };
    let admission = runtime.block_on(attempt.run())?;

    check(&token, &files, &key, &admission)?;
    write_files(&token, &files, &key, &admission)?;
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
    match (&options.token, &options.token_file) {
        (Some(token), _) => return Ok(token.clone()),
        (None, Some(path)) if path == Path::new("-") && std::io::stdin().is_terminal() => {
            text = ask_secret(
                "Paste the join token (it is not shown), and press Enter: ",
                TOKEN_BYTES_MAX,
            )?;
        }
        (None, Some(path)) if path == Path::new("-") => {
            std::io::stdin().take(TOKEN_BYTES_MAX).read_to_end(&mut text)?;
        }
        (None, Some(path)) => {
            let file = fs::File::open(path);
            let file = file.with_context(|| format!("cannot read {}", path.display()))?;
            file.take(TOKEN_BYTES_MAX).read_to_end(&mut text)?;
        }
        (None, None) => bail!("no join token: use TOKEN or --token-file"),
    }
    Ok(decode_text(&text).context("cannot read the join token")?.to_owned())
}

/// Returns the key of an earlier attempt, or creates one and writes it to disk.
fn load_or_create_key(files: &NodeFiles, path: &Path) -> anyhow::Result<KeyRequest> {
    match fs::read_to_string(path) {
        Ok(pem) => Ok(KeyRequest::of_pem(&pem)
            .with_context(|| format!("{} cannot be used: remove it", path.display()))?),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let key = KeyRequest::create()?;
            replace_file(path, 0o600, &key.key_pem())?;
            files.change_owner(path)?;
            Ok(key)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Contacts members until one of them issues a certificate or refuses to.
struct JoinAttempt<'a> {
    token: &'a JoinToken,
    order: JoinWithToken,
    patience: Duration,
}

/// The result of a request to one member.
enum MemberReply {
    Admitted(Admission),
    /// This member does not have the CA key, but named members that may have it.
    Others(Vec<String>),
    /// This member cannot decide now. Contains the reason.
    Later(String),
}

impl JoinAttempt<'_> {
    async fn run(&self) -> anyhow::Result<Admission> {
        let give_up = Instant::now() + self.patience;
        let mut shown = BTreeSet::new();
        let mut show_once = |line: String| {
            if shown.insert(line.clone()) {
                // If standard error is closed, nobody needs the progress.
                let _ = writeln!(std::io::stderr(), "{line}");
            }
        };

        loop {
            let mut reasons = Vec::new();
            let mut signers = BTreeSet::new();
            let mut tried: Vec<String> = Vec::new();
            let mut queue: VecDeque<String> = self.token.addresses.iter().cloned().collect();
            while let Some(address) = queue.pop_front() {
                if tried.contains(&address) || tried.len() >= MEMBERS_TRIED_MAX {
                    continue;
                }
                tried.push(address.clone());
                show_once(format!("Asking {address} for a certificate"));
                match self.request_certificate(&address).await? {
                    MemberReply::Admitted(admission) => return Ok(admission),
                    // These members probably have the CA key, so contact them first.
                    MemberReply::Others(others) => {
                        signers.extend(others.clone());
                        others.into_iter().rev().for_each(|other| queue.push_front(other));
                    }
                    MemberReply::Later(reason) => reasons.push(format!("{address}: {reason}")),
                }
            }

            if Instant::now() >= give_up {
                let advice = match Vec::from_iter(signers).join(" and ") {
                    signers if signers.is_empty() => "run the same command again".to_owned(),
                    signers => format!(
                        "repeat the command when {signers} is reachable: no other voter has the CA \
                         key. If that host is lost, give a voter your copy of the key, or run \
                         `quorumd new-authority` there (docs/recovery.md)"
                    ),
                };
                bail!(
                    "no member could issue a certificate; the token may still be valid, so \
                     {advice}:\n  {}",
                    reasons.join("\n  ")
                );
            }

            reasons.into_iter().for_each(&mut show_once);
            show_once(format!("Trying again for up to {}", DurationText(self.patience)));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn request_certificate(&self, address: &str) -> anyhow::Result<MemberReply> {
        let client = pinned_client(self.token.pin)?;
        let call = match JoinCall::dial(client, address).await {
            Ok(call) => call,
            Err(PeerError::Fault(PeerFault::CertificateIssuer)) => {
                return Ok(MemberReply::Later(
                    "the server there has no certificate of the authority that the token names: it \
                     belongs to another cluster, or it intercepts the connection; nothing was sent \
                     to it"
                        .to_owned(),
                ));
            }
            Err(error) => return Ok(MemberReply::Later(error.to_string())),
        };

        if call.identity().cluster() != self.token.cluster {
            return Ok(MemberReply::Later(format!(
                "the node there belongs to cluster {}, but the token is for {}",
                call.identity().cluster(),
                self.token.cluster
            )));
        }

        // The proof covers this TLS session, so it cannot be replayed on another connection.
        let proof = self.token.prove(&self.order.signed_bytes(call.exporter()));
        let order = JoinWithToken { proof: Bytes::from(proof), ..self.order.clone() };
        let by = call.identity().name().to_owned();
        match call.ask(&JoinRequest::Join(order)).await {
            Ok(JoinAnswer::Issued(admission)) => Ok(MemberReply::Admitted(admission)),
            Ok(JoinAnswer::Ask { addresses }) => Ok(MemberReply::Others(addresses)),
            Ok(JoinAnswer::Status { .. }) => bail!("{by} sent a response to a different request"),
            Ok(JoinAnswer::Refused(refusal)) => match refusal {
                refusal if refusal.is_transient() => Ok(MemberReply::Later(refusal.to_string())),
                refusal @ JoinRefusal::NoAuthority => Ok(MemberReply::Later(refusal.to_string())),
                refusal => bail!("{by} refused the request: {refusal}"),
            },
            Err(error) => Ok(MemberReply::Later(error.to_string())),
        }
    }
}

/// Checks that the response matches the request. It comes from a member, because nobody else can
/// write to this connection.
fn check(
    token: &JoinToken,
    files: &NodeFiles,
    key: &KeyRequest,
    admission: &Admission,
) -> anyhow::Result<()> {
    let roots = &admission.roots;
    let certificate = &admission.certificate;
    let key = key.key_pem();
    let credentials = Credentials::from_pem(certificate, &key, roots, SystemTime::now())
        .context("the member sent a certificate that cannot be used")?;
    let identity = credentials.identity();
    if identity.cluster() != token.cluster || identity.name() != files.name {
        bail!("the member sent a certificate for another node: {identity}");
    }
    if !Pin::of_pem(roots).contains(&token.pin) {
        bail!("the member does not trust the CA that the token names");
    }
    Ok(())
}

/// Writes all files, the configuration last.
fn write_files(
    token: &JoinToken,
    files: &NodeFiles,
    key: &KeyRequest,
    admission: &Admission,
) -> Result<(), Failure> {
    let text = files.config_text(&token.cluster, &admission.voters, None)?;
    let pair = admission.certificate.clone() + &key.key_pem();
    for (path, mode, content) in [
        (files.certificate(), 0o600, &pair),
        (files.roots(), 0o644, &admission.roots),
        (files.config.clone(), 0o644, &text),
    ] {
        replace_file(&path, mode, content).map_err(|error| anyhow!("{error}"))?;
        if path != files.config {
            files.change_owner(&path)?;
        }
    }
    Ok(())
}
