//! Finds the note with which a publisher starts, and migrates the notes of earlier versions.
//!
//! Before 0.9.0, notes had no owner, and entries of one name had one note for each prefix. Only one
//! of these entries can keep the name. The others are renamed, so they find their notes by their
//! prefix and their directory. Until then, such a note waits as `publish.NAME@HASH.json`.

use std::fs;
use std::path::Path;

use quorumd_base::log;
use quorumd_support::os::sync_name;

use super::note_owner::Origin;
use super::publish_note::Note;
use super::published_directory::PublishedDirectory;
use super::state_file::StateFile;

/// Loads or starts the note of a prefix, and takes it over.
pub(super) fn open_note(
    file: &StateFile,
    directory: &PublishedDirectory,
    prefix: &str,
) -> Result<Note, String> {
    let mut found = file.load::<Note>()?;
    if let Some((other, origin)) = found.take_if(|(note, _)| note.prefix != prefix) {
        if origin == Origin::Unknown {
            rename(&file.path(), &file.path_beside(&other.prefix))?;
        } else {
            log::info!("the keys under {} stay, and are no longer published", other.prefix);
        }
    }
    if found.is_none() {
        found = migrate(file, directory, prefix)?;
    }

    let new = || Note::new(prefix.to_owned(), directory.identity);
    let note = match found {
        Some((note, Origin::Unchanged)) => return Ok(note),
        // These keys belong to the files of another directory, which may still exist.
        Some((note, Origin::Abandoned)) if !note.describes(directory) => new(),
        // The operator has named this directory in place of the noted one.
        Some((mut note, Origin::Edited)) if !directory.files.is_empty() => {
            note.directory = Some(directory.identity);
            note
        }
        Some((note, _)) => note,
        None => new(),
    };

    // A note without an owner may be that of another configuration, which must still find it.
    note.check_mounted(directory)?;
    file.save(&note).map(|()| note)
}

/// Moves the note that an earlier version has kept for this prefix and directory into `file`.
fn migrate(
    file: &StateFile,
    directory: &PublishedDirectory,
    prefix: &str,
) -> Result<Option<(Note, Origin)>, String> {
    let beside = file.path_beside(prefix);
    let candidates = file.unowned_notes::<Note>().filter(|(path, note)| {
        note.prefix == prefix && (*path == beside || note.describes(directory))
    });
    let best = candidates
        .max_by_key(|(path, note)| (*path == beside, note.directory == Some(directory.identity)));
    let Some((path, note)) = best else { return Ok(None) };

    rename(&path, &file.path())?;
    Ok(Some((note, Origin::Unknown)))
}

fn rename(from: &Path, to: &Path) -> Result<(), String> {
    let renamed = fs::rename(from, to).and_then(|()| sync_name(to));
    renamed.map_err(|error| format!("cannot rename {}: {error}", from.display()))
}
