//! Notes about one entry that survive a restart: a small JSON file in the state directory.
//!
//! A note is replaced as a whole, and is on disk before the change that it announces. An unreadable
//! note counts as missing: at worst, one file is written or one program reloaded once too often.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorumd_base::log;
use quorumd_support::os::{create_directories, replace_file};
use rustix::fs::{CWD, RenameFlags, renameat_with};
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

    pub(super) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Renames this file to `other`. Returns false if that fails, as it does if `other` exists.
    pub(super) fn move_to_vacant(&self, other: &Self) -> bool {
        renameat_with(CWD, &self.0, CWD, &other.0, RenameFlags::NOREPLACE).is_ok()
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

    /// Saves `note`, which is on disk when this returns.
    pub(super) fn save<T: Serialize>(&self, note: &T) -> Result<(), String> {
        self.write(note).map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    "; set `state_directory` to a writable directory"
                }
                _ => "",
            };
            format!("cannot write {}: {error}{hint}", self.0.display())
        })
    }

    fn write<T: Serialize>(&self, note: &T) -> io::Result<()> {
        if let Some(missing) = self.0.parent().filter(|directory| !directory.exists()) {
            create_directories(missing, 0o777)?;
        }
        replace_file(&self.0, 0o644, serde_json::to_vec(note)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_note_gets_a_vacant_name() {
        let directory = tempfile::tempdir().unwrap();
        let entry = StateFile::new(directory.path(), "publish.a.b");
        let [first, second] = ["first/", "second/"].map(|subject| entry.for_subject(subject));
        first.save(&1).unwrap();
        second.save(&2).unwrap();

        assert!(first.move_to_vacant(&entry));
        assert!(!second.move_to_vacant(&entry));
        assert_eq!([entry, first, second].map(|file| file.load()), [Some(1), None, Some(2)]);
    }
}
