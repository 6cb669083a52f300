//! The file `rival-revision`, in which a member remembers that a rival (`split_brain/rivals.rs`)
//! has issued higher fencing tokens. Databases remember those tokens long after it has stopped.
//!
//! The file only feeds a health problem. It is removed when this cluster's revision has passed the
//! one in it, and an operator may delete it earlier.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::{Revision, log};
use quorumd_engine::split_brain::rivals;
use quorumd_support::os::replace_file;
use tokio::task::spawn_blocking;

use super::{Clock, Node, sleep_at_most};

pub(crate) const RIVAL_REVISION_FILE: &str = "rival-revision";
/// Rivals dial no more often.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn read(data_dir: &Path) -> Option<Revision> {
    let text = fs::read_to_string(data_dir.join(RIVAL_REVISION_FILE)).ok()?;
    text.trim().parse().ok().map(Revision)
}

/// Raises the file to `seen`, or removes it if `own` has passed it. Returns what it then contains.
fn update(
    data_dir: &Path,
    own: Revision,
    seen: Option<Revision>,
) -> std::io::Result<Option<Revision>> {
    let (path, saved) = (data_dir.join(RIVAL_REVISION_FILE), read(data_dir));
    let wanted = rivals::revision_to_remember(own, saved, seen);
    match wanted {
        _ if wanted == saved => {}
        Some(revision) => replace_file(&path, 0o600, format!("{revision}\n"))?,
        None => fs::remove_file(path)?,
    }
    Ok(wanted)
}

impl Node {
    /// Keeps the file and its copy in memory up to date. Never returns.
    pub(super) async fn record_rival_revision(self) {
        let peer_auth = &self.shared.introducer.peer_auth;
        let mut unsaved = None;
        loop {
            sleep_at_most(INTERVAL).await;
            let (status, encounters) = (self.status(), self.encounters());
            let own = status.revision;
            let seen = encounters.rivals.revision_ahead(own, Clock.instant()).max(unsaved);
            // The revision of a node that is not ready says nothing about its cluster.
            if !status.replica.ready || seen.or(encounters.rival_revision).is_none() {
                continue;
            }

            // The problem shows even if the disk is full or hangs.
            let highest = seen.max(encounters.rival_revision);
            peer_auth.encounters().rival_revision = highest;

            let data_dir = PathBuf::from(&status.storage.data_dir);
            match spawn_blocking(move || update(&data_dir, own, seen)).await {
                Ok(Ok(saved)) => {
                    peer_auth.encounters().rival_revision = saved;
                    unsaved = None;
                }
                Ok(Err(error)) => {
                    log::warn!(%error, "cannot update the file `{RIVAL_REVISION_FILE}`");
                    unsaved = seen;
                }
                Err(_) => return,
            }
        }
    }
}
