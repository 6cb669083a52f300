//! Follows the file of the agent's token, without ever waiting for its disk.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::log;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::pki::{AgentToken, PkiError, public_secret};

/// How often the agent looks whether its token was replaced.
const READ_EVERY: Duration = Duration::from_secs(2);

/// The last valid token of the file.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) token: AgentToken,
    /// What to do, if all users can read the file.
    pub(super) exposure: Option<String>,
}

/// Follows the file, beginning with the token that the start has read from it.
pub(super) fn follow(file: PathBuf, first: AgentToken) -> watch::Receiver<Found> {
    let first = Found { token: first, exposure: public_secret(&file) };
    warn_if_exposed(&first);
    let (last, receiver) = watch::channel(first);
    tokio::spawn(async move {
        while !last.is_closed() {
            sleep(READ_EVERY).await;
            let file = file.clone();
            match spawn_blocking(move || read(&file)).await {
                Ok(Some(Ok(found))) => {
                    if last.send_replace(found.clone()) != found {
                        warn_if_exposed(&found);
                    }
                }
                Ok(Some(Err(error))) => {
                    let key = last.borrow().token.key();
                    log::warn!(%error, %key, "cannot read the token; the last one stays in use");
                }
                Ok(None) | Err(_) => {}
            }
        }
    });
    receiver
}

fn warn_if_exposed(found: &Found) {
    if let Some(advice) = &found.exposure {
        log::warn!("{advice}");
    }
}

/// Returns `None` for a pipe or a terminal, which can be read only once.
fn read(file: &Path) -> Option<Result<Found, PkiError>> {
    let is_special = file.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
    (!is_special)
        .then(|| Ok(Found { token: AgentToken::load(file)?, exposure: public_secret(file) }))
}
