//! Reads certificate and key files up to a size limit, and writes them with private permissions.
//!
//! `credentials.rs` and `authority.rs` check what the files contain.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use quorumd_support::os;

use super::{PkiError, pem, pipes};

/// Returns all certificates and keys of a PEM file, in the strict form that libraries read.
pub fn read_pem(path: &Path) -> Result<String, PkiError> {
    let content = read_bounded(path);
    let content = content.map_err(|source| PkiError::File { path: path.to_owned(), source })?;
    pem::strict(&content).map_err(|why| PkiError::Form { path: path.to_owned(), why })
}

/// Reads a pipe now, so that its writer need not wait until the content is needed. An error shows
/// then.
pub(crate) fn drain_pipe(path: &Path) {
    if pipes::is_pipe(path) {
        let _ = read_bounded(path);
    }
}

pub(super) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    pipes::read_once(path, || os::read_small_file(path))
}

/// Replaces a file: see [`os::replace_file`].
pub fn replace_file(path: &Path, mode: u32, content: &str) -> Result<(), PkiError> {
    let replaced = os::replace_file(path, mode, content);
    replaced.map_err(|source| PkiError::File { path: path.to_owned(), source })
}

/// Returns why the owner of `file` cannot replace it with [`replace_file`], and the command that
/// helps. Returns `None` if the owner may write in the directory of `file`, or if this cannot be
/// determined.
pub fn replace_obstacle(file: &Path) -> Option<String> {
    let directory = file.parent()?;
    let owner = std::fs::metadata(file).ok()?;
    let around = std::fs::metadata(directory).ok()?;
    let mode = around.permissions().mode();
    let granted = match around.uid() {
        uid if uid == owner.uid() => mode >> 6,
        _ if around.gid() == owner.gid() => mode >> 3,
        _ => mode,
    };
    // A new file needs the permissions to write and to search (path_resolution(7)).
    if owner.uid() == 0 || granted & 0o3 == 0o3 {
        return None;
    }
    let uid = owner.uid();
    let file = file.display();
    let directory = directory.display();
    Some(format!(
        "user {uid}, who owns {file}, may not write in {directory}; run `chown --reference={file} \
         {directory} && chmod u+rwx {directory}`"
    ))
}

/// Writes a new file with `mode`, durably. If the file exists, it is not changed, and an error is
/// returned.
pub(super) fn write_new(path: &Path, mode: u32, content: &str) -> Result<(), PkiError> {
    let written = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).and_then(
        |mut file| {
            file.write_all(content.as_bytes())?;
            file.sync_all()?;
            os::sync_name(path)
        },
    );
    written.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => PkiError::Exists { path: path.to_owned() },
        _ => PkiError::File { path: path.to_owned(), source },
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, chown};

    use super::replace_obstacle;

    /// Regression test: the package once created `/etc/quorumd/tls` owned by root, with the
    /// certificate in it owned by the daemon's user. No node could renew its certificate, and the
    /// cluster stopped after 90 days.
    #[test]
    fn a_directory_that_the_owner_of_the_certificate_cannot_write_is_reported() {
        let home = tempfile::tempdir().expect("a temporary directory");
        let (directory, file) = (home.path().join("tls"), home.path().join("tls/node.pem"));
        fs::create_dir(&directory).expect("a new directory");
        fs::write(&file, "").expect("a new file");
        assert_eq!(replace_obstacle(&file), None);
        if rustix::process::geteuid().is_root() {
            chown(&file, Some(107), Some(107)).expect("root can change owners");
            chown(&directory, Some(0), Some(107)).expect("root can change owners");
        }
        fs::set_permissions(&directory, Permissions::from_mode(0o550)).expect("our directory");
        let said = replace_obstacle(&file).expect("the owner cannot write in the directory");
        assert!(said.contains("chown --reference="), "{said}");
        fs::set_permissions(&directory, Permissions::from_mode(0o770)).expect("our directory");
        assert_eq!(replace_obstacle(&file), None, "the group can write in the directory");
    }
}
