//! Makes the names of files and directories durable. An fsync of a file does not cover its name.

use std::fs::{DirBuilder, File};
use std::io;
use std::io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes sure that `path` still names the same file or directory after a power failure.
pub fn sync_name(path: &Path) -> io::Result<()> {
    File::open(parent_of(path))?.sync_all()
}

/// Creates a directory and its missing parents with `mode`, so that they survive a power failure.
/// The directory may exist.
pub fn create_directories(path: &Path, mode: u32) -> io::Result<()> {
    let missing = path.ancestors().skip(1).take_while(|parent| !parent.exists()).count();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    // An existing directory is synced too, because its creator may not have got that far.
    for directory in path.ancestors().take(1 + missing) {
        let Err(error) = sync_name(directory) else { continue };
        // The parent may be unreadable, or on a file system that has nothing to sync.
        if !matches!(error.kind(), PermissionDenied | InvalidInput | ReadOnlyFilesystem) {
            return Err(error);
        }
    }
    Ok(())
}
