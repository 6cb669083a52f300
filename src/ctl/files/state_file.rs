//! Notes about one entry that survive a restart: a small JSON file in the state directory.
//!
//! A note is replaced as a whole, and is on disk before the change that it announces. Each save
//! checks that the note is not another configuration's (`note_owner.rs`), so no change is made
//! under a foreign name. A damaged note counts as missing: at worst, one file is written or one
//! program reloaded once too often.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use quorumd_base::log;
use quorumd_support::os::{create_directories, replace_file, sync_name};
use rustix::fs::{Mode, OFlags, open};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::note_owner::{Origin, Owner};
use super::options::EntryOptions;
use super::target_file::hash;

/// A note has the hashes of contents, with which another user could confirm a guessed secret.
const NOTE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// The state directory, as one configuration uses it.
#[derive(Clone, Debug)]
pub(super) struct StateDirectory {
    path: PathBuf,
    configuration: PathBuf,
}

/// The note of one entry.
#[derive(Clone, Debug)]
pub(super) struct StateFile {
    directory: StateDirectory,
    name: String,
    owner: Owner,
}

/// A note that no entry is known to use.
pub(super) struct Unused<T> {
    pub(super) path: PathBuf,
    pub(super) note: T,
    pub(super) origin: Origin,
    /// True if the note has lost its name to another entry.
    pub(super) is_waiting: bool,
}

/// The content of a state file.
#[derive(Serialize)]
struct Stored<'a, T> {
    owner: &'a Owner,
    #[serde(flatten)]
    note: &'a T,
}

/// The part of a state file that all kinds of entries share.
#[derive(Deserialize)]
struct Header {
    owner: Option<Owner>,
}

impl StateDirectory {
    /// Opens the directory, which need not exist. Makes all its notes private, because earlier
    /// versions did not, and some notes are never written again.
    pub(super) fn open(path: &Path, configuration: &Path) -> Self {
        let directory = Self { path: path.to_owned(), configuration: configuration.to_owned() };
        for note in directory.notes("files.").chain(directory.notes("publish.")) {
            // This fails for the notes of another user.
            let _ = directory.make_private(&note);
        }
        directory
    }

    /// Returns the note of the entry `name`, which need not exist.
    pub(super) fn file(&self, name: &str, entry: &EntryOptions) -> StateFile {
        let owner = Owner::new(&self.configuration, entry);
        StateFile { directory: self.clone(), name: name.to_owned(), owner }
    }

    /// Returns the paths of the notes whose names begin with `start`.
    fn notes(&self, start: &str) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let notes = entries.filter(move |entry| {
            let name = entry.file_name();
            let is_named =
                name.to_str().is_some_and(|it| it.starts_with(start) && it.ends_with(".json"));
            is_named && entry.file_type().is_ok_and(|kind| kind.is_file())
        });
        notes.map(|entry| entry.path())
    }

    /// Lets only the owner of a note read it. Root's notes go to the owner of the directory, so
    /// that a run as root does not lock out the service.
    fn make_private(&self, note: &Path) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(open(note, flags, Mode::empty())?);
        let metadata = file.metadata()?;
        file.set_permissions(Permissions::from_mode(NOTE_MODE))?;

        // The owner of the directory could have linked any file of root into it.
        let service = self.path.metadata()?.uid();
        if metadata.uid() == 0 && service != 0 && metadata.nlink() == 1 {
            fchown(&file, Some(service), None)?;
        }
        Ok(())
    }
}

impl StateFile {
    /// Returns the note that was saved last, if there is one. Fails if the name of the entry
    /// belongs to another configuration. The next save takes the note over.
    pub(super) fn load<T: DeserializeOwned>(&self) -> Result<Option<(T, Origin)>, String> {
        let Some((bytes, origin)) = self.read()? else { return Ok(None) };
        let note = serde_json::from_slice(&bytes).inspect_err(|error| {
            log::warn!("ignoring the damaged state file {}: {error}", self.path().display());
        });
        Ok(note.ok().map(|note| (note, origin)))
    }

    /// Saves `note`, which is on disk when this returns.
    pub(super) fn save<T: Serialize>(&self, note: &T) -> Result<(), String> {
        let is_new = self.read()?.is_none();
        self.write(note).map_err(|error| self.failure("write", &error))?;
        if is_new {
            // The note has its mode already, and only root can give it away.
            let _ = self.directory.make_private(&self.path());
        }
        Ok(())
    }

    /// Returns the path of the note, for messages.
    pub(super) fn path(&self) -> PathBuf {
        self.directory.path.join(format!("{}.json", self.name))
    }

    /// Returns the path at which a note waits after it has lost this name.
    pub(super) fn path_beside(&self, label: &str) -> PathBuf {
        self.directory.path.join(format!("{}@{}.json", self.name, hash(label.as_bytes())))
    }

    /// Returns the wanted notes of this kind that have no recorded owner, or whose entry is gone.
    pub(super) fn unused_notes<T: DeserializeOwned>(
        &self,
        is_wanted: impl Fn(&Unused<T>) -> bool,
    ) -> impl Iterator<Item = Unused<T>> {
        let kind = self.name.split_inclusive('.').next().unwrap_or_default();
        self.directory.notes(kind).filter_map(move |path| {
            let (bytes, name) = (fs::read(&path).ok()?, path.file_stem()?.to_str()?.to_owned());
            let former = owner_of(&bytes);
            let origin = match &former {
                None => Origin::Unknown,
                Some(former) if self.owner.has_target_of(former) => Origin::Moved,
                Some(_) => Origin::Abandoned,
            };
            let is_waiting = name.contains('@');
            let it =
                Unused { note: serde_json::from_slice(&bytes).ok()?, path, origin, is_waiting };

            let is_gone = |former: Owner| {
                let now = former.reread(&name, &self.directory.path);
                now.is_ok_and(|now| now.is_none_or(|now| !now.has_target_of(&former)))
            };
            (is_wanted(&it) && (is_waiting || former.is_none_or(is_gone))).then_some(it)
        })
    }

    /// Gives an unused note the name of this entry.
    pub(super) fn adopt<T>(&self, unused: Unused<T>) -> Result<(T, Origin), String> {
        rename(&unused.path, &self.path()).map(|()| (unused.note, unused.origin))
    }

    /// Frees the name of this entry, and keeps the note for the entry that it belongs to.
    pub(super) fn set_aside(&self, label: &str) -> Result<(), String> {
        rename(&self.path(), &self.path_beside(label))
    }

    fn read(&self) -> Result<Option<(Vec<u8>, Origin)>, String> {
        let bytes = match fs::read(self.path()) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.failure("read", &error)),
        };
        let origin = match owner_of(&bytes) {
            Some(former) => self.owner.succeed(&former, &self.name, &self.directory.path)?,
            None => Origin::Unknown,
        };
        Ok(Some((bytes, origin)))
    }

    fn write<T: Serialize>(&self, note: &T) -> io::Result<()> {
        if !self.directory.path.exists() {
            create_directories(&self.directory.path, DIRECTORY_MODE)?;
        }
        let stored = Stored { owner: &self.owner, note };
        replace_file(&self.path(), NOTE_MODE, serde_json::to_vec(&stored)?)
    }

    fn failure(&self, doing: &str, error: &io::Error) -> String {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => "; set `state_directory` to a directory of this user",
            _ => "",
        };
        format!("cannot {doing} {}: {error}{hint}", self.path().display())
    }
}

fn rename(from: &Path, to: &Path) -> Result<(), String> {
    let renamed = fs::rename(from, to).and_then(|()| sync_name(to));
    renamed.map_err(|error| format!("cannot rename {}: {error}", from.display()))
}

fn owner_of(bytes: &[u8]) -> Option<Owner> {
    serde_json::from_slice::<Header>(bytes).ok()?.owner
}
