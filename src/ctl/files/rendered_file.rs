//! Keeps one file equal to its keys.
//!
//! - The file is never rendered from an older state than the last time, also after a restart.
//! - New content replaces the file only after `check` has accepted the content. After a failure,
//!   the last good file stays.
//! - The note about the next content is on disk before the file changes. After a crash, the note
//!   shows whether the reload command must run again.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::inputs::{Inputs, Position, targets};
use super::options::{ContentOptions, FileOptions};
use super::state_file::StateFile;
use super::target_file::{Found, Location, Ownership, Staged, fingerprint};
use super::{command, content, template};
use crate::client::{Client, ReadOptions, ServiceView, Target};

/// The list of services also depends on the time, so no watch reports all its changes.
const SERVICES_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct RenderedFile {
    client: Client,
    entry: FileOptions,
    targets: Vec<Target>,
    state_file: StateFile,
    note: Option<Note>,
    /// True after the remains of a killed process were removed.
    swept: bool,
    /// The list of services in the last turn. `None` if the file is not made from it.
    services: Option<Vec<ServiceView>>,
}

/// The note that survives a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    /// The state of the store from which the file was last written.
    position: Position,
    /// Fingerprint of the file at the last successful reload. Empty if unknown: then a reload is
    /// due.
    reloaded: String,
}

impl RenderedFile {
    pub(super) fn new(client: Client, entry: FileOptions, state_file: StateFile) -> Self {
        let (targets, note) = (targets(&entry), state_file.load());
        Self { client, entry, targets, state_file, note, swept: false, services: None }
    }

    /// Returns the keys and prefixes that the file is rendered from.
    pub(super) fn targets(&self) -> Vec<Target> {
        self.targets.clone()
    }

    /// Waits until the list of services differs from the one in the file, if it has one.
    pub(super) async fn services_changed(&self) {
        let Some(known) = &self.services else { return std::future::pending().await };
        loop {
            tokio::time::sleep(SERVICES_INTERVAL).await;
            if self
                .client
                .services(&ReadOptions::local())
                .await
                .is_ok_and(|it| it.services != *known)
            {
                return;
            }
        }
    }

    /// Reads the keys, and replaces and reloads the file if needed. An error leaves the last good
    /// file in place. Dropping the future has the effect of a crash, which the next turn repairs.
    pub(super) async fn turn(&mut self) -> Result<(), String> {
        let mut inputs = Inputs::read(&self.client, &self.targets).await?;
        self.services = None;
        if let ContentOptions::Template { path, .. } = &self.entry.content
            && template::reads_services(path)
        {
            let all = self.client.services(&ReadOptions::default()).await;
            inputs.services = all.map_err(|error| error.to_string())?.services;
            self.services = Some(inputs.services.clone());
        }
        let inputs = std::sync::Arc::new(inputs);
        let position = inputs.position;
        if let Some(note) = self.note.as_ref().filter(|it| it.position.is_newer_than(&position)) {
            return Err(format!(
                "the store is at revision {}, but the file was rendered from revision {}: the \
                 store was set back",
                position.revision, note.position.revision
            ));
        }
        let ownership = Ownership::find(&self.entry)?;
        let content = content::make(&self.entry, &inputs)?;
        let location = Location::open(&self.entry.directory, &self.entry.beneath, &ownership)?;
        if !self.swept {
            location.sweep()?;
            self.swept = true;
        }
        let found = location.found()?;
        let kept = found.as_ref().map(|found| ownership.keeping(found.ownership, &self.entry));
        let mut wanted =
            content.map(|content| Found { content, ownership: kept.unwrap_or(ownership) });
        let there = fingerprint(found.as_ref());
        // Without a note, the program is expected to use the file that is there.
        let mut reloaded = self.note.as_ref().map_or(&there, |note| &note.reloaded).clone();
        if found != wanted {
            if reloaded != there {
                // The program may have loaded the file that is replaced now.
                reloaded.clear();
            }
            let staged = wanted.as_mut().map(|it| stage(&location, it, ownership)).transpose()?;
            self.replace(&location, staged, Note { position, reloaded: reloaded.clone() }).await?;
        }
        let next = fingerprint(wanted.as_ref());
        if reloaded != next {
            if let Some(reload) = &self.entry.reload {
                self.run(reload, "reload", &self.path()).await?;
            }
            self.save(Note { position, reloaded: next })?;
        } else if self.note.is_none() {
            self.save(Note { position, reloaded })?;
        }
        Ok(())
    }

    async fn replace(
        &mut self,
        location: &Location,
        staged: Option<Staged<'_>>,
        note: Note,
    ) -> Result<(), String> {
        let path = self.path();
        let Some(staged) = staged else {
            self.save(note)?;
            location.remove()?;
            tracing::info!("removed {}", path.display());
            return Ok(());
        };
        if let Some(check) = &self.entry.check {
            self.run(check, "check", &staged.path()).await?;
        }
        self.save(note)?;
        staged.replace()?;
        tracing::info!("wrote {}", path.display());
        Ok(())
    }

    async fn run(
        &self,
        argv: &[String],
        what: &str,
        content: &std::path::Path,
    ) -> Result<(), String> {
        let ended = command::run(argv, self.entry.command_timeout, &self.path(), content).await;
        ended.map_err(|error| format!("the {what} command failed: {error}"))
    }

    fn save(&mut self, note: Note) -> Result<(), String> {
        self.state_file.save(&note)?;
        self.note = Some(note);
        Ok(())
    }

    fn path(&self) -> std::path::PathBuf {
        self.entry.directory.join(&self.entry.beneath)
    }
}

/// Stages `wanted`. A service that may not give files away cannot keep every owner and group: it
/// changes them to those of a `new` file, as far as all readers can still read.
fn stage<'a>(
    location: &'a Location,
    wanted: &mut Found,
    new: Ownership,
) -> Result<Staged<'a>, String> {
    let modest = wanted.ownership.yielding_to(new);
    match location.stage(wanted) {
        Err(_) if modest != wanted.ownership => {
            wanted.ownership = modest;
            location.stage(wanted)
        }
        staged => staged,
    }
}
