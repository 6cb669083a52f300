//! The file `peer-ips`, in which a node remembers the IP addresses of its peers across a restart.
//!
//! It has only hints (`peer/ips.rs`). If it is missing, damaged or cannot be written, the node
//! depends on DNS until it has a link again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::log;
use quorumd_support::os::replace_file;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{Node, Topic};
use crate::peer::with_ip;

const FILE_NAME: &str = "peer-ips";
/// No more is read, which is enough for the longest names of all members.
const BYTES_MAX: u64 = 1 << 20;
/// Pause after a comparison, for each member, so that hosts that start together share one write.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(15);
/// Pause after a write has failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Returns the IP addresses that the node in `data_dir` has saved, by name.
pub(crate) fn saved_ips(data_dir: &Path) -> BTreeMap<String, IpAddr> {
    let read = || {
        let mut text = Vec::new();
        File::open(data_dir.join(FILE_NAME)).ok()?.take(BYTES_MAX).read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    };
    read().unwrap_or_default()
}

impl Node {
    /// Keeps the file up to date. It contains `saved` so far. Never returns.
    pub(super) async fn save_ips(self, mut saved: BTreeMap<String, IpAddr>) {
        let path = PathBuf::from(&self.status().storage.data_dir).join(FILE_NAME);
        let mut ips_changed = self.shared.introducer.hints.ips.subscribe();
        let mut status = self.follow(Topic::Status);
        loop {
            let current = self.ips_to_save();
            if current != saved {
                let text = serde_json::to_string_pretty(&current).expect("all keys are text");
                let path = path.clone();
                let written = spawn_blocking(move || replace_file(&path, 0o600, &text)).await;
                if let Ok(Err(error)) = written {
                    log::debug!(%error, "cannot save the IP addresses of the peers; retrying");
                    sleep(RETRY_AFTER).await;
                    continue;
                }
                saved = current;
            }

            sleep(PAUSE_PER_MEMBER.mul_f64(self.status().replica.members.len() as f64)).await;
            tokio::select! {
                _ = ips_changed.changed() => {}
                () = status.changed() => {}
            }
        }
    }

    /// Returns the IP addresses that the membership does not have anyway.
    fn ips_to_save(&self) -> BTreeMap<String, IpAddr> {
        let mut ips = BTreeMap::new();
        for member in self.status().replica.membership.members().values() {
            if let Some(ip) = self.shared.introducer.hints.ips.linked(&member.name)
                && with_ip(&member.address, ip).as_ref() != Some(&member.address)
            {
                ips.insert(member.name.clone(), ip);
            }
        }
        ips
    }
}
