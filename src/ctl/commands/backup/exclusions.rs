//! Shows the pauses and drains of a backup, and those that apply after its restore.

use std::collections::BTreeSet;

use quorumd_base::{DRAINED_KEY, PAUSE_PREFIX};
use quorumd_client::Client;
use quorumd_client::messages::Drained;
use quorumd_engine::wire::BackupExclusion;
use quorumd_supervisor::exit::Failure;
use quorumd_support::terminal::{escaped, print_note};
use serde::Serialize;

use crate::json_key::JsonKey;

/// The names that are paused, and the hosts that are drained.
#[derive(Debug, Default, Serialize)]
pub(super) struct Exclusions {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    paused: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    drained: BTreeSet<String>,
}

impl Exclusions {
    pub(super) fn add(&mut self, exclusion: &BackupExclusion) {
        match exclusion {
            BackupExclusion::Drain { host, .. } => self.drained.insert(escaped(host.as_bytes())),
            BackupExclusion::Pause { name, .. } => self.paused.insert(escaped(name)),
        };
    }

    /// Returns those of the cluster, and mentions those that only the `backup` has. The restore has
    /// succeeded, so an error here is only a note.
    pub(super) async fn after_restore(client: &Client, backup: &Self) -> Self {
        let current = match Self::read(client).await {
            Ok(current) => current,
            Err(failure) => {
                print_note(&format!("cannot show the pauses and drains: {}", failure.message));
                return Self::default();
            }
        };

        for name in backup.paused.difference(&current.paused) {
            print_note(&format!("\"{name}\" is paused in the backup, but not in this cluster"));
        }
        for host in backup.drained.difference(&current.drained) {
            print_note(&format!("{host} is drained in the backup, but not in this cluster"));
        }
        current
    }

    async fn read(client: &Client) -> Result<Self, Failure> {
        let pauses = client.list_all(PAUSE_PREFIX.as_bytes()).await?;
        let drained: Drained = JsonKey { client, name: DRAINED_KEY.into() }.read().await?;
        Ok(Self {
            paused: pauses.iter().map(|it| escaped(&it.key[PAUSE_PREFIX.len()..])).collect(),
            drained: drained.hosts.keys().map(|host| escaped(host.as_bytes())).collect(),
        })
    }

    /// Returns lines to append to a text, each after a line break.
    pub(super) fn lines(&self) -> String {
        let paused = self.paused.iter().map(|name| format!("\npaused: {name}"));
        paused.chain(self.drained.iter().map(|host| format!("\ndrained: {host}"))).collect()
    }
}
