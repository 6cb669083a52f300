//! Lists the publishable files of one directory, and reads them.
//!
//! The content of the directory is not trusted: no link is followed, only regular files are opened,
//! and a name with special characters never becomes part of a key.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorumd_base::limits;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, fstat, open, openat, statat};
use rustix::io::Errno;

/// A file of this name says that its directory is the right one, and no bare mount point.
pub(super) const ACCEPTED_MARK: &str = ".quorumd-accept";

/// Changes whenever the content of a file changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    inode: (u64, u64),
    size: i64,
    modified: (i64, u64),
    changed: (i64, u64),
}

/// The reason why something cannot be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("a directory")]
    Directory,
    #[error("a symbolic link, which is not followed")]
    Link,
    #[error("not a regular file")]
    Special,
    #[error("longer than {} bytes", limits::VALUE_BYTES_MAX)]
    TooLong,
}

impl Obstacle {
    /// Returns true if the thing has a content that its owner expects to be published.
    pub(super) fn hides_content(self) -> bool {
        matches!(self, Self::Link | Self::TooLong)
    }
}

/// An open directory and the names in it.
#[derive(Debug)]
pub(super) struct PublishedDirectory {
    directory: OwnedFd,
    pub(super) path: PathBuf,
    /// Device and inode, which tell this directory from another one at the same path.
    pub(super) identity: (u64, u64),
    /// Files that can be published.
    pub(super) files: BTreeMap<String, Stamp>,
    /// Valid names of things that cannot be published. Their keys are left alone.
    pub(super) present: BTreeMap<String, Obstacle>,
    /// One line for each file or link whose name is not valid.
    pub(super) misnamed: Vec<String>,
    /// When the [`ACCEPTED_MARK`] was created or touched, which `chown -R` does not change.
    pub(super) marked_at: Option<SystemTime>,
}

impl PublishedDirectory {
    /// Opens and lists a directory.
    pub(super) fn list(path: &Path) -> Result<Self, String> {
        let failed = |error: Errno| format!("cannot read {}: {error}", path.display());
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = open(path, flags, Mode::empty()).map_err(failed)?;
        let stat = fstat(&directory).map_err(failed)?;
        let mark = path.join(ACCEPTED_MARK).symlink_metadata().ok();

        let mut listed = Self {
            directory,
            path: path.to_owned(),
            identity: (stat.st_dev, stat.st_ino),
            files: BTreeMap::new(),
            present: BTreeMap::new(),
            misnamed: Vec::new(),
            marked_at: mark.and_then(|mark| mark.created().ok().max(mark.modified().ok())),
        };
        for entry in Dir::read_from(&listed.directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_bytes();
            // These are hidden files, unfinished files, and backups of editors.
            if name.starts_with(b".") || name.ends_with(b"~") {
                continue;
            }

            listed.add(name).map_err(failed)?;
            let count = listed.files.len() + listed.present.len() + listed.misnamed.len();
            if count > limits::PUBLISHED_FILES_MAX {
                let most = limits::PUBLISHED_FILES_MAX;
                return Err(format!("{} has more than {most} files", path.display()));
            }
        }
        Ok(listed)
    }

    /// Returns true if anything has this name, whether or not it can be published.
    pub(super) fn has(&self, name: &str) -> bool {
        self.files.contains_key(name) || self.present.contains_key(name)
    }

    fn add(&mut self, name: &[u8]) -> Result<(), Errno> {
        let stat = match statat(&self.directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => stat,
            Err(Errno::NOENT) => return Ok(()),
            Err(error) => return Err(error),
        };
        let obstacle = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile if stat.st_size <= limits::VALUE_BYTES_MAX as i64 => None,
            FileType::RegularFile => Some(Obstacle::TooLong),
            FileType::Symlink => Some(Obstacle::Link),
            FileType::Directory => Some(Obstacle::Directory),
            _ => Some(Obstacle::Special),
        };

        match (publishable_name(name), obstacle) {
            (Some(name), None) => {
                self.files.insert(name.to_owned(), Stamp::of(&stat));
            }
            (Some(name), Some(obstacle)) => {
                self.present.insert(name.to_owned(), obstacle);
            }
            // This is a directory such as `lost+found`.
            (None, Some(obstacle)) if !obstacle.hides_content() => {}
            (None, _) => {
                let name = String::from_utf8_lossy(name).escape_debug().to_string();
                let most = limits::PUBLISHED_NAME_BYTES_MAX;
                let wanted = "letters, digits, \".\", \"_\" and \"-\"";
                self.misnamed.push(format!("{name}: the name must have 1 to {most} {wanted}"));
            }
        }
        Ok(())
    }

    /// Reads one of the listed `files`. Returns `None` if the file has changed since it was listed.
    pub(super) fn read(&self, name: &str, stamp: Stamp) -> Result<Option<Vec<u8>>, String> {
        let failed = |error: std::io::Error| format!("cannot read {name}: {error}");
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match openat(&self.directory, name, flags, Mode::empty()) {
            Ok(file) => File::from(file),
            Err(Errno::NOENT | Errno::LOOP) => return Ok(None),
            Err(error) => return Err(failed(error.into())),
        };
        let is_unchanged = || match fstat(&file) {
            Ok(stat) => Ok(Stamp::of(&stat) == stamp),
            Err(error) => Err(failed(error.into())),
        };
        if !is_unchanged()? {
            return Ok(None);
        }
        let mut content = Vec::new();
        let size = u64::try_from(stamp.size).unwrap_or(0);
        (&file).take(size + 1).read_to_end(&mut content).map_err(failed)?;
        let whole = content.len() as u64 == size && is_unchanged()?;
        Ok(whole.then_some(content))
    }
}

impl Stamp {
    fn of(stat: &Stat) -> Self {
        Self {
            inode: (stat.st_dev, stat.st_ino),
            size: stat.st_size,
            modified: (stat.st_mtime, stat.st_mtime_nsec),
            changed: (stat.st_ctime, stat.st_ctime_nsec),
        }
    }
}

/// Returns a name only if it is safe in a key, in a log line and in a URL.
fn publishable_name(name: &[u8]) -> Option<&str> {
    let good = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    let sound = !name.is_empty() && name.len() <= limits::PUBLISHED_NAME_BYTES_MAX;
    std::str::from_utf8(name).ok().filter(|name| sound && name.as_bytes().iter().all(good))
}
