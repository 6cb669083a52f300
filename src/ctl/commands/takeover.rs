//! Takes over for `lock --release`, `elect --resign` and `lease revoke`, and waits for the holder.

use std::time::Duration;

use quorumd_client::messages::{ReleaseAnswer, RevokeAnswer, RevokeLeasesAnswer, TakeoverAnswer};
use quorumd_client::{Client, DurationText, Error, RevokeScope, TakeoverTarget, WriteOptions};
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::print_note;
use tokio::time::{Instant, sleep};

use crate::confirm::{ask_to_continue, has_terminal};
use crate::session::Session;

const POLL_EVERY: Duration = Duration::from_millis(200);
/// The wait outlasts an election or a restart of the daemon, but no outage that lasts this long.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// One command that takes over.
pub(super) struct Takeover<'a> {
    pub(super) target: TakeoverTarget<'a>,
    /// The subject of the question on a terminal, such as "revoking lease 1f".
    pub(super) action: String,
    pub(super) options: WriteOptions,
    /// `--now`
    pub(super) is_immediate: bool,
    /// `--yes`
    pub(super) is_confirmed: bool,
}

/// What a complete takeover has done.
struct Done {
    revision: u64,
    user: Option<RevokeLeasesAnswer>,
}

impl Takeover<'_> {
    pub(super) async fn run(self, session: &Session) -> Result<u8, Failure> {
        self.confirm()?;
        let Done { revision, user } = if self.is_immediate {
            self.end_now(&session.client.taking_over()).await?
        } else {
            self.end_safely(&session.client).await?
        };

        let text = format!("revision {revision}");
        match self.target {
            TakeoverTarget::Election { token, .. } | TakeoverTarget::Lock { token, .. } => {
                session.output.print(&ReleaseAnswer { token, revision }, text)?;
            }
            TakeoverTarget::Lease(lease) => {
                session.output.print(&RevokeAnswer { lease, revision }, text)?;
            }
            TakeoverTarget::User { scope, .. } => {
                let counts = user.unwrap_or(RevokeLeasesAnswer::new(0, 0));
                let text = format!("revoked {}, kept {}", counts.revoked, counts.kept);
                session.output.print(&counts, text)?;
                if counts.kept > 0 && scope == RevokeScope::WithoutLocks {
                    print_note(
                        "the leases of locks, elections and barriers were kept: stop their \
                         programs, or add --locks",
                    );
                }
            }
        }
        Ok(SUCCESS)
    }

    /// On a terminal, says what the takeover does, and asks whether to continue.
    fn confirm(&self) -> Result<(), Failure> {
        if self.is_confirmed || !has_terminal() {
            return Ok(());
        }
        let action = &self.action;
        print_note(&if self.is_immediate {
            format!(
                "warning: {action} with --now does not wait for the holder to stop, so there can \
                 be two holders at once; leave out --now unless the holder is dead"
            )
        } else {
            format!("{action} makes the holder stop its work, and cannot be undone")
        });
        ask_to_continue()
    }

    async fn end_now(&self, client: &Client) -> Result<Done, Error> {
        let options = &self.options;
        let revision = match self.target {
            TakeoverTarget::Election { name, token } => {
                client.resign(name, token, options).await?.revision
            }
            TakeoverTarget::Lease(lease) => client.revoke_lease(lease, options).await?.revision,
            TakeoverTarget::Lock { name, token } => {
                client.release_lock(name, token, options).await?.revision
            }
            TakeoverTarget::User { uid, scope } => {
                let counts = client.revoke_user_leases(uid, scope, options).await?;
                return Ok(Done { revision: 0, user: Some(counts) });
            }
        };
        Ok(Done { revision, user: None })
    }

    async fn end_safely(&self, client: &Client) -> Result<Done, Failure> {
        let begun = client.begin_takeover(self.target, &self.options).await?;
        if begun.remaining == 0 {
            return Ok(Done { revision: begun.revision, user: begun.user });
        }

        print_note(&waiting_note(&begun));
        let revision = self.until_complete(client).await?;
        Ok(Done { revision, user: begun.user })
    }

    /// Returns a revision in which all leases of the takeover have ended.
    async fn until_complete(&self, client: &Client) -> Result<u64, Failure> {
        let mut last_response = Instant::now();
        loop {
            sleep(POLL_EVERY).await;
            match client.takeover(self.target).await {
                Ok(progress) if progress.remaining == 0 => return Ok(progress.revision),
                Ok(_) => last_response = Instant::now(),
                Err(error) if error.is_transient() && last_response.elapsed() < OUTAGE_MAX => {}
                Err(error) => {
                    let mut failure = Failure::of_read(error);
                    failure.message += "; the takeover continues without this command";
                    return Err(failure);
                }
            }
        }
    }
}

fn waiting_note(progress: &TakeoverAnswer) -> String {
    let time = DurationText(Duration::from_secs(progress.expires_in_ms.div_ceil(1_000).max(1)));
    let what = match progress.remaining {
        1 => "the holder to stop".to_owned(),
        count => format!("the holders of {count} leases to stop"),
    };
    format!("renewals are stopped; waiting up to {time} for {what} (--now skips the wait)")
}
