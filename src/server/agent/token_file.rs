//! Follows the file of the agent's token, without ever waiting for its disk.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::log;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::pki::{AgentToken, PkiError};

/// How often the agent looks whether its token was replaced.
const READ_EVERY: Duration = Duration::from_secs(2);

/// Returns the last valid token of the file, beginning with `first`.
pub(super) fn follow(file: PathBuf, first: AgentToken) -> watch::Receiver<AgentToken> {
    let (token, receiver) = watch::channel(first);
    tokio::spawn(async move {
        while !token.is_closed() {
            sleep(READ_EVERY).await;
            let file = file.clone();
            match spawn_blocking(move || read(&file)).await {
                Ok(Some(Ok(found))) => drop(token.send_replace(found)),
                Ok(Some(Err(error))) => {
                    let key = token.borrow().key();
                    log::warn!(%error, %key, "cannot read the token; the last one stays in use");
                }
                Ok(None) | Err(_) => {}
            }
        }
    });
    receiver
}

/// Returns `None` for a pipe or a terminal, which can be read only once.
fn read(file: &Path) -> Option<Result<AgentToken, PkiError>> {
    let is_special = file.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
    (!is_special).then(|| AgentToken::load(file))
}
