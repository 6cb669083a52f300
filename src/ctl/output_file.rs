//! Writes the files that are named on the command line: whole or not at all, and for their owner
//! only.
//!
//! The content goes to a temporary file with a random name, which then takes the file's place. So
//! concurrent runs each leave a whole file, and no other file is touched. Only a regular file is
//! replaced. Writing through a link, a pipe or a device would give the content to whoever has
//! planted it, and replacing one would break whatever relies on it.

use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use quorumd_supervisor::exit::{Failure, USAGE};
use quorumd_support::os::sync_name;
use tempfile::NamedTempFile;

/// The start of the name of a file that is still being written.
pub(crate) const TEMPORARY: &str = ".quorumctl-partial-";

/// Writes a file, which then survives a power failure.
pub(crate) fn write(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let mut file = OutputFile::create(path)?;
    file.write_all(content.as_ref())?;
    file.commit()
}

/// Refuses a name that cannot be written, before a command that also accepts `-` does any work.
pub(crate) fn check_name(path: &Path) -> Result<(), Failure> {
    let Some(obstacle) = fs::symlink_metadata(path).ok().as_ref().and_then(obstacle) else {
        return Ok(());
    };
    let advice = "name a regular file, or \"-\" for standard output";
    Err(Failure::new(USAGE, format!("{} is {obstacle}: {advice}", path.display())))
}

/// Says what a file is, unless it is a regular one.
fn obstacle(file: &Metadata) -> Option<&'static str> {
    match file.file_type() {
        kind if kind.is_file() => None,
        kind if kind.is_dir() => Some("a directory"),
        kind if kind.is_symlink() => Some("a symbolic link"),
        kind if kind.is_fifo() => Some("a pipe"),
        kind if kind.is_socket() => Some("a socket"),
        _ => Some("a device"),
    }
}

/// Returns the file that has this name now. Fails if it must not be replaced.
pub(crate) fn replaceable(path: &Path) -> io::Result<Option<Metadata>> {
    let old = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        old => old?,
    };
    match obstacle(&old) {
        Some(obstacle) => Err(io::Error::other(format!("it is {obstacle}, and no regular file"))),
        None => Ok(Some(old)),
    }
}

/// The new content of a file. Dropping it leaves the file as it was.
pub(crate) struct OutputFile {
    path: PathBuf,
    temporary: NamedTempFile,
}

impl OutputFile {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let temporary = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(directory(path))?;
        Ok(Self { path: path.to_owned(), temporary })
    }

    /// Gives the content its name, so that it survives a power failure.
    pub(crate) fn commit(self) -> io::Result<()> {
        let path = self.path.clone();
        self.temporary.as_file().sync_all()?;
        self.rename()?;
        sync_name(&path)
    }

    /// Like [`commit`](Self::commit), for one of thousands of files. It waits for the disk only if
    /// a power failure could otherwise destroy an earlier file.
    pub(crate) fn commit_one_of_many(self) -> io::Result<()> {
        if self.path.exists() {
            self.temporary.as_file().sync_all()?;
        }
        self.rename()
    }

    fn rename(self) -> io::Result<()> {
        // Where all users can create files, any of them may have planted the old one.
        let is_shared = fs::metadata(directory(&self.path))?.mode() & 0o002 != 0;
        if let Some(old) = replaceable(&self.path)?.filter(|_| !is_shared) {
            // Only root can change owners. Everybody else owns both files already.
            let _ = fchown(self.temporary.as_file(), Some(old.uid()), Some(old.gid()));
        }
        self.temporary.persist(&self.path).map(drop).map_err(|failed| failed.error)
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.temporary.as_file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn overlapping_writers_each_leave_a_whole_file_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("n".repeat(255));
        let [first, second, abandoned] = ["first", "second", "abandoned"].map(|content| {
            let mut file = OutputFile::create(&path).unwrap();
            file.write_all(content.as_bytes()).unwrap();
            file
        });

        first.commit().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first");
        second.commit().unwrap();
        drop(abandoned);
        assert_eq!(fs::read(&path).unwrap(), b"second");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn a_link_that_appears_during_the_write_stays() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let file = OutputFile::create(&path).unwrap();
        symlink("elsewhere", &path).unwrap();

        assert!(file.commit().unwrap_err().to_string().contains("a symbolic link"));
        assert!(path.is_symlink());
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
