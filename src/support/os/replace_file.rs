//! Replaces a file completely or not at all.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::Path;

/// Writes a file with `mode`. When this returns, the new content survives a power failure. A crash
/// leaves either the old or the new content, never a part. The owner of the old file keeps the new
/// one.
///
/// This is for a program's own files, which have one writer: it uses the name `PATH.new` too.
pub fn replace_file(path: &Path, mode: u32, content: impl AsRef<[u8]>) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    // A crash may have left this file behind.
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
    if let Ok(old) = fs::metadata(path) {
        // Only root can change owners. Everybody else owns both files already.
        let _ = chown(&new, Some(old.uid()), Some(old.gid()));
    }
    let written = file.write_all(content.as_ref()).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&new, path)).inspect_err(|_| {
        // The first error is the one to report.
        let _ = fs::remove_file(&new);
    })?;
    super::sync_name(path)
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
