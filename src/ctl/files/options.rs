//! Options of `quorumctl files`, as `config.rs` reads them from the configuration file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::variables::Variables;

/// The whole configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Directory of the notes that survive a restart.
    pub(super) state_directory: PathBuf,
    /// Each entry by its section and name, such as `files.nginx` or `publish.certificates`.
    pub(super) entries: BTreeMap<String, EntryOptions>,
    /// Settings that are valid but probably unintended, each with its position in the file.
    pub warnings: Vec<String>,
}

/// One entry of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a configuration has at most a few hundred entries")]
pub(super) enum EntryOptions {
    File(FileOptions),
    Publish(PublishOptions),
}

impl EntryOptions {
    /// Returns the path that the entry reads: its template or its published directory.
    pub(super) fn source(&self) -> Option<&PathBuf> {
        match self {
            Self::File(FileOptions { content: ContentOptions::Template { path, .. }, .. })
            | Self::Publish(PublishOptions { directory: path, .. }) => Some(path),
            Self::File(_) => None,
        }
    }
}

/// A file that is rendered from keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileOptions {
    /// The entry of `files_directories` that contains the file.
    pub(super) directory: PathBuf,
    /// Path of the file relative to `directory`, without `.` and `..`.
    pub(super) beneath: PathBuf,
    pub(super) content: ContentOptions,
    /// The file is not rendered while one of these keys is missing.
    pub(super) required: Vec<String>,
    pub(super) on_missing: OnMissing,
    /// Owner by name or number. `None` keeps the owner of the replaced file.
    pub(super) owner: Option<String>,
    /// Group by name or number. `None` keeps the group of the replaced file.
    pub(super) group: Option<String>,
    /// File mode, at most `0o777`. `None` keeps the mode of the replaced file.
    pub(super) mode: Option<u32>,
    /// Program and arguments that must accept new content.
    pub(super) check: Option<Vec<String>>,
    /// Program and arguments to run after the file has changed.
    pub(super) reload: Option<Vec<String>>,
    /// Time limit of `check` and of `reload`.
    pub(super) command_timeout: Duration,
    /// Least time between two renderings.
    pub(super) min_interval: Duration,
}

/// The source of a file's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ContentOptions {
    /// The value of one key, unchanged.
    Key(String),
    /// All keys with a prefix, as one document.
    Prefix { prefix: String, format: Format },
    /// The result of a template, which can read only these keys and prefixes.
    Template { path: PathBuf, keys: Vec<String>, prefixes: Vec<String> },
}

/// The form of a document with all keys of a prefix. The prefix is stripped from their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// `NAME="value"` lines for shells and `EnvironmentFile=` of systemd.
    Env(Variables),
    /// One object of strings.
    Json,
    /// The values alone, one on each line.
    Lines,
}

/// The treatment of a file whose key, or whose every key of a prefix, was deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnMissing {
    /// The file becomes empty.
    Empty,
    /// The file keeps its last content.
    #[default]
    Keep,
    /// The file is removed.
    Remove,
}

/// A directory whose files are copied into keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PublishOptions {
    /// Path of the directory, which may be a symbolic link. Links inside are not followed.
    pub(super) directory: PathBuf,
    /// Each key is this prefix and the file's name. `{node}` stands for the name of the node.
    pub(super) prefix: String,
    pub(super) on_conflict: OnConflict,
    pub(super) on_vanish: OnVanish,
}

/// The treatment of a published key that another client has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnConflict {
    /// The key is set back to the content of the file.
    #[default]
    FileWins,
    /// The key keeps the value of the other client.
    KeyWins,
}

/// The treatment of the key of a removed file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnVanish {
    /// The key is deleted, if it was written for that file.
    #[default]
    Delete,
    /// The key stays.
    Keep,
}
