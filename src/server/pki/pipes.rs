//! Keeps what was read from a pipe, such as `/dev/stdin`, which has its content only once.
//!
//! A daemon reads its secret or join token again and again, to notice a new one.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use quorumd_base::lock;

/// A pipe belongs to the whole process. Only paths of the configuration get here.
static CONTENTS: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Returns true if reading the path may wait for a writer, or take the content from another reader.
pub(crate) fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| it.file_type().is_fifo() || it.file_type().is_char_device())
}

/// Returns the result of `read`, which is called only once for a pipe, even if that is gone by now.
pub(super) fn read_once(
    path: &Path,
    read: impl FnOnce() -> io::Result<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    let contents = || lock(&CONTENTS);
    if let Some(content) = contents().get(path) {
        return Ok(content.clone());
    }

    let is_pipe = is_pipe(path);
    let content = read()?;
    if is_pipe && !content.is_empty() {
        contents().insert(path.to_owned(), content.clone());
    }
    Ok(content)
}
