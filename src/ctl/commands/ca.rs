//! `quorumctl ca`: shows the certificate authority of the cluster, and rotates it.

use clap::Subcommand;
use quorumd_client::{CaAnswer, CaMemberView, CaPhase, TokenPhase};
use quorumd_supervisor::exit::{Failure, SUCCESS, USAGE};
use quorumd_support::os::millis_since_1970;
use quorumd_support::terminal::{escaped, print_note};

use super::members::note_cancelled_joins;
use crate::output::table;
use crate::session::Session;

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  quorumctl ca status
  quorumctl ca rotate")]
pub(crate) enum CaCommand {
    /// End the current phase of a CA rotation without waiting for the remaining members
    #[command(after_help = "Examples:\n  quorumctl ca finish --force")]
    Finish {
        /// Confirm that these members must join the cluster again
        #[arg(long)]
        force: bool,
    },
    /// Replace the CA with a new one, without downtime
    #[command(after_help = "Examples:\n  quorumctl ca rotate")]
    Rotate {
        /// Confirm that all agents then need new tokens, from `quorumd agent-token --renew`
        #[arg(long)]
        force: bool,
    },
    /// Show the CA, the progress of its rotation, and the members' certificates
    #[command(after_help = "Examples:\n  quorumctl ca status")]
    Status,
}

impl CaCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let response = match self {
            Self::Finish { force: false } => {
                return Err(Failure::new(
                    USAGE,
                    "a rotation finishes automatically when every member has completed it: see \
                     `quorumctl ca status`; --force ends its current phase without the other \
                     members, which must then join again",
                ));
            }
            Self::Finish { force: true } => client.force_ca().await?,
            Self::Rotate { force: false } => rotate(session, client.rotate_ca()).await?,
            Self::Rotate { force: true } => {
                rotate(session, client.rotate_ca_despite_agents()).await?
            }
            Self::Status => {
                client.ca().await.map_err(Failure::from).map_err(Failure::into_read_failure)?
            }
        };
        session.output.print(&response, page(&response))?;
        Ok(SUCCESS)
    }
}

async fn rotate(
    session: &Session,
    start: impl Future<Output = Result<CaAnswer, quorumd_client::Error>>,
) -> Result<CaAnswer, Failure> {
    // The lists only serve the notes, so their failure must not prevent a rotation.
    let joins = session.client.joins().await.map(|it| it.joins).unwrap_or_default();
    let tokens = session.client.tokens().await.map(|it| it.tokens).unwrap_or_default();
    let response = start.await?;

    for token in tokens.iter().filter(|token| token.state == TokenPhase::Open) {
        let id = escaped(token.id.as_bytes());
        print_note(&format!(
            "the rotation revokes the join token {id}: create a new one when it has ended"
        ));
    }
    note_cancelled_joins("the rotation", &joins);
    print_note(
        "only this host has the new key: when the rotation has ended, copy its directory `ca` to a \
         safe place, or give all `voters` the file from `quorumd secret --current FILE`",
    );
    Ok(response)
}

fn page(response: &CaAnswer) -> String {
    let text = |text: &str| escaped(text.as_bytes());
    let pin = response.pin.as_deref().map_or("unknown".to_owned(), text);
    let signers: Vec<String> = response.signers.iter().map(|name| text(name)).collect();
    let signers = if signers.is_empty() { "no voter".to_owned() } else { signers.join(", ") };
    let mut lines = vec![format!("authority: {pin}"), format!("key held by: {signers}")];
    let next = response.next_pin.as_deref().map(text).unwrap_or_default();
    lines.extend(response.phase.map(|phase| match phase {
        CaPhase::Issue => format!("rotation: every member gets a certificate from {next}"),
        CaPhase::Retire => "rotation: every member stops trusting the old CA".to_owned(),
        CaPhase::Trust => format!("rotation: every member starts trusting {next} too"),
        CaPhase::Unknown => "rotation: in a phase unknown to this version of quorumctl".to_owned(),
    }));
    let heads = ["MEMBER", "SIGNED BY", "EXPIRES IN", "ROTATION"];
    let mut rows = vec![heads.map(str::to_owned).to_vec()];
    rows.extend(response.members.iter().map(row));
    lines.push(table(&rows));
    lines.join("\n")
}

fn row(member: &CaMemberView) -> Vec<String> {
    let now = millis_since_1970(std::time::SystemTime::now());
    let left = member.not_after_ms.map(|end| end.saturating_sub(now) / 1_000);
    vec![
        escaped(member.name.as_bytes()),
        member.issuer.as_ref().map_or("?".to_owned(), |issuer| escaped(issuer.as_bytes())),
        left.map_or("?".to_owned(), |left| match left {
            0..172_800 => format!("{left}s"),
            _ => format!("{} days", left / 86_400),
        }),
        if member.waits { "not done".to_owned() } else { String::new() },
    ]
}
