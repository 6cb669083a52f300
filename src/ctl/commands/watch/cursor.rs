//! The state file of `watch --exec`, from which the next start resumes the watch.
//!
//! The file contains the last revision whose command succeeded, its epoch, and the watched key or
//! prefix. Each update is durable before the next command starts. A lock file in the same directory
//! prevents two watches from using the same state file.

use std::fs::{self, File};
use std::io::{self};
use std::path::{Path, PathBuf};

use quorumd_supervisor::exit::{FAILED, Failure, USAGE};
use quorumd_support::os::{FileLock, read_small_file};
use quorumd_support::terminal::for_terminal;
use serde::{Deserialize, Serialize};

use crate::output_file;

/// The content of the state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The watched key or prefix, such as `prefix app/`.
    pub watch: String,
    /// The revision up to which all changes have been handled.
    pub revision: u64,
    /// The epoch that the revision belongs to.
    pub epoch: u64,
}

/// The state file. No other watch can use it until this is dropped.
pub struct CursorFile {
    path: PathBuf,
    watch: String,
    _lock: FileLock,
}

impl CursorFile {
    /// Locks the state file, and returns its content if it exists. Fails if the content belongs to
    /// another key or prefix than `watch`.
    pub fn open(path: &Path, watch: &str) -> Result<(Self, Option<Cursor>), Failure> {
        let fails = |what: &str, error: &dyn std::fmt::Display| {
            Failure::new(FAILED, format!("{what} {}: {error}", path.display()))
        };

        output_file::replaceable(path).map_err(|error| {
            Failure::new(USAGE, format!("cannot use the state file {}: {error}", path.display()))
        })?;

        let lock = File::options()
            .append(true)
            .create(true)
            .open(sibling_path(path, ".lock"))
            .map_err(|error| fails("cannot lock the state file", &error))?;
        let lock = FileLock::try_new(lock).map_err(|error| match error {
            fs::TryLockError::WouldBlock => fails("another watch uses", &"stop it first"),
            fs::TryLockError::Error(error) => fails("cannot lock the state file", &error),
        })?;
        let file = Self { path: path.to_owned(), watch: watch.to_owned(), _lock: lock };

        let text = match read_small_file(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((file, None)),
            Err(error) => return Err(fails("cannot read the state file", &error)),
        };
        let cursor: Cursor = serde_json::from_slice(&text)
            .map_err(|error| fails("not a state file; remove it to start again:", &error))?;

        // Version 0.1.0 did not escape invisible characters.
        if for_terminal(cursor.watch.as_bytes()) != watch {
            let message = format!(
                "the state file {} belongs to a watch of {}, not of {watch}",
                path.display(),
                cursor.watch
            );
            return Err(Failure::new(USAGE, message));
        }
        Ok((file, Some(cursor)))
    }

    /// Replaces the content durably. If this fails, the file still has its old or its new content.
    pub fn save(&self, revision: u64, epoch: u64) -> io::Result<()> {
        let cursor = Cursor { watch: self.watch.clone(), revision, epoch };
        output_file::write(&self.path, serde_json::to_string(&cursor)? + "\n")
    }
}

fn sibling_path(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_file_belongs_to_one_watch() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        let (file, cursor) = CursorFile::open(&path, "prefix a/").unwrap();
        assert_eq!(cursor, None);
        file.save(7, 1).unwrap();
        file.save(9, 1).unwrap();
        let in_use = CursorFile::open(&path, "prefix a/").err().unwrap();
        assert!(in_use.message.contains("another watch"), "{}", in_use.message);
        drop(file);
        let (file, cursor) = CursorFile::open(&path, "prefix a/").unwrap();
        let wanted = Cursor { watch: "prefix a/".to_owned(), revision: 9, epoch: 1 };
        assert_eq!(cursor, Some(wanted));
        drop(file);
        let other = CursorFile::open(&path, "prefix b/").err().unwrap();
        assert_eq!(other.status, USAGE);
        assert!(other.message.contains("of prefix a/, not of prefix b/"), "{}", other.message);
        fs::write(&path, "{").unwrap();
        let bad = CursorFile::open(&path, "prefix a/").err().unwrap();
        assert!(bad.message.contains("remove it"), "{}", bad.message);
    }

    #[test]
    fn a_huge_file_or_a_pipe_is_refused_unread() {
        let directory = tempfile::tempdir().unwrap();
        let (huge, pipe) = (directory.path().join("huge"), directory.path().join("pipe"));
        File::create(&huge).unwrap().set_len(1 << 30).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        for (path, words) in [(huge, "longer than"), (pipe, "a pipe")] {
            let refusal = CursorFile::open(&path, "prefix a/").err().unwrap();
            assert!(refusal.message.contains(words), "{}", refusal.message);
        }
    }
}
