//! Remembers the process-bound leases that were lost, so that the next start adopts none of them.
//!
//! A lease is usually lost because the majority is away, so the log cannot record that. The file is
//! not synced, because the processes do not outlive a power cut either.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use quorumd_base::{LeaseId, log};
use tokio::task::spawn_blocking;

use crate::node::{Node, Topic};

const FILE: &str = "lost_leases";

fn path(node: &Node) -> PathBuf {
    Path::new(&node.status().storage.data_dir).join(FILE)
}

/// Returns the leases that earlier boots have lost.
pub(super) async fn read(node: &Node) -> BTreeSet<LeaseId> {
    let path = path(node);
    let text = spawn_blocking(move || std::fs::read_to_string(path)).await;
    let text = text.ok().and_then(Result::ok).unwrap_or_default();
    text.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).map(LeaseId).collect()
}

/// Keeps the file up to date, beginning with what it contains. Never returns.
pub(super) async fn record(node: Node, mut written: BTreeSet<LeaseId>) {
    let mut changes = node.follow(Topic::Status);
    loop {
        // A node that has not caught up may not know a lease yet.
        let knows_all = node.status().replica.ready;
        let lost: BTreeSet<LeaseId> = {
            let view = node.view();
            let exists = |lease: &LeaseId| !knows_all || view.machine.lease(*lease).is_some();
            written.iter().copied().filter(exists).chain(view.lost_by_processes()).collect()
        };
        if lost != written {
            let path = path(&node);
            let text = lost.iter().map(|it| format!("{it}\n")).collect();
            match spawn_blocking(move || replace(&path, text)).await {
                Ok(Ok(())) => written = lost,
                error => log::warn!(?error, "a restart may renew leases that were lost"),
            }
        }
        changes.changed().await;
    }
}

fn replace(path: &Path, text: String) -> std::io::Result<()> {
    if text.is_empty() {
        return std::fs::remove_file(path);
    }
    let staged = path.with_extension("new");
    std::fs::write(&staged, text)?;
    std::fs::rename(staged, path)
}
