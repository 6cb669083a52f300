//! Replaces a file completely or not at all.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

/// Writes a file with `mode`. When this returns, the new content survives a power failure. A crash
/// leaves either the old or the new content, never a part. The owner of the old file keeps the new
/// one.
pub fn replace_file(path: &Path, mode: u32, content: impl AsRef<[u8]>) -> io::Result<()> {
    let mut file = ReplacedFile::create(path, mode)?;
    file.write_all(content.as_ref())?;
    file.commit()
}

/// The new content of a file, while it is written. The file keeps its old content until
/// [`commit`](Self::commit), as described for [`replace_file`].
#[derive(Debug)]
pub struct ReplacedFile {
    path: PathBuf,
    new: PathBuf,
    file: File,
}

impl ReplacedFile {
    /// Creates a temporary file beside `path`.
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        let mut new = path.as_os_str().to_owned();
        new.push(".new");
        let new = PathBuf::from(new);
        // A crash may have left this file behind.
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        Ok(Self { path: path.to_owned(), new, file })
    }

    /// Replaces the old content with what was written.
    pub fn commit(self) -> io::Result<()> {
        if let Ok(old) = fs::metadata(&self.path) {
            // Only root can change owners. Everybody else owns both files already.
            let _ = chown(&self.new, Some(old.uid()), Some(old.gid()));
        }
        self.file.sync_all()?;
        fs::rename(&self.new, &self.path)?;
        super::sync_name(&self.path)
    }
}

impl Write for ReplacedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for ReplacedFile {
    /// Removes the temporary file if the content was not complete.
    fn drop(&mut self) {
        // After `commit` this file no longer exists.
        let _ = fs::remove_file(&self.new);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::replace_file;

    #[test]
    fn the_file_has_its_new_content_and_mode() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("a");
        fs::write(directory.path().join("a.new"), "left by a crash").expect("a new file");
        for content in ["one", "two"] {
            replace_file(&path, 0o600, content).expect("the directory is ours");
            assert_eq!(fs::read_to_string(&path).expect("it was written"), content);
        }
        let mode = fs::metadata(&path).expect("it was written").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 1);
    }
}
