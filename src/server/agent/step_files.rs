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
use quorumd_support::os::random_u64;
use serde::{Deserialize, Serialize};

use crate::host::ProcessIdentity;

/// An empty file, which says that a caller has requested a step, a lock or a lease.
const USED: &str = "used";
/// A file with a random text, which the step files repeat. An agent of 0.7.0 passes on steps
/// without updating their bounds, but it removes this file, whose name it does not know.
const SERIES: &str = "series";

/// The directory, which this agent has locked. All its methods wait for the disk.
pub(super) struct StepFiles {
    path: PathBuf,
    /// Differs for each copy of the directory.
    place: String,
    series: String,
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
    bounds: Option<Bounds>,
}

/// Without bounds of the current series, a step may fill the time to live.
#[derive(Serialize, Deserialize)]
struct Bounds {
    series: String,
    step_us: u64,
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
        let series = fs::read_to_string(path.join(SERIES)).ok().filter(|it| !it.is_empty());
        let series = series.unwrap_or_else(|| random_u64().to_string());
        Ok(Self { path: path.to_owned(), place, series, _lock: lock })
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
                    kept.bounds.length = kept.ttl;
                    if let Some(bounds) = it.bounds.filter(|it| it.series == self.series) {
                        kept.bounds.length = Span::from_micros(bounds.step_us);
                        kept.bounds.processes = bounds.processes;
                    }
                    found.push(Found {
                        names: it.names,
                        kept,
                        has_left: file.extension().is_some(),
                    });
                }
                _ if file.ends_with(USED) => {}
                _ if file.ends_with(SERIES) && fs::metadata(&file)?.len() > 0 => {}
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
            bounds: Some(Bounds {
                series: self.series.clone(),
                step_us: kept.bounds.length.as_micros(),
                processes: kept.bounds.processes,
            }),
        };
        if !self.path.join(SERIES).exists() {
            fs::write(self.path.join(SERIES), &self.series)?;
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_count_only_until_an_agent_has_removed_their_series() {
        let directory = tempfile::tempdir().unwrap();
        let open = || StepFiles::open(directory.path()).unwrap();
        let names = |it: &str| Names { local: it.into(), identity: it.into(), path: it.into() };
        let mut kept = Kept { ttl: Span::from_secs(40), ..Kept::default() };
        kept.bounds.length = Span::from_secs(1);
        let length_of_first = |files: StepFiles| {
            let found = files.load().unwrap();
            found.iter().find(|it| it.names.local == "a").unwrap().kept.bounds.length
        };

        open().store(&names("a"), kept.clone()).unwrap();
        assert_eq!(length_of_first(open()), kept.bounds.length);

        fs::remove_file(directory.path().join(SERIES)).unwrap();
        open().store(&names("b"), kept.clone()).unwrap();
        assert_eq!(length_of_first(open()), kept.ttl);
    }
}
