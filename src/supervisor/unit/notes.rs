//! The files by which `quorumctl` tells `unit-stop` and systemd that this host is the holder.
//!
//! The drop-ins of `systemd/quorumd-generator` let a unit start only while [`ENVIRONMENT`] exists
//! and [`STOPPING`] does not.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use quorumd_client::{HexId, Hold, HoldNote};
use serde::{Deserialize, Serialize};

use super::footprint::Resources;
use super::group::{Job, UnitGroup};

/// The [`UnitNote`]. After an upgrade, the next version reads it.
pub(super) const NOTE: &str = "held.json";
/// The lease of a service (`service/lease_note.rs`).
pub(crate) const LEASE: &str = "lease.json";
/// The fencing token, for `EnvironmentFile=`. It stays until the units have stopped, because
/// systemd reads it again for `ExecStop=`.
pub(crate) const ENVIRONMENT: &str = "environment";
const STOPPING: &str = "stopping";
const RESOURCES: &str = "resources.json";
/// Describes the stop commands that have failed, until the operator removes it.
const FAILED_STOP: &str = "failed-stop";
/// Has a directory for each unit that has ended (`end_record.rs`).
pub(super) const ENDS: &str = "ends";

/// What `unit-stop` must know.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UnitNote {
    pub(crate) job: Job,
    pub(crate) hold: HoldNote,
    /// `KIND/NAME` in the list of services. The unit of a job has none.
    pub(crate) service: Option<String>,
}

/// The directory with the note. `None`: no note is written.
#[derive(Clone, Debug)]
pub(crate) struct RuntimeDir(Option<PathBuf>);

impl RuntimeDir {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Self(directory)
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.0.as_deref()
    }

    pub(crate) fn read(&self) -> io::Result<Option<UnitNote>> {
        let Some(directory) = &self.0 else { return Ok(None) };
        match fs::read(directory.join(NOTE)) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn write(&self, units: &UnitGroup, hold: &Hold) -> io::Result<()> {
        let service = units.id.as_ref().map(ToString::to_string);
        let note = UnitNote { job: units.job.clone(), hold: hold.note(), service };
        self.replace(NOTE, &serde_json::to_vec(&note)?)
    }

    pub(super) fn read_resources(&self) -> Resources {
        let bytes = self.path().and_then(|directory| fs::read(directory.join(RESOURCES)).ok());
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn write_resources(&self, resources: &Resources) -> io::Result<()> {
        self.replace(RESOURCES, &serde_json::to_vec(resources)?)
    }

    /// Returns true if the failure was recorded.
    pub(super) fn add_failed_stop(&self, failure: &str) -> bool {
        let Some(directory) = self.path() else { return false };
        let earlier = fs::read_to_string(directory.join(FAILED_STOP)).unwrap_or_default();
        self.replace(FAILED_STOP, format!("{earlier}{failure}\n").as_bytes()).is_ok()
    }

    /// Returns the recorded failures, with the way to end them.
    pub(super) fn failed_stop(&self) -> Option<String> {
        let path = self.path()?.join(FAILED_STOP);
        let failures = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => format!("an ExecStop= may have failed ({error})"),
            Ok(lines) => lines.trim_end().replace('\n', ", and "),
        };
        let path = path.display();
        Some(format!("{failures}: complete that stop by hand, then run `rm {path}` on that host"))
    }

    pub(crate) fn allow_starts(&self, token: u64, lease: HexId) -> io::Result<()> {
        if let Some(directory) = &self.0 {
            // It is usually missing.
            let _ = fs::remove_file(directory.join(STOPPING));
            // The earlier runs have been judged.
            let _ = fs::remove_dir_all(directory.join(ENDS));
        }
        let text = format!("QUORUMD_TOKEN={token}\nQUORUMD_LEASE={lease}\n");
        self.replace(ENVIRONMENT, text.as_bytes())
    }

    /// Makes `unit-stop` leave the units alone.
    pub(crate) fn dismiss_guard(&self) -> io::Result<()> {
        // The operator may replace a disk, whose device then belongs to somebody else.
        let files = self.0.iter().flat_map(|it| [LEASE, NOTE, RESOURCES].map(|name| it.join(name)));
        files.filter(|file| file.exists()).try_for_each(fs::remove_file)
    }

    pub(crate) fn forget_lease(&self) {
        if let Some(directory) = &self.0 {
            // It may be missing, and a lease that has ended can be revoked again.
            let _ = fs::remove_file(directory.join(LEASE));
        }
    }

    pub(crate) fn forbid_starts(&self) -> io::Result<()> {
        self.replace(STOPPING, b"")
    }

    /// Replaces a file without an fsync, which could delay a stop. No note may outlive the boot.
    pub(crate) fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let Some(directory) = &self.0 else { return Ok(()) };
        let new = directory.join(format!("{name}.new"));
        // It exists only after a crash.
        let _ = fs::remove_file(&new);

        File::options().write(true).create_new(true).mode(0o600).open(&new)?.write_all(content)?;
        fs::rename(new, directory.join(name))
    }

    pub(crate) fn remove(&self) {
        if let Some(directory) = &self.0 {
            // In this order no start is allowed in between, and a guard finishes the removal.
            for name in [LEASE, ENVIRONMENT, STOPPING, FAILED_STOP, RESOURCES, NOTE] {
                // A file may be missing.
                let _ = fs::remove_file(directory.join(name));
            }
            let _ = fs::remove_dir_all(directory.join(ENDS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_note_is_an_error_and_a_missing_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let notes = RuntimeDir(Some(directory.path().to_owned()));
        assert!(notes.read().unwrap().is_none());
        let note = r#"{"job":{"runs":"backup.service"},"hold":{"name":{"key":"l"},"token":7,
            "lease":"1f","ttl_ms":15000,"valid_until_us":7250000}}"#;
        notes.replace(NOTE, note.as_bytes()).unwrap();
        let read = notes.read().unwrap().expect("it was written");
        assert_eq!(read.job, Job::Runs("backup.service".to_owned()));
        notes.remove();
        assert!(notes.read().unwrap().is_none());
        notes.replace(NOTE, b"{").unwrap();
        assert!(notes.read().is_err());
    }
}
