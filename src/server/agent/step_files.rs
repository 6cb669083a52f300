//! Keeps one small file for each candidate, so that it leads on after a restart of the agent.
//!
//! Nothing is synced, because the candidates do not outlive their kernel. A file counts only in the
//! directory in which it was written: with a copy, two programs would be one candidate.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use quorumd_base::{Span, Token};
use quorumd_engine::replica::Kept;
use serde::{Deserialize, Serialize};

use crate::host::ProcessIdentity;

/// An empty file, which says that a caller has requested a step, a lock or a lease.
const USED: &str = "used";

/// The directory, which this agent has locked. All its methods wait for the disk.
pub(super) struct StepFiles {
    path: PathBuf,
    /// Differs for each copy of the directory.
    place: String,
    _lock: File,
}

/// The names of one candidate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Names {
    /// Follows from the election, the user, and `id` or the process.
    pub(super) local: String,
    /// The random name by which members know the candidate. It is also the name of its file.
    pub(super) identity: String,
    /// The path of its requests.
    pub(super) path: String,
}

/// A candidate of the last agent.
pub(super) struct Found {
    pub(super) names: Names,
    pub(super) kept: Kept,
    /// True if only its release remains to be sent.
    pub(super) has_left: bool,
}

#[derive(Serialize, Deserialize)]
struct Content {
    place: String,
    names: Names,
    ttl_us: u64,
    shortening: Option<(u64, u64)>,
    /// Without this, a step may fill the time to live.
    step_us: Option<u64>,
    #[serde(default)]
    processes: Vec<String>,
}

impl StepFiles {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let lock = File::open(path)?;
        let metadata = fs::symlink_metadata(path)?;
        if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other("it is not a directory of this user"));
        }
        lock.try_lock().map_err(|_| io::Error::other("another agent uses it"))?;

        let kernel = ProcessIdentity::current_kernel();
        let place = format!("{kernel} {} {}", metadata.dev(), metadata.ino());
        Ok(Self { path: path.to_owned(), place, _lock: lock })
    }

    /// Returns false if no agent with this directory has made a grant. Thousands of agents that
    /// only read keys then restart without any survey.
    pub(super) fn is_used(&self) -> io::Result<bool> {
        Ok(fs::read_dir(&self.path)?.next().is_some())
    }

    pub(super) fn mark_as_used(&self) -> io::Result<()> {
        File::create(self.path.join(USED)).map(drop)
    }

    /// Returns the candidates of the last agent, and removes unknown files.
    pub(super) fn load(&self) -> io::Result<Vec<Found>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let file = entry?.path();
            match serde_json::from_slice::<Content>(&fs::read(&file)?) {
                Ok(it)
                    if it.place == self.place
                        && file.with_extension("") == self.file(&it.names) =>
                {
                    let shortening =
                        it.shortening.map(|(token, generation)| (Token(token), generation));
                    let mut kept = Kept { shortening, ..Kept::default() };
                    kept.ttl = Span::from_micros(it.ttl_us);
                    kept.bounds.length = Span::from_micros(it.step_us.unwrap_or(it.ttl_us));
                    kept.bounds.processes = it.processes;
                    found.push(Found {
                        names: it.names,
                        kept,
                        has_left: file.extension().is_some(),
                    });
                }
                _ if file.ends_with(USED) => {}
                _ => fs::remove_file(file)?,
            }
        }
        Ok(found)
    }

    pub(super) fn store(&self, names: &Names, kept: Kept) -> io::Result<()> {
        let content = Content {
            place: self.place.clone(),
            names: names.clone(),
            ttl_us: kept.ttl.as_micros(),
            shortening: kept.shortening.map(|(token, generation)| (token.get(), generation)),
            step_us: Some(kept.bounds.length.as_micros()),
            processes: kept.bounds.processes,
        };
        let draft = self.path.join("draft");
        fs::write(&draft, serde_json::to_vec(&content)?)?;
        fs::rename(draft, self.file(names))
    }

    pub(super) fn mark_as_left(&self, names: &Names) -> io::Result<()> {
        unless_missing(fs::rename(self.file(names), self.file(names).with_extension("left")))
    }

    pub(super) fn remove(&self, names: &Names) -> io::Result<()> {
        unless_missing(fs::remove_file(self.file(names)))?;
        unless_missing(fs::remove_file(self.file(names).with_extension("left")))
    }

    fn file(&self, names: &Names) -> PathBuf {
        self.path.join(&names.identity)
    }
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
