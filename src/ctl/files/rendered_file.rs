//! The steps that keep one file equal to its keys. `batch.rs` puts them in order.
//!
//! - The file is never rendered from an older state than the last time, also after a restart.
//! - New content stays only if `check` has accepted the content. After a failure, the last good
//!   file stays.
//! - The note about the next content is on disk before the change is final. After a crash, the
//!   note shows whether the reload command must run again.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorumd_base::{limits, log};
use quorumd_client::{Client, ReadOptions, ServiceView};
use serde::{Deserialize, Serialize};

use super::command;
use super::failure::Failure;
use super::inputs::{Inputs, Position};
use super::note_owner::Origin;
use super::options::{ContentOptions, FileOptions};
use super::scripts::CheckKind;
use super::state_file::StateFile;
use super::target_file::{Found, Location, Ownership, Staged, Trial, fingerprint};
use super::{content, template};

pub(super) struct RenderedFile {
    /// The name of the entry, such as `files.nginx`.
    pub(super) name: String,
    pub(super) entry: FileOptions,
    /// The list of services in the last plan. `None` if the file is not made from it.
    pub(super) services: Option<Vec<ServiceView>>,
    client: Client,
    state_file: StateFile,
    note: Option<Note>,
    /// True once the note is loaded, and belongs to this configuration.
    owns_note: bool,
    /// True after the remains of a killed process were removed.
    swept: bool,
    /// The last state of the store with which the file agreed, and the fingerprint that it had.
    current: (Position, String),
}

/// A change that a file needs.
pub(super) struct Plan {
    /// `None` if there is no check, or no content to check.
    pub(super) check: Option<CheckKind>,
    location: Location,
    found: Option<Found>,
    /// `None` removes the file.
    wanted: Option<Found>,
    /// The ownership that the entry sets, or else that of this process.
    ownership: Ownership,
    note: Note,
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
    pub(super) fn new(
        name: &str,
        client: Client,
        entry: FileOptions,
        state_file: StateFile,
    ) -> Self {
        let name = name.to_owned();
        // The first plan loads the note again, and reports a failure.
        let noted = state_file.load::<Note>().ok().flatten();
        let current = (noted.map(|(note, _)| note.position).unwrap_or_default(), String::new());
        Self {
            name,
            entry,
            services: None,
            client,
            state_file,
            note: None,
            owns_note: false,
            swept: false,
            current,
        }
    }

    /// Returns the last state of the store with which the file is known to have agreed.
    pub(super) fn current_at(&self) -> Position {
        self.current.0
    }

    /// Renders the content. Returns `None` if the file already has it.
    pub(super) async fn plan(&mut self, inputs: &Arc<Inputs>) -> Result<Option<Plan>, Failure> {
        self.take_note()?;
        let ownership = Ownership::find(&self.entry)?;
        let location = Location::open(&self.entry.directory, &self.entry.beneath, &ownership)?;
        location.undo_trial()?;
        if !self.swept {
            location.sweep()?;
            self.swept = true;
        }

        let position = inputs.position;
        let content = self.render(inputs.clone()).await?;
        let found = location.found()?;
        let kept = match &found {
            Some(found) => ownership.keeping(found.ownership, &self.entry),
            None => location.inherit(ownership, &self.entry)?,
        };
        let acl = found.as_ref().and_then(|found| found.acl.clone());
        let wanted = content.map(|content| Found { content, ownership: kept, acl });

        let there = fingerprint(found.as_ref());
        // Without a note, the program is expected to use the file that is there.
        let mut reloaded = self.note.as_ref().map_or(&there, |note| &note.reloaded).clone();
        if found == wanted {
            if self.note.is_none() {
                self.save(Note { position, reloaded })?;
            }
            self.current = (position, there);
            return Ok(None);
        }

        if reloaded != there {
            // The program may have loaded the file that is replaced now.
            reloaded.clear();
        }

        let check = if wanted.is_some() { self.entry.check.as_deref() } else { None };
        let check = check.map(|argv| CheckKind::of(argv, &self.path()));
        let note = Note { position, reloaded };
        Ok(Some(Plan { check, location, found, wanted, ownership, note }))
    }

    /// Loads the note, and takes it over. Fails while the name belongs to another configuration.
    fn take_note(&mut self) -> Result<(), String> {
        if self.owns_note {
            return Ok(());
        }
        let mut found = self.state_file.load::<Note>()?;
        // A reload may still be due under a former name of the entry.
        if found.is_none() && self.path().exists() {
            let former = self.state_file.unused_notes(|it| it.origin == Origin::Moved).next();
            found = former.map(|it| self.state_file.adopt(it)).transpose()?;
        }
        match found {
            Some((note, Origin::Unchanged)) => self.note = Some(note),
            Some((note, _)) => self.save(note)?,
            None => {}
        }
        self.owns_note = true;
        Ok(())
    }

    async fn render(&mut self, mut inputs: Arc<Inputs>) -> Result<Option<Vec<u8>>, Failure> {
        self.services = None;
        if let ContentOptions::Template { path, .. } = &self.entry.content
            && template::reads_services(path)
        {
            let all = self.client.services(&ReadOptions::default()).await;
            let services = all.map_err(|error| error.to_string())?.services;
            Arc::make_mut(&mut inputs).services.clone_from(&services);
            self.services = Some(services);
        }
        let position = inputs.position;
        if let Some(note) = self.note.as_ref().filter(|it| it.position.is_newer_than(&position)) {
            return Err(format!(
                "the store is at revision {}, but the file was rendered from revision {}: the \
                 store was set back; to accept that, remove {} and restart",
                position.revision,
                note.position.revision,
                self.state_file.path().display()
            )
            .into());
        }
        content::make(&self.entry, &inputs)
    }

    /// Runs the check command, if there is one, for the content at this path.
    pub(super) async fn check(&self, content: &Path) -> Result<(), Failure> {
        let Some(argv) = &self.entry.check else { return Ok(()) };
        let ended = command::run(argv, self.entry.command_timeout, &self.path(), content).await;
        ended.map_err(|failure| failure.within("the check command failed"))
    }

    /// Saves the note of a change that is about to become final.
    pub(super) fn announce(&mut self, plan: &Plan) -> Result<(), String> {
        self.save(plan.note.clone())
    }

    /// Takes note of a change that is final.
    pub(super) fn installed(&mut self, plan: &Plan, fingerprint: String) {
        let done = if plan.wanted.is_some() { "wrote" } else { "removed" };
        log::info!("{done} {}", self.path().display());
        self.current = (plan.note.position, fingerprint);
    }

    /// Returns true if the file is up to date, but has not been reloaded since its last change.
    pub(super) fn needs_reload(&self) -> bool {
        self.note.as_ref().is_some_and(|note| note.reloaded != self.current.1)
    }

    /// Runs the reload command, if there is one.
    pub(super) async fn reload(&self, timeout: Duration) -> Result<(), Failure> {
        let (Some(argv), path) = (&self.entry.reload, self.path()) else { return Ok(()) };
        let ended = command::run(argv, timeout, &path, &path).await;
        ended.map_err(|failure| failure.within("the reload command failed"))
    }

    /// Takes note of a successful reload.
    pub(super) fn reloaded(&mut self) -> Result<(), String> {
        let (position, reloaded) = self.current.clone();
        self.save(Note { position, reloaded })
    }

    fn save(&mut self, note: Note) -> Result<(), String> {
        self.state_file.save(&note)?;
        self.note = Some(note);
        Ok(())
    }

    pub(super) fn path(&self) -> PathBuf {
        self.entry.directory.join(&self.entry.beneath)
    }
}

impl Plan {
    /// Writes the new content beside the file. Also returns the next fingerprint of the file.
    pub(super) fn stage(&self) -> Result<(Option<Staged<'_>>, String), String> {
        let mut wanted = self.wanted.clone();
        let stage = match self.check {
            Some(CheckKind::Staged) => Location::stage_with_suffix,
            Some(CheckKind::InPlace) | None => Location::stage,
        };
        let staged = wanted.as_mut().map(|it| self.stage_by(stage, it)).transpose()?;
        Ok((staged, fingerprint(wanted.as_ref())))
    }

    /// Replaces the file with what [`stage`](Self::stage) has returned.
    pub(super) fn replace(&self, staged: Option<Staged<'_>>) -> Result<(), String> {
        staged.map_or_else(|| self.location.remove(), Staged::replace)
    }

    /// Replaces the file in a way that can be taken back.
    pub(super) fn try_out(&self, staged: Option<Staged<'_>>) -> Result<Trial<'_>, String> {
        let trial = self.location.begin_trial(|| {
            let whole =
                self.found.clone().filter(|it| it.content.len() <= limits::RENDERED_BYTES_MAX);
            let mut copy = whole.ok_or("the file is too long to be saved before it is replaced")?;
            self.stage_by(Location::stage, &mut copy)
        })?;
        self.replace(staged).map(|()| trial)
    }

    /// A service that may not give files away cannot keep every owner and group: it changes them to
    /// those of a new file, as far as all readers can still read.
    fn stage_by<'a>(
        &'a self,
        stage: impl Fn(&'a Location, &Found) -> Result<Staged<'a>, String>,
        wanted: &mut Found,
    ) -> Result<Staged<'a>, String> {
        let modest = wanted.ownership.yielding_to(self.ownership);
        match stage(&self.location, wanted) {
            Err(_) if modest != wanted.ownership => {
                wanted.ownership = modest;
                stage(&self.location, wanted)
            }
            staged => staged,
        }
    }
}
