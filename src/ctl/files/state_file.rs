//! Notes about one entry that survive a restart: a small JSON file in the state directory.
//!
//! A note is replaced as a whole, and is on disk before the change that it announces. An unreadable
//! note counts as missing: at worst, one file is written or one program reloaded once too often.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorumd_base::log;
use quorumd_support::os::{create_directories, replace_file};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::target_file::hash;

#[derive(Clone, Debug)]
pub(super) struct StateFile(PathBuf);

impl StateFile {
    /// Names the file `<entry>.json` in `directory`. Neither needs to exist.
    pub(super) fn new(directory: &Path, entry: &str) -> Self {
        Self(directory.join(format!("{entry}.json")))
    }

    /// Names the file `<entry>@<hash>.json` beside this one. No entry has `@` in its name.
    pub(super) fn for_subject(&self, subject: &str) -> Self {
        let mut path = self.0.with_extension("").into_os_string();
        path.push(format!("@{}.json", hash(subject.as_bytes())));
        Self(path.into())
    }

    /// Returns the note that was saved last, if there is one.
    pub(super) fn load<T: DeserializeOwned>(&self) -> Option<T> {
        let read = fs::read(&self.0).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::warn!("ignoring the unreadable state file {}: {error}", self.0.display());
            }
        })
        .ok()
    }

    /// Creates the file, empty. Returns false if it exists, so only one process gets true.
    pub(super) fn reserve(&self) -> Result<bool, String> {
        self.write(|| match File::create_new(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|_| true),
        })
    }

    /// Saves `note`, which is on disk when this returns.
    pub(super) fn save<T: Serialize>(&self, note: &T) -> Result<(), String> {
        self.write(|| replace_file(&self.0, 0o644, serde_json::to_vec(note)?))
    }

    /// Creates the directory if it is missing, and then runs `write`.
    fn write<T>(&self, write: impl FnOnce() -> io::Result<T>) -> Result<T, String> {
        let missing = self.0.parent().filter(|directory| !directory.exists());
        let created = missing.map_or(Ok(()), |directory| create_directories(directory, 0o777));
        created.and_then(|()| write()).map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    "; set `state_directory` to a writable directory"
                }
                _ => "",
            };
            format!("cannot write {}: {error}{hint}", self.0.display())
        })
    }
}
