//! Reads and writes a directory that has one file for each key.
//!
//! An export cannot replace all files at once, and `import --prune` would delete the keys of those
//! that are missing. So a marker file exists from before the first write until after the last, and
//! an import refuses a directory that has one.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use quorumd_base::limits;

use super::keys::{Prefix, Values};
use super::marker::{self, Marker};
use super::paths::{self, INCOMPLETE, is_ignored};
use super::source::Source;
use crate::output_file::OutputFile;

pub(super) fn read(root: &Path, prefix: &Prefix) -> Result<Source, String> {
    let Listing { files, incomplete } = list(root)?;
    if let Some(folder) = incomplete.into_iter().next().or_else(|| incomplete_parents(root).pop()) {
        return Err(format!(
            "an export to {} has not finished, so files may be missing or outdated: repeat the \
             export, or remove {} to import the files as they are",
            folder.display(),
            folder.join(INCOMPLETE).display()
        ));
    }

    let mut source = Source::new(prefix);
    for name in files {
        let path = root.join(&name);
        let value = read_value(&path).map_err(at(&path))?;
        source.add(prefix.key(name.as_os_str().as_bytes()), value.into())?;
    }
    Ok(source)
}

/// Returns the directories above `root` that have the marker. Another user's marker does not count,
/// because anybody can create one in `/tmp`.
fn incomplete_parents(root: &Path) -> Vec<PathBuf> {
    let (Ok(root), Ok(metadata)) = (root.canonicalize(), root.metadata()) else {
        return Vec::new();
    };
    let owner = metadata.uid();
    let is_marked = |folder: &&Path| {
        folder.join(INCOMPLETE).symlink_metadata().is_ok_and(|marker| marker.uid() == owner)
    };
    root.ancestors().skip(1).filter(is_marked).map(Path::to_owned).collect()
}

/// Reserves the directory for an export. Returns `None` if it already holds exactly these values.
pub(super) fn begin(root: &Path, values: &Values) -> Result<Option<Marker>, String> {
    check(root, values)?;
    let is_current = values.iter().all(|(name, value)| has_value(&path_of(root, name), value));
    if is_current && list(root)?.incomplete.is_empty() {
        return Ok(None);
    }

    let marker = Marker::acquire(root).map_err(at(&root.join(INCOMPLETE)))?;
    // Another export may have added files since the first check.
    match check_alone(root).and_then(|()| check(root, values)) {
        Ok(()) => Ok(Some(marker)),
        Err(error) => {
            marker.withdraw();
            Err(error)
        }
    }
}

/// Fails if an export is writing a directory above or below `root`.
fn check_alone(root: &Path) -> Result<(), String> {
    let below = list(root)?.incomplete.into_iter().filter(|folder| folder != root);
    let mut folders = below.chain(incomplete_parents(root));
    folders.try_for_each(|folder| marker::check_idle(&folder).map_err(at(&folder.join(INCOMPLETE))))
}

/// Checks that the directory will hold exactly these values after [`write()`]. A file of a deleted
/// key would come back with the next import, but an export deletes nothing.
fn check(root: &Path, values: &Values) -> Result<(), String> {
    paths::check(root.as_os_str().as_bytes(), values)?;
    if !root.try_exists().map_err(at(root))? {
        return Ok(());
    }
    let mut others = list(root)?.files;
    others.retain(|name| !values.contains_key(name.as_os_str().as_bytes()));
    if let [first, more @ ..] = others.as_slice() {
        let more =
            if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        return Err(format!(
            "no key matches the file {}{more}: remove such files, or export to a new directory",
            root.join(first).display()
        ));
    }
    match values.keys().map(|name| path_of(root, name)).find(|path| path.is_dir()) {
        Some(path) => Err(format!("{} is a directory: remove it", path.display())),
        None => Ok(()),
    }
}

/// Writes the files whose content differs, for their owner only. If this fails or is dropped, the
/// marker stays.
pub(super) async fn write(root: &Path, values: &Values, _locked: Marker) -> Result<(), String> {
    for (name, value) in values {
        // The runtime notices a signal only while this future waits.
        tokio::task::yield_now().await;
        let path = path_of(root, name);
        if !has_value(&path, value) {
            replace(&path, value).map_err(at(&path))?;
        }
    }

    // This also completes earlier exports to the directory or its subdirectories. The
    // locked marker is the first of the list, and must go last.
    for marker in list(root)?.incomplete.iter().rev().map(|folder| folder.join(INCOMPLETE)) {
        match fs::remove_file(&marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(at(&marker))?,
        }
    }
    Ok(())
}

fn path_of(root: &Path, name: &[u8]) -> PathBuf {
    root.join(OsStr::from_bytes(name))
}

fn has_value(path: &Path, value: &[u8]) -> bool {
    read_value(path).is_ok_and(|old| old == value)
}

fn replace(path: &Path, value: &[u8]) -> io::Result<()> {
    let folder = path.parent().expect("the path is below a directory");
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let mut file = OutputFile::create(path)?;
    file.write_all(value)?;
    file.commit_one_of_many()
}

/// Reads one byte more than a value may have, so that a longer file is noticed.
fn read_value(path: &Path) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    File::open(path)?.take(limits::VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value)?;
    Ok(value)
}

/// The content of a directory and its subdirectories.
struct Listing {
    /// The relative paths of the files that are keys.
    files: Vec<PathBuf>,
    /// The directories that have the marker.
    incomplete: Vec<PathBuf>,
}

/// Refuses symbolic links, with which a commit could make an import publish any file of the host,
/// or an export overwrite it.
fn list(root: &Path) -> Result<Listing, String> {
    let mut files = Vec::new();
    let mut incomplete = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let path = root.join(&folder);
        for entry in fs::read_dir(&path).map_err(at(&path))? {
            let entry = entry.map_err(at(&path))?;
            let name = entry.file_name();
            let path = entry.path();
            match entry.file_type().map_err(at(&path))? {
                _ if name == INCOMPLETE => incomplete.push(root.join(&folder)),
                _ if is_ignored(name.as_bytes()) => {}
                kind if kind.is_dir() => folders.push(folder.join(name)),
                kind if kind.is_file() => files.push(folder.join(name)),
                kind => {
                    let kind = if kind.is_symlink() { "a symbolic link" } else { "a special file" };
                    return Err(format!("{} is {kind}, which cannot be a key", path.display()));
                }
            }
        }
    }
    files.sort();
    Ok(Listing { files, incomplete })
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
