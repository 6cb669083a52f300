//! Writes the files that are named on the command line: whole or not at all, and for their owner
//! only.
//!
//! The content goes to a temporary file with a random name, which then takes the file's place. So
//! concurrent runs each leave a whole file, and no other file is touched. Only a regular file is
//! replaced. Writing through a link, a pipe or a device would give the content to whoever has
//! planted it, and replacing one would break whatever relies on it.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quorumd_supervisor::exit::{FAILED, Failure, USAGE};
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
    replaceable(path).map(drop).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => {
            let advice = "name one, or \"-\" for standard output";
            Failure::new(USAGE, format!("{}: {error}: {advice}", path.display()))
        }
        _ => Failure::new(FAILED, format!("{}: {error}", path.display())),
    })
}

/// Returns the file that has this name now. Fails if it must not be replaced.
pub(crate) fn replaceable(path: &Path) -> io::Result<Option<Metadata>> {
    let old = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        old => old?,
    };
    let kind = match old.file_type() {
        kind if kind.is_file() => return Ok(Some(old)),
        kind if kind.is_dir() => "a directory",
        kind if kind.is_symlink() => "a symbolic link",
        kind if kind.is_fifo() => "a pipe",
        kind if kind.is_socket() => "a socket",
        _ => "a device",
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, format!("it is {kind}, not a regular file")))
}

/// The new content of a file. Dropping it leaves the file as it was.
pub(crate) struct OutputFile {
    path: PathBuf,
    temporary: NamedTempFile,
}

impl OutputFile {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        // The errors of `tempfile_in` name the temporary file, which means nothing to the user.
        let open =
            |name: &Path| File::options().write(true).create_new(true).mode(0o600).open(name);
        let temporary =
            tempfile::Builder::new().prefix(TEMPORARY).make_in(directory(path), open)?;
        Ok(Self { path: path.to_owned(), temporary })
    }

    /// Gives the content its name, so that it survives a power failure. The owner of the old file
    /// keeps the new one, except where any user may have planted the old one.
    pub(crate) fn commit(self) -> io::Result<()> {
        let Self { path, temporary } = self;
        temporary.as_file().sync_all()?;
        let is_shared = fs::metadata(directory(&path))?.mode() & 0o002 != 0;
        if let Some(old) = replaceable(&path)?.filter(|_| !is_shared) {
            // Only root can change owners. Everybody else owns both files already.
            let _ = fchown(temporary.as_file(), Some(old.uid()), Some(old.gid()));
        }
        temporary.persist(&path)?;
        sync_name(&path)
    }

    /// Like [`commit`](Self::commit), for one of thousands of files. It waits for the disk only if
    /// a power failure could otherwise destroy an earlier file. The file stays ours, because
    /// another user may have planted its whole directory.
    pub(crate) fn commit_one_of_many(self) -> io::Result<()> {
        if replaceable(&self.path)?.is_some() {
            self.temporary.as_file().sync_all()?;
        }
        self.temporary.persist(&self.path)?;
        Ok(())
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
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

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
    fn a_file_that_may_be_planted_gives_its_group_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "").unwrap();
        let own = fs::metadata(&path).unwrap().gid();
        let groups = rustix::process::getgroups().unwrap();
        let other = groups.iter().map(|it| it.as_raw()).find(|it| *it != own).unwrap_or(own + 1);
        // This takes root, or a user with a second group.
        let plant = || chown(&path, None, Some(other)).is_ok();
        let group_after = |commit: fn(OutputFile) -> io::Result<()>| {
            commit(OutputFile::create(&path).unwrap()).unwrap();
            fs::metadata(&path).unwrap().gid()
        };

        let kept = if plant() { other } else { own };
        assert_eq!(group_after(OutputFile::commit), kept);
        assert_eq!(group_after(OutputFile::commit_one_of_many), own);
        plant();
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(group_after(OutputFile::commit), own);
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
