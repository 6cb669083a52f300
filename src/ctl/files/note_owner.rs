//! Decides which configuration may use the note of an entry.
//!
//! A note is named after its entry, and two configurations have the same state directory by
//! default. With one note for two targets, they would delete each other's keys, or forget a reload.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::config::load;
use super::options::EntryOptions;

/// The configuration that uses a note, and the target of its entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    /// The absolute path of the configuration file. Its links are not resolved, because a
    /// deployment may change them.
    configuration: PathBuf,
    /// The rendered file, or the published directory.
    path: PathBuf,
    /// The prefix of a published directory, as it is configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
}

/// Who has saved a note, as seen by the entry that loads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// This entry, as it is configured now.
    Unchanged,
    /// An entry with the same path in this configuration, or with the same target in another.
    Moved,
    /// This configuration, when the entry had another path.
    Edited,
    /// Another configuration, which had another target and no longer has the entry.
    Abandoned,
    /// A version before 0.9.0, which did not record the owner.
    Unknown,
}

impl Owner {
    pub(super) fn new(configuration: &Path, entry: &EntryOptions) -> Self {
        let (path, prefix) = match entry {
            EntryOptions::File(entry) => (entry.directory.join(&entry.beneath), None),
            EntryOptions::Publish(entry) => (entry.directory.clone(), Some(entry.prefix.clone())),
        };
        Self { configuration: storable(configuration), path: storable(&path), prefix }
    }

    /// Returns the origin of the note that `former` has saved for the entry `name`. Fails if the
    /// name still belongs to `former`.
    pub(super) fn succeed(
        &self,
        former: &Self,
        name: &str,
        state_directory: &Path,
    ) -> Result<Origin, String> {
        if self == former {
            return Ok(Origin::Unchanged);
        }
        if self.has_target_of(former) {
            return Ok(Origin::Moved);
        }
        let edited = if is_same(&self.path, &former.path) { Origin::Moved } else { Origin::Edited };
        if is_same(&self.configuration, &former.configuration) {
            return Ok(edited);
        }

        let refusal = |why: &str| {
            format!(
                "the name belongs to {}, which {why}: rename one of the entries, or give this \
                 configuration its own `state_directory`",
                former.configuration.display()
            )
        };
        match former.reread(name, state_directory).map_err(refusal)? {
            Some(now) if self.has_target_of(&now) => Ok(edited),
            Some(_) => Err(refusal("has this entry with another target")),
            None => Ok(Origin::Abandoned),
        }
    }

    /// Returns the entry `name` as the owner's configuration has it now, or why that is unknown.
    pub(super) fn reread(
        &self,
        name: &str,
        state_directory: &Path,
    ) -> Result<Option<Self>, &'static str> {
        match self.configuration.metadata() {
            Ok(file) if file.is_file() => {}
            Err(error)
                if ![ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) =>
            {
                return Err("cannot be read");
            }
            // A pipe has lost its content, and a read of it could block.
            Ok(_) | Err(_) => return Ok(None),
        }

        let now = load(&self.configuration).map_err(|_| "is unreadable or invalid")?;
        let entry =
            now.entries.get(name).filter(|_| is_same(&now.state_directory, state_directory));
        Ok(entry.map(|entry| Self::new(&self.configuration, entry)))
    }

    /// Returns true if both entries have the same path and prefix.
    pub(super) fn has_target_of(&self, other: &Self) -> bool {
        self.prefix == other.prefix && is_same(&self.path, &other.path)
    }
}

/// Returns an absolute path that JSON can hold.
fn storable(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.to_string_lossy().into_owned().into()
}

/// Returns true if two paths are equal, or lead to the same place.
fn is_same(one: &Path, other: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    one == other || real(one).is_some_and(|one| Some(one) == real(other))
}
