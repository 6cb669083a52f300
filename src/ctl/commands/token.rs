//! `quorumctl token`: creates, lists and revokes join tokens.

use std::io::ErrorKind;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use quorumd_base::Span;
use quorumd_client::messages::{TokenAnswer, TokenView};
use quorumd_client::{Client, DurationText, MemberRole, TokenPhase, TokenRequest};
use quorumd_supervisor::exit::{CONDITION_FAILED, FAILED, Failure, NOT_FOUND, SUCCESS};
use quorumd_support::os::make_stdout_private;
use quorumd_support::terminal::{escaped, print_note};
use quorumd_support::yaml::values::duration_text;

use super::members::{join_lines, note_cancelled_joins};
use crate::output::table;
use crate::session::{Session, duration};

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  quorumctl token create --role voter
  quorumctl token list")]
pub(crate) enum TokenCommand {
    /// Create a token that lets a host join the cluster
    #[command(after_help = "\
Examples:
  quorumctl token create --role voter
  quorumctl token create --role voter --replace web2
  quorumctl token create --ephemeral 1h

Run `quorumd join` or `quorumd run --token-file FILE` with the token on the new host")]
    Create {
        /// Highest role that the host may get
        #[arg(long, value_enum, default_value_t)]
        role: HostRole,
        /// How long the token is valid
        #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1h")]
        ttl: Duration,
        /// Allow joining only under this name [default: any name]
        #[arg(long, value_name = "NODE")]
        name: Option<String>,
        /// Let the host replace this member, under the same name
        #[arg(long, value_name = "NODE", conflicts_with = "name")]
        replace: Option<String>,
        /// How many hosts may join with the token, as learners
        #[arg(long, value_name = "N", default_value_t = 1)]
        hosts: u32,
        /// Admit any number of learners until the token is revoked, and remove each one that has
        /// not responded for this long
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        #[arg(conflicts_with_all = ["role", "ttl", "name", "replace", "hosts"])]
        ephemeral: Option<Duration>,
    },
    /// List the join tokens and the pending joins
    #[command(after_help = "Examples:\n  quorumctl token list")]
    List,
    /// Revoke a join token, and cancel its pending joins
    #[command(after_help = "Examples:\n  quorumctl token revoke 5f0c2a9be41d7736")]
    Revoke {
        /// Token ID, as shown by `quorumctl token list`
        id: String,
    },
}

/// The highest role that a host may get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum HostRole {
    /// Receives the log but does not vote
    #[default]
    Learner,
    /// Votes, once it has caught up
    Voter,
}

impl TokenCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        match self {
            Self::Create { role, ttl, name, replace, hosts, ephemeral } => {
                make_stdout_private()?;
                if let Some(name) = &replace {
                    check_replaceable(&session.client, name).await?;
                }
                let request = TokenRequest {
                    role: Some(match role {
                        HostRole::Learner => MemberRole::Learner,
                        HostRole::Voter => MemberRole::Voter,
                    }),
                    ttl: Some(DurationText(ttl)),
                    replace: replace.is_some(),
                    name: name.or(replace),
                };
                let response = match ephemeral {
                    Some(silence) => session.client.create_ephemeral_token(silence).await?,
                    None => session.client.create_token_for(hosts, &request).await?,
                };
                print_or_revoke(session, &response).await?;
                Ok(SUCCESS)
            }
            Self::List => {
                let response = session.client.tokens().await.map_err(Failure::of_read)?;
                let joins = session.client.joins().await.map_err(Failure::of_read)?.joins;
                let text = tokens_table(&response.tokens) + &join_lines(&joins);
                session.output.print(&response, text)?;
                Ok(SUCCESS)
            }
            Self::Revoke { id } => {
                let joins = session.client.joins().await.map_err(Failure::of_read)?.joins;
                let seen = session.client.revoke_token(&id).await?;
                session.output.print(&seen, tokens_table(std::slice::from_ref(&seen)))?;
                note_cancelled_joins("the revocation", joins.iter().filter(|it| it.token == id));
                if seen.state == TokenPhase::Used {
                    let by = seen.used_by.unwrap_or_default();
                    print_note(&format!(
                        "the token was already used, last by {}; a member stays until you run \
                         `quorumctl members remove`",
                        escaped(by.as_bytes())
                    ));
                    return Ok(CONDITION_FAILED);
                }
                print_note("hosts that are already members stay members: see `quorumctl members`");
                Ok(SUCCESS)
            }
        }
    }
}

/// Refuses a name that is neither a member's nor that of a pending join. The token would add a
/// host, and leave the member that was meant in place.
async fn check_replaceable(client: &Client, name: &str) -> Result<(), Failure> {
    // In this order, a host that is just being added is in at least one of the two lists.
    let joins = client.joins().await.map_err(Failure::of_read)?.joins;
    let members = client.members().await.map_err(Failure::of_read)?.members;
    if joins.iter().any(|it| it.name == name) || members.iter().any(|it| it.name == name) {
        return Ok(());
    }

    let name = escaped(name.as_bytes());
    let message = format!(
        "no member is named {name}: see `quorumctl members`; for a host that is new or was \
         removed, pass --name instead of --replace"
    );
    Err(Failure::new(NOT_FOUND, message))
}

/// Prints a new token. Revokes it if that fails, because no later request returns the token.
async fn print_or_revoke(session: &Session, created: &TokenAnswer) -> Result<(), Failure> {
    // Only the token is printed, so that the output can be piped to the other host.
    let Err(error) = session.output.print(created, &created.token) else { return Ok(()) };

    let id = escaped(created.seen.id.as_bytes());
    let message = match session.client.revoke_token(&created.seen.id).await {
        Ok(_) if error.kind() == ErrorKind::BrokenPipe => return Err(error.into()),
        Ok(_) => format!("cannot print the token, so it is revoked: {error}"),
        Err(cause) => format!(
            "cannot print the token ({error}) or revoke it ({cause}): run `quorumctl token revoke \
             {id}`"
        ),
    };
    Err(Failure::new(FAILED, message))
}

fn tokens_table(tokens: &[TokenView]) -> String {
    let heads = ["ID", "ROLE", "FOR", "STATE", "EXPIRES IN"];
    let mut rows = vec![heads.map(str::to_owned).to_vec()];

    rows.extend(tokens.iter().map(|token| {
        let role = match token.role {
            MemberRole::Learner => "learner",
            MemberRole::Unknown => "unknown",
            MemberRole::Voter => "voter",
        };
        let name = token.name.as_ref().map_or("any name".to_owned(), |name| {
            let name = escaped(name.as_bytes());
            if token.replace { format!("replaces {name}") } else { name }
        });
        let state = match (token.state, &token.used_by) {
            // The record of a token for several hosts names only the last one.
            (TokenPhase::Used, Some(by)) => format!("last used by {}", escaped(by.as_bytes())),
            (TokenPhase::Used, None) => "used".to_owned(),
            (TokenPhase::Expired, _) => "expired".to_owned(),
            (TokenPhase::Open, _) if token.never_expires() => {
                let silence = token.ephemeral_ms.map(Span::from_millis).map(duration_text);
                let removal = silence.map(|time| format!(", removed after {time} of silence"));
                format!("open for ephemeral hosts{}", removal.unwrap_or_default())
            }
            (TokenPhase::Open, _) if token.hosts_left > 1 => {
                format!("open for {} hosts", token.hosts_left)
            }
            (TokenPhase::Open, _) => "open".to_owned(),
            (TokenPhase::Revoked, _) => "revoked".to_owned(),
            (TokenPhase::Unknown, _) => "unknown".to_owned(),
        };
        let left = match token.state {
            TokenPhase::Open if token.never_expires() => "never".to_owned(),
            TokenPhase::Open => format!("{}s", token.remaining_ms / 1_000),
            _ => String::new(),
        };

        vec![token.id.clone(), role.to_owned(), name, state, left]
    }));

    table(&rows)
}
