//! Finds the note with which a publisher starts.
//!
//! Without its note, a publisher would not know its own keys. So a note that loses its name to
//! another entry waits as `publish.NAME@HASH.json`. An entry without a note looks for one
//! of its prefix and directory, because it may have been renamed.

use quorumd_base::log;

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
    let is_foreign = |(note, origin): &mut (Note, Origin)| {
        note.prefix != prefix || (*origin == Origin::Abandoned && !note.describes(directory))
    };
    if let Some((other, origin)) = found.take_if(is_foreign) {
        match origin {
            // 0.8.0 has used the same name.
            Origin::Unknown => file.set_aside(&other.prefix)?,
            Origin::Abandoned | Origin::Edited => {
                file.set_aside(&format!("{} {:?}", other.prefix, other.directory))?;
            }
            // If the entry returns to that prefix, it publishes its files anew.
            Origin::Unchanged | Origin::Moved => {
                log::info!("the keys under {} stay, and are no longer published", other.prefix);
            }
        }
    }
    if found.is_none() {
        found = adopt(file, directory, prefix)?;
    }

    let note = match found {
        Some((note, Origin::Unchanged)) => return Ok(note),
        // The operator has named this directory in place of the noted one.
        Some((mut note, Origin::Edited)) if !directory.files.is_empty() => {
            note.note_directory(directory);
            note
        }
        Some((note, _)) => note,
        None => Note::new(prefix.to_owned(), directory),
    };

    // A note without an owner may be that of another configuration, which must still find it.
    note.check_mounted(directory)?;
    file.save(&note).map(|()| note)
}

/// Moves the unused note of this prefix and directory into `file`, if there is one.
fn adopt(
    file: &StateFile,
    directory: &PublishedDirectory,
    prefix: &str,
) -> Result<Option<(Note, Origin)>, String> {
    let beside = file.path_beside(prefix);
    let is_exact = |note: &Note| note.directory == Some(directory.identity);
    let unused = file.unused_notes::<Note>(|it| it.note.prefix == prefix);
    let (own, others): (Vec<_>, Vec<_>) = unused.partition(|it| match it.origin {
        Origin::Unknown => it.path == beside || it.note.describes(directory),
        // Two directories may both have a `ca.pem`.
        origin => origin == Origin::Moved || is_exact(&it.note),
    });

    let Some(best) = own.into_iter().max_by_key(|it| (it.path == beside, is_exact(&it.note)))
    else {
        // These have no path. One of them may be this entry's, if its directory is not mounted.
        let mut waiting = others.iter().filter(|it| it.is_waiting && it.origin == Origin::Unknown);
        return waiting.try_for_each(|it| it.note.check_mounted(directory)).map(|()| None);
    };
    file.adopt(best).map(Some)
}
